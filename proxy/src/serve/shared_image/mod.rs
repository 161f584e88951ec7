//! Presents the images that were shared as the read-only registry `dfnode.invalid`.
//!
//! A blob is looked up only in the folders of its repository, never in the cache by its digest, which may name a private
//! layer too. No request leaves the cluster.

mod parts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_content::image::shared::{
    MAX_MANIFEST_BYTES, SharedImage, SharedImageQuery, path_of, type_of,
};
use dfnode_content::registry::ContentPath;
use dfnode_content::share::{FileOrPack, List};
use dfnode_content::upstream::{body, set};
use dfnode_http::Body;
use dfnode_node::ops::Principal;
use dfnode_source::share::DigestAddress;
use dfnode_source::shared_image_names::IMAGE_REGISTRY;
use futures::{StreamExt as _, stream};
use hyper::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderName};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::json;

use crate::context::ProxyContext;
use crate::error_response::in_registry_format;
use crate::origin::Authority;
use crate::serve::range::RequestedRange;

/// The limit on the list of an image's folder, which has at most 1,024 files.
const MAX_LIST_BYTES: u64 = 1024 * 1024;
/// How many lists are read at once in the search for a digest.
const LISTS_AT_ONCE: usize = 16;
const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// The files of an image's folder, by their paths.
pub(crate) type Layout = BTreeMap<String, FileOrPack>;

/// Why a request fails.
enum Refusal {
    Unknown,
    Denied(String),
    Unavailable(String),
}

/// Whether `authority` names the registry, in any spelling.
pub(crate) fn is_registry(authority: &Authority) -> bool {
    authority.host().trim_end_matches('.') == IMAGE_REGISTRY
}

