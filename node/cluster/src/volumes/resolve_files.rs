//! Finds the files of a volume with the pod's credential and within the operator's lists, and has them downloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use dfnode_api::policy::plain;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::text_encoding::read_bytes;
use dfnode_content::share::{List, MAX_LIST_BYTES, on_disk};
use dfnode_content::{ResolvedFiles, Selection, SourceAccessor, Target, resolve};
use dfnode_http::Allowlist;
use dfnode_http::origin::Origin;
use dfnode_node::Handle;
use dfnode_node::get::{Caller, Fetch, GetError};
use dfnode_node::ops::{ListFolder, OpError, Principal, ResolveStale};
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::Hub;
use dfnode_source::share::{DigestAddress, Target as ShareTarget};
use dfnode_source::{Page, check_scheme, file_name_encoding, normalize, served_at};
use url::Url;

use super::capacity::FilesByLength;
use super::download::{self, Progress};
use super::layout::{Item, Layout};
use super::request::PrepareVolume;
use crate::error::{Error, printable};
use crate::jobs::creation::bucket_region_redirect;
use crate::jobs::{Jobs, patterns, share_lookup};

/// The limit on the files that a source lists for a volume.
const MAX_FILES: usize = 50_000;

/// Returns once the cache has all files, and the source has given each to this pod.
pub(super) async fn gather(
    jobs: &Jobs,
    request: &PrepareVolume,
    allowlist: Arc<Allowlist>,
    progress: &Progress,
) -> Result<Layout, Error> {
    let selection = Selection {
        include: patterns(&request.include)?,
        exclude: patterns(&request.exclude)?,
        ..Selection::default()
    };
    let mut pod = PodSourceAccess {
        node: &jobs.cx.node,
        source: at_usual_hub(&jobs.cx.node, request.source.clone()),
        selection: &selection,
        allowlist,
        progress,
        binds_files: false,
    };
    if let Target::Share(url) = pod.target() {
        let address = find_share(jobs, &url, &request.shares).await?;
        return Box::pin(pod.read_share(address)).await;
    }
    let outcome = Box::pin(pod.read_source()).await;
    if let Err(Error::Source(_, error)) = &outcome
        && let Some(corrected) = bucket_region_redirect::corrected(&pod.source, error)
    {
        pod.source = corrected;
        return Box::pin(pod.read_source()).await;
    }
    outcome
}

/// A model without an endpoint is at the hub that the proxy's clients get. A mirror of ModelScope has the same models as
/// its vendor, whom the operator's list of servers may name instead.
fn at_usual_hub(node: &Handle, mut source: Fetch) -> Fetch {
    let (url, listeners) = (&mut source.url, node.sources().own_listeners());
    if url.scheme() == "hf"
        && !url.query_pairs().any(|(name, _)| name == "endpoint")
        && let Some(hub) = listeners.hugging_face()
    {
        url.query_pairs_mut().append_pair("endpoint", &hub);
    } else if !node.hooks().source_settings().is_mirror(Hub::ModelScope)
        && let Some(upstream) = listeners.upstream(url)
    {
        *url = upstream;
    }
    source
}

/// The version that `url` means, if a pattern matches its address or its name.
async fn find_share(jobs: &Jobs, url: &Url, allowed: &[String]) -> Result<DigestAddress, Error> {
    let (allowed, target) = (patterns(allowed)?, url.as_str().parse::<ShareTarget>());
    let target = target.map_err(Error::Invalid)?;
    let is_listed = |url: Url| {
        let name = format!("{}{}", url.authority(), url.path().trim_end_matches('/'));
        allowed.iter().any(|it| it.matches(&name))
    };
    let has_listed_name = share_lookup::all(jobs).iter().any(|(_, share)| {
        share_lookup::is_meant(jobs, share, &target)
            && share.name.iter().any(|it| is_listed(it.url()))
    });
    if !has_listed_name && !is_listed(target.url()) {
        return Err(Error::Forbidden(format!(
            "{}: volumes may have only the shares that `csi --share` (in the chart, volumes.shares) names",
            plain(url)
        )));
    }
    let found = Box::pin(share_lookup::lookup(jobs, &target)).await?;
    let (_, share) = found
        .first()
        .ok_or_else(|| share_lookup::not_found(&target))?;
    Ok(DigestAddress {
        key: DigestAddress::of(url).and_then(|it| it.key),
        ..share.address
    })
}

/// One pod's access to the source of its volume.
struct PodSourceAccess<'a> {
    node: &'a Handle,
    source: Fetch,
    selection: &'a Selection,
    allowlist: Arc<Allowlist>,
    progress: &'a Progress,
    /// Whether the source is down, and each file must have the version that the cluster has listed.
    binds_files: bool,
}

