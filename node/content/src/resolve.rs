//! Finds the files of a [`Target`], with the credentials of the caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dfnode_api::policy::plain;
use dfnode_node::get::{Fetch, GetError};
use dfnode_source::hubs::HubPath;
use dfnode_source::pack::is_in_store;
use dfnode_source::share::DigestAddress;
use dfnode_source::{Entry, Page, is_web};
use dfnode_tracker::VersionId;
use url::Url;

use crate::catalogue::notes::folder_listing::{PageCollector, Tree, names_version};
use crate::image::{ImageName, ImagePart, ImageReader};
use crate::walk::Walk;
use crate::{Selection, Target};

/// How one caller reaches sources: a command through its node's socket, or a job inside the daemon.
#[expect(
    async_fn_in_trait,
    reason = "callers are concrete, so `Send` is inferred"
)]
#[expect(clippy::missing_errors_doc, reason = "each caller has its own errors")]
pub trait SourceAccessor {
    /// The caller's kind of error.
    type Error;

    /// Whether a job asks. It keeps each listing for outages, and takes none that the source has not confirmed.
    const IS_JOB: bool = false;

    /// Describes a failure to resolve `name`.
    fn failed(&self, name: String, error: GetError) -> Self::Error;

    /// The request for the target's URL, with the caller's credentials.
    fn request(&self, url: &Url) -> Result<Fetch, Self::Error>;

    /// Lists a page of the folder at `path` below the target. `None` leaves the rest of that folder out.
    async fn page(
        &mut self,
        path: &str,
        request: Fetch,
        cursor: Option<String>,
    ) -> Result<Option<Page>, Self::Error>;

    /// Fails if a folder of which `_count` files are selected so far is too large for the caller.
    fn check_count(&self, _count: usize) -> Result<(), Self::Error> {
        Ok(())
    }

    /// A reader with the caller's login, if the caller takes images.
    fn image(&self, name: &ImageName) -> Result<ImageReader, Self::Error> {
        let what = "this command takes no image".to_owned();
        Err(self.failed(name.to_string(), GetError::Usage { what }))
    }

    /// The parts of a share, if the caller has the cluster's record.
    async fn share(&self, url: &Url) -> Result<ResolvedFiles, Self::Error> {
        let what = "only a daemon knows the parts of a share".to_owned();
        Err(self.failed(plain(url), GetError::Usage { what }))
    }
}

/// The selected files of one version of a target.
#[derive(Default)]
pub struct ResolvedFiles {
    /// The commit of a hub's repository, or the digest of an image.
    pub version: Option<String>,
    /// The files.
    pub files: Vec<File>,
    /// The paths that cannot be written, and why.
    pub unusable: Vec<(String, &'static str)>,
    /// Whether the selection has left out an entry of a folder, which shows that the folder exists.
    pub is_filtered: bool,
    /// All that a job has found in a folder, unless that is too much.
    pub(crate) tree: Option<Tree>,
}

impl ResolvedFiles {
    /// The request for the named file, or the one with which the folder was listed.
    pub fn request(&self) -> Option<Fetch> {
        match &self.files.first()?.source {
            FetchMethod::Url(request) | FetchMethod::Listed(request, _) => {
                Some(Fetch::clone(request))
            }
            FetchMethod::Image(..) => None,
        }
    }
}

/// A file of a target.
#[derive(Clone)]
pub struct File {
    /// Its path in a folder, which has no empty, `.` or `..` part. Other files have none.
    pub path: String,
    /// What its source says of it.
    pub entry: Entry,
    /// The shared file of which it is the next version.
    pub base: Option<DigestAddress>,
    pub(crate) source: FetchMethod,
}

#[derive(Clone)]
pub(crate) enum FetchMethod {
    /// The request for the file.
    Url(Arc<Fetch>),
    /// The request for its folder, and whether the listing is [exact](File::has_exact_listing).
    Listed(Arc<Fetch>, Arc<AtomicBool>),
    /// A part of the image with this name.
    Image(String, Arc<ImageReader>, ImagePart),
}

impl FetchMethod {
    pub(crate) fn has_exact_listing(&self) -> bool {
        matches!(self, Self::Listed(_, is_exact) if is_exact.load(Ordering::Relaxed))
    }
}

impl File {
    /// The file that `request` names.
    pub fn of(request: Fetch) -> Self {
        let entry = Entry::new("", request.url.clone());
        Self::new(String::new(), entry, FetchMethod::Url(Arc::new(request)))
    }