pub(crate) async fn serve(shared: &Arc<ProxyContext>, request: Request<()>) -> Response<Body> {
    let fail = in_registry_format;
    if shared.client.allowlist.is_some() {
        let what = "pods cannot read shared images";
        return fail(StatusCode::FORBIDDEN, "DENIED", what);
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let what = "nothing can be pushed here; use `docker save IMAGE | sudo dfnode share --image NAME -`";
        return fail(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", what);
    }
    let path = request.uri().path();
    let content = ContentPath::of(path).filter(|it| it.prefix.is_empty());
    let below = path.strip_prefix("/v2/");
    let listed = below.and_then(|it| it.strip_suffix("/tags/list"));
    let repository = Repository {
        shared,
        name: content.map(|it| it.repository).or(listed).unwrap_or(""),
    };
    let (answer, code) = match content {
        Some(it) if it.is_manifest => (repository.manifest(it).await, "MANIFEST_UNKNOWN"),
        Some(it) => (
            repository.blob(it.reference, &request).await,
            "BLOB_UNKNOWN",
        ),
        None if listed.is_some() => (repository.tags().await, "NAME_UNKNOWN"),
        None if matches!(path, "/v2/" | "/v2") => return json_response(&json!({})),
        None => (Err(Refusal::Unknown), "NAME_UNKNOWN"),
    };
    match answer {
        Ok(answer) => answer,
        Err(Refusal::Unknown) => {
            let what = "root has shared no such image; `dfnode ls --all dfnode.invalid` lists those that there are";
            fail(StatusCode::NOT_FOUND, code, what)
        }
        Err(Refusal::Denied(why)) => fail(StatusCode::FORBIDDEN, "DENIED", &why),
        Err(Refusal::Unavailable(why)) => {
            let what = format!("cannot get the shared image: {why}; see `dfnode status --all`");
            fail(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", &what)
        }
    }
}

fn json_response(document: &serde_json::Value) -> Response<Body> {
    let mut answer = Response::new(body::full(document.to_string()));
    set(
        answer.headers_mut(),
        CONTENT_TYPE,
        "application/json".to_owned(),
    );
    answer
}

#[derive(Clone, Copy)]
struct Repository<'a> {
    shared: &'a Arc<ProxyContext>,
    name: &'a str,
}

impl Repository<'_> {
    async fn versions(self, reference: Option<&str>) -> Result<Vec<SharedImage>, Refusal> {
        let question = SharedImageQuery {
            repository: self.name.to_owned(),
            reference: reference.map(str::to_owned),
        };
        let reply = self.shared.node.call(Principal::Program, question).await;
        let reply = reply.map_err(|error| Refusal::Unavailable(error.message))?;
        reply.map_err(Refusal::Denied)
    }

    async fn layout(self, address: DigestAddress) -> Result<Arc<Layout>, Refusal> {
        if let Some(layout) = self.shared.image_layouts.get(&address) {
            return Ok(layout);
        }
        let bytes = parts::read(self.shared, address, MAX_LIST_BYTES).await;
        let list = bytes.and_then(|bytes| List::parse(&bytes));
        let List { files, parts, .. } = list.map_err(Refusal::Unavailable)?;
        let whole = files.into_iter().filter(|it| !it.is_packed());
        let layout: Arc<Layout> = Arc::new(whole.map(|it| (it.path, parts[it.part])).collect());
        self.shared
            .image_layouts
            .insert(address, Arc::clone(&layout));
        Ok(layout)
    }

    /// The first of `versions` that has a digest, and the part with that.
    async fn find(
        self,
        digest: &str,
        versions: &[SharedImage],
    ) -> Result<(DigestAddress, FileOrPack), Refusal> {
        let path = path_of(digest);
        let part_in = |address, layout: &Layout| Some((address, *layout.get(&path)?));
        let known =
            |it: &SharedImage| part_in(it.address, &*self.shared.image_layouts.get(&it.address)?);
        if let Some(found) = versions.iter().find_map(known) {
            return Ok(found);
        }
        let is_top = |it: &&SharedImage| it.tagged.as_ref().is_some_and(|it| it.1 == digest);
        let top = versions.iter().find(is_top);
        let candidates = top.map_or(versions, std::slice::from_ref);
        let addresses: Vec<_> = candidates.iter().map(|it| it.address).collect();
        let read = |address| async move { (address, self.layout(address).await) };
        let mut layouts = stream::iter(addresses)
            .map(read)
            .buffer_unordered(LISTS_AT_ONCE);
        let mut refusal = Refusal::Unknown;
        while let Some((address, layout)) = layouts.next().await {
            match layout.map(|it| part_in(address, &it)) {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => {}
                Err(failure) => refusal = failure,
            }
        }
        Err(refusal)
    }

    async fn manifest(self, path: ContentPath<'_>) -> Result<Response<Body>, Refusal> {
        let (mut digest, mut found) = (path.reference.to_owned(), Err(Refusal::Unknown));
        if !path.is_tag() {
            found = self.find(&digest, &self.versions(None).await?).await;
        }
        // Another host may have just published it.
        if matches!(found, Err(Refusal::Unknown)) {
            let meant = self.versions(Some(path.reference)).await?;
            let tagged = meant.first().and_then(|it| it.tagged.clone());
            digest = tagged.ok_or(Refusal::Unknown)?.1;
            found = self.find(&digest, &meant).await;
        }
        let (folder, part) = found?;
        if part.length > MAX_MANIFEST_BYTES {
            return Err(Refusal::Unknown);
        }
        // No engine asks for the layout's other files, and without them this host would never have the whole share.
        let layout = self.layout(folder).await?;
        let read = |part: &FileOrPack| {
            parts::read(self.shared, folder.part(part.digest), MAX_MANIFEST_BYTES)
        };
        let others = layout.iter().filter(|it| !it.0.starts_with("blobs/"));
        let others = futures::future::join_all(others.map(|it| read(it.1)).collect::<Vec<_>>());
        let (bytes, _) = tokio::join!(read(&part), others);
        let bytes = bytes.map_err(Refusal::Unavailable)?;
        let (kind, length) = (type_of(&bytes).ok_or(Refusal::Unknown)?, bytes.len());
        let mut answer = Response::new(body::full(bytes));
        set(answer.headers_mut(), CONTENT_TYPE, kind.to_owned());
        set(answer.headers_mut(), CONTENT_LENGTH, length.to_string());
        set(answer.headers_mut(), CONTENT_DIGEST, digest);
        Ok(answer)
    }

    async fn blob(self, digest: &str, request: &Request<()>) -> Result<Response<Body>, Refusal> {
        let (
            folder,
            FileOrPack {
                digest: own,
                length,
            },
        ) = self.find(digest, &self.versions(None).await?).await?;
        let wanted = RequestedRange::of(request.headers()).unwrap_or(RequestedRange::All);
        let mut answer = Response::new(body::empty());
        let Some((first, end)) = wanted.within(length) else {
            *answer.status_mut() = StatusCode::RANGE_NOT_SATISFIABLE;
            set(
                answer.headers_mut(),
                CONTENT_RANGE,
                format!("bytes */{length}"),
            );
            return Ok(answer);
        };
        if request.method() == Method::GET && first < end {
            let sending = parts::send(self.shared, folder.part(own), first..end, length);
            answer = Box::pin(sending).await.map_err(Refusal::Unavailable)?;
        }
        if wanted != RequestedRange::All {
            *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
            let range = format!("bytes {first}-{}/{length}", end - 1);
            set(answer.headers_mut(), CONTENT_RANGE, range);
        }
        for (name, value) in [
            (CONTENT_TYPE, "application/octet-stream"),
            (CONTENT_LENGTH, &(end - first).to_string()),
            (ACCEPT_RANGES, "bytes"),
            (CONTENT_DIGEST, digest),
        ] {
            set(answer.headers_mut(), name, value.to_owned());
        }
        Ok(answer)
    }

    async fn tags(self) -> Result<Response<Body>, Refusal> {
        let versions = self.versions(None).await?.into_iter();
        let tags: BTreeSet<_> = versions.filter_map(|it| Some(it.tagged?.0)).collect();
        tags.first().ok_or(Refusal::Unknown)?;
        Ok(json_response(&json!({"name": self.name, "tags": tags})))
    }
}