impl PodSourceAccess<'_> {
    fn target(&self) -> Target {
        Target::of_url(&self.source.url, self.source.url.path().ends_with('/'))
    }

    async fn read_source(&mut self) -> Result<Layout, Error> {
        let (target, selection) = (self.target(), self.selection);
        if !target.is_folder() {
            return self.read_file(self.request(&self.source.url)?).await;
        }
        let contents = Box::pin(resolve(&target, selection, self)).await?;
        let mut unusable = contents.unusable.iter();
        if let Some((path, why)) = unusable.find(|it| selection.takes(&it.0, &self.source.url)) {
            return Err(Error::Invalid(format!(
                "{target}: a volume cannot have {}: {why}; leave it out with the attribute `exclude`",
                printable(path)
            )));
        }
        let (mut wanted, mut items, mut lengths) =
            (Vec::new(), BTreeMap::new(), FilesByLength::default());
        for file in &contents.files {
            let entry = &file.entry;
            self.check(&entry.url)?;
            let path = file_name_encoding::on_disk(&file.path, &entry.url);
            match entry.length {
                // The listing says that the file is empty, so there is nothing to download.
                Some(0) => {
                    items.insert(path, Item::EmptyFile);
                    continue;
                }
                Some(length) => lengths.add(length, entry.tag.as_ref().unwrap_or(&file.path)),
                None => {}
            }
            let request = file.request().await;
            let mut request = request.map_err(|error| Error::Source(file.name(), error))?;
            if self.binds_files
                && let Some(version) = entry.version()
            {
                request = request.at_version(version);
            }
            items.insert(path, Item::whole(wanted.len()));
            wanted.push((request, entry.length));
        }
        if items.is_empty() {
            return Err(self.no_match());
        }
        self.check_room(lengths).await?;
        let files = download::all(self.node, &wanted, self.progress).await?;
        // Without a commit, only a second look shows that the files belong together.
        if contents.version.is_none() {
            let later = Box::pin(resolve(&target, selection, self)).await?;
            let mut is_same = versions(&contents) == versions(&later);
            // An index page names no versions. Under an allowlist, each download asks the source for its own.
            if is_same && files.len() > 1 && later.files.iter().any(|it| it.entry.tag.is_none()) {
                let again = download::all(self.node, &wanted, &Progress::default()).await?;
                is_same = files.iter().zip(&again).all(|(first, second)| {
                    first.version == second.version || (first.length, second.length) == (0, 0)
                });
            }
            if !is_same {
                return Err(Error::Failed(format!(
                    "{target} changed during the download, or its server does not report versions; all files of a volume must be of one version"
                )));
            }
        }
        Ok(Layout { files, items })
    }

    async fn read_file(&self, request: Fetch) -> Result<Layout, Error> {
        let url = &self.source.url;
        if !(self.selection.include.is_empty() && self.selection.exclude.is_empty()) {
            return Err(Error::Invalid(format!(
                "{} is one file, so it takes no `include` or `exclude`; a folder ends in `/`",
                plain(url)
            )));
        }
        Ok(Layout {
            files: download::all(self.node, &[(request, None)], self.progress).await?,
            items: [(name_of(url), Item::whole(0))].into(),
        })
    }

    async fn read_share(&self, address: DigestAddress) -> Result<Layout, Error> {
        if !address.is_folder {
            return self.read_file(Fetch::new(address.url())).await;
        }
        let (list, url) = (self.read_list(address).await?, address.url());
        let takes = |path: &str| self.selection.takes(&on_disk(path).to_string_lossy(), &url);
        // The list is held too, because further pods need it.
        let mut wanted = vec![(Fetch::new(address.url()), None)];
        let (mut items, mut indexes, mut lengths) =
            (BTreeMap::new(), BTreeMap::new(), FilesByLength::default());
        for file in list.files.iter().filter(|it| takes(&it.path)) {
            let index = *indexes.entry(file.part).or_insert_with(|| {
                let part = list.parts[file.part];
                let request = Fetch::new(address.part(part.digest).url());
                lengths.add(part.length, request.url.path());
                wanted.push((request, Some(part.length)));
                wanted.len() - 1
            });
            let item = Item::File {
                index,
                packed: file.is_packed().then_some((file.offset, file.length)),
                is_program: file.mode & 0o111 != 0,
            };
            items.insert(on_disk(&file.path), item);
        }
        if items.is_empty() && !list.files.is_empty() {
            return Err(self.no_match());
        }
        self.check_room(lengths).await?;
        for folder in list.folders.iter().filter(|it| takes(&it.path)) {
            items.insert(on_disk(&folder.path), Item::Folder);
        }
        for link in list.links.iter().filter(|it| takes(&it.path)) {
            items.insert(on_disk(&link.path), Item::Link(on_disk(&link.target)));
        }
        let files = download::all(self.node, &wanted, self.progress).await?;
        Ok(Layout { files, items })
    }

    async fn read_list(&self, address: DigestAddress) -> Result<List, Error> {
        let wanted = [(Fetch::new(address.url()), None)];
        let cached = download::all(self.node, &wanted, &Progress::default()).await?;
        let store = self.node.hooks().store().ok_or_else(OpError::stopping)?;
        let read = spawn_blocking(move || {
            let file = store
                .open_file(cached[0].task)
                .map_err(|it| it.to_string())?;
            let bytes = read_bytes(file, MAX_LIST_BYTES).map_err(|it| it.to_string())?;
            if blake3::hash(&bytes) != address.digest {
                return Err("its list does not match its address".to_owned());
            }
            List::parse(&bytes)
        });
        let list = read.await.map_err(|_| OpError::stopping())?;
        list.map_err(|why| Error::Failed(format!("cannot use the shared folder: {why}")))
    }

    async fn check_room(&self, lengths: FilesByLength) -> Result<(), Error> {
        let store = self.node.hooks().store().ok_or_else(OpError::stopping)?;
        let checked = spawn_blocking(move || lengths.check(&store)).await;
        let checked = checked.map_err(|_| OpError::stopping())?;
        checked.map_err(|why| Error::Failed(format!("{} {why}", self.target())))
    }

    fn no_match(&self) -> Error {
        Error::NotFound(format!("{} has no matching file", self.target()))
    }

    /// Checks `url` against the allowlist and the blocks. The allowlist also applies to each connection, but during an
    /// outage the notes answer without a connection.
    fn check(&self, url: &Url) -> Result<(), Error> {
        if url.scheme() == FILE_SCHEME || check_scheme(url).is_err() {
            return Err(Error::Invalid(format!(
                "a volume cannot have {}:// URLs; name a hub, a store, a web server or a share",
                url.scheme()
            )));
        }
        let served = served_at(&normalize(url).map_err(Error::Invalid)?);
        match Origin::of_url(&served) {
            Some(origin) => (self.allowlist.check(&origin.authority, []))
                .map_err(|error| Error::Forbidden(error.to_string()))?,
            // The folder's URL names no server, but each of its files is checked.
            None if *url == self.source.url && self.target().is_folder() => {}
            None => return Err(Error::Invalid(format!("{} has no server", plain(url)))),
        }
        let checked = self.node.hooks().policy().check_url(url);
        checked.map_err(|blocked| Error::Source(plain(url), blocked.into()))
    }
}