    pub(crate) const fn new(path: String, entry: Entry, source: FetchMethod) -> Self {
        Self {
            path,
            entry,
            base: None,
            source,
        }
    }

    /// The name that an error shows.
    pub fn name(&self) -> String {
        match &self.source {
            FetchMethod::Url(_) | FetchMethod::Listed(..) => plain(&self.entry.url),
            FetchMethod::Image(name, ..) => name.clone(),
        }
    }

    /// The part of an image that it is, if any.
    pub const fn part(&self) -> Option<&ImagePart> {
        match &self.source {
            FetchMethod::Url(_) | FetchMethod::Listed(..) => None,
            FetchMethod::Image(.., part) => Some(part),
        }
    }

    /// Whether it is a part of an image whose tag the cluster has resolved, because the registry is down.
    pub fn is_unconfirmed(&self) -> bool {
        matches!(&self.source, FetchMethod::Image(_, reader, _) if reader.is_unconfirmed())
    }

    /// Whether its own URL was named, and not that of a folder or image.
    pub const fn is_named(&self) -> bool {
        matches!(self.source, FetchMethod::Url(_))
    }

    /// The request with which its folder was listed. All files of that listing give the same reference.
    pub fn folder(&self) -> Option<&Fetch> {
        match &self.source {
            FetchMethod::Listed(base, _) => Some(base),
            FetchMethod::Url(_) | FetchMethod::Image(..) => None,
        }
    }

    /// Whether its folder's listing names a version for each selected file, and no response has named another.
    pub fn has_exact_listing(&self) -> bool {
        self.source.has_exact_listing()
    }

    /// Compares the `version` that the source has sent with the listed one.
    pub fn compare_with_listing(&self, version: VersionId) {
        if let FetchMethod::Listed(_, is_exact) = &self.source
            && self.entry.length != Some(0)
            && self.entry.version() != Some(version)
        {
            is_exact.store(false, Ordering::Relaxed);
        }
    }

    /// The request that downloads it, with the caller's credentials.
    ///
    /// # Errors
    /// If an image's registry fails or refuses. It is asked each time, because its tokens expire.
    pub async fn request(&self) -> Result<Fetch, GetError> {
        match &self.source {
            FetchMethod::Url(base) | FetchMethod::Listed(base, _) => {
                Ok(moved(base, self.entry.url.clone()))
            }
            FetchMethod::Image(_, reader, part) => Ok(reader.request(part).await?.0),
        }
    }
}

/// Finds the files of `target` that `selection` takes. A folder is listed page by page, and `access` can stop at each.
///
/// # Errors
/// If the source fails or refuses, or `access` does.
pub async fn resolve<A: SourceAccessor>(
    target: &Target,
    selection: &Selection,
    access: &mut A,
) -> Result<ResolvedFiles, A::Error> {
    match target {
        Target::File(url) => Ok(ResolvedFiles {
            files: vec![File::of(access.request(url)?)],
            ..ResolvedFiles::default()
        }),
        Target::Folder(url) | Target::Model(url) => {
            folder(access.request(url)?, selection, access).await
        }
        Target::Image(name) => {
            let reading = image(name, access.image(name)?, &selection.platforms);
            let contents = reading.await;
            contents.map_err(|error| access.failed(name.to_string(), error))
        }
        Target::Share(url) => access.share(url).await,
    }
}

async fn folder<A: SourceAccessor>(
    mut base: Fetch,
    selection: &Selection,
    access: &mut A,
) -> Result<ResolvedFiles, A::Error> {
    if !base.url.path().ends_with('/') {
        let path = format!("{}/", base.url.path());
        base.url.set_path(&path);
    }
    let mut walk = Walk::new(base.url.clone(), selection);
    if is_in_store(&base.url) && !A::IS_JOB {
        walk = walk.of_store();
    }
    let mut pages = PageCollector::default();
    while let Some((path, url, cursor)) = walk.next_page() {
        let page = access.page(&path, moved(&base, url), cursor).await?;
        if let Some(page) = page.as_ref().filter(|_| A::IS_JOB) {
            if page.is_unconfirmed() {
                let what = "it is down or busy".to_owned();
                return Err(access.failed(plain(&base.url), GetError::SourceFailed { what }));
            }
            pages.add(&path, page, |path, url| selection.wants(path, url));
        }
        match page {
            Some(page) => walk
                .add(page)
                .map_err(|what| access.failed(plain(&base.url), GetError::SourceFailed { what }))?,
            None => walk.skip(),
        }
        access.check_count(walk.count())?;
    }
    let listed = walk.finish();
    pages.leave_out(&listed.loops);
    // A hub's files are named by their digests, and need no versions.
    let is_exact = HubPath::of(&base.url).is_none() && listed.found.values().all(names_version);
    let source = FetchMethod::Listed(Arc::new(base), Arc::new(is_exact.into()));
    let file = |(path, entry)| File::new(path, entry, source.clone());
    Ok(ResolvedFiles {
        version: listed.commit,
        files: listed.found.into_iter().map(file).collect(),
        unusable: listed.unusable,
        is_filtered: listed.is_filtered,
        tree: pages.finish(),
    })
}

#[dfnode_base::compiled_once]
async fn image(
    name: &ImageName,
    reader: ImageReader,
    platforms: &[String],
) -> Result<ResolvedFiles, GetError> {
    let (parts, reader) = (reader.parts(platforms).await?, Arc::new(reader));
    let file = |part: ImagePart| {
        let mut entry = Entry::new("", reader.url(&part)?);
        entry.length = Some(part.length);
        let source = FetchMethod::Image(name.to_string(), Arc::clone(&reader), part);
        Ok::<_, GetError>(File::new(String::new(), entry, source))
    };
    Ok(ResolvedFiles {
        version: parts.first().map(|named| named.digest.to_string()),
        files: parts.into_iter().map(file).collect::<Result<_, _>>()?,
        ..ResolvedFiles::default()
    })
}

/// Returns `base` for a `url` from its listing. A web server may have redirected to another, which gets no credential.
pub fn moved(base: &Fetch, url: Url) -> Fetch {
    let mut request = base.clone();
    if is_web(&url) {
        return request.with_url(url);
    }
    request.url = url;
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server with two pages, a file on another host, and a folder that cannot be listed.
    struct Server;

    impl SourceAccessor for Server {
        type Error = GetError;

        fn failed(&self, _: String, error: GetError) -> GetError {
            error
        }

        fn request(&self, url: &Url) -> Result<Fetch, GetError> {
            let mut request = Fetch::new(url.clone());
            request.headers.push(("cookie".into(), "mine".into()));
            Ok(request)
        }

        async fn page(
            &mut self,
            path: &str,
            request: Fetch,
            cursor: Option<String>,
        ) -> Result<Option<Page>, GetError> {
            let entry = |path, url| Entry::new(path, request.url.join(url).unwrap());
            let page = match cursor {
                None => Page::new(
                    vec![entry("a", "a"), entry("closed/", "closed/")],
                    Some("2".into()),
                ),
                Some(_) => Page::new(vec![entry("b", "//other/b"), entry("../c", "c")], None),
            };
            Ok(path.is_empty().then_some(page))
        }
    }

    #[tokio::test]
    async fn credentials_reach_only_the_targets_server() {
        for (is_recursive, expected, unusable) in [
            (false, &["https://h/d 1"][..], 0),
            (true, &["https://h/d/a 1", "https://other/b 0"], 1),
        ] {
            let target = Target::of_url(&"https://h/d".parse().unwrap(), is_recursive);
            let contents = resolve(&target, &Selection::default(), &mut Server)
                .await
                .unwrap();
            let mut found = Vec::new();
            for file in &contents.files {
                let request = file.request().await.unwrap();
                found.push(format!("{} {}", request.url, request.headers.len()));
            }
            assert_eq!(found, expected);
            assert_eq!(contents.unusable.len(), unusable);
        }
    }
}