impl SourceAccessor for PodSourceAccess<'_> {
    type Error = Error;

    fn failed(&self, name: String, error: GetError) -> Error {
        Error::Source(name, error)
    }

    fn request(&self, url: &Url) -> Result<Fetch, Error> {
        self.check(url)?;
        let allowlist = Some(Arc::clone(&self.allowlist));
        Ok(self.source.clone().with_allowlist(allowlist))
    }

    async fn page(
        &mut self,
        path: &str,
        request: Fetch,
        cursor: Option<String>,
    ) -> Result<Option<Page>, Error> {
        let (name, who) = (plain(&request.url), Principal::User(Caller::POD));
        let listing = ListFolder {
            request: request.clone(),
            cursor,
        };
        let page = self
            .node
            .call(who, listing)
            .await?
            .map_err(|error| Error::Source(name, error))?;
        if path.is_empty() && page.is_unconfirmed() {
            let filters = self.selection.filters();
            if let Some((page, meaning)) = self
                .node
                .call(who, ResolveStale { request, filters })
                .await?
            {
                self.binds_files = meaning.binds_files;
                return Ok(Some(page));
            }
        }
        Ok(Some(page))
    }

    fn check_count(&self, count: usize) -> Result<(), Error> {
        if count > MAX_FILES {
            return Err(Error::Invalid(format!(
                "a volume has at most {MAX_FILES} files; select some with the attribute `include`"
            )));
        }
        Ok(())
    }
}

fn versions(contents: &ResolvedFiles) -> BTreeSet<(&str, Option<u64>, Option<&str>)> {
    let files = contents.files.iter();
    files
        .map(|it| (&*it.path, it.entry.length, it.entry.tag.as_deref()))
        .collect()
}

/// The name of a volume's only file.
fn name_of(url: &Url) -> PathBuf {
    let last = url.path().rsplit('/').find(|it| !it.is_empty());
    let name = file_name_encoding::of_segment(last.or_else(|| url.host_str()).unwrap_or_default());
    let name = file_name_encoding::text(&name);
    name.replace(|it: char| it == '/' || it.is_control(), "_")
        .into()
}
