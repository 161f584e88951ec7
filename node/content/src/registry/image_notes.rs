//! What a node notes about the manifests and blobs that registries gave.
//!
//! If a caller had a login, the node repeats the request without it, unless a member has done so within ten minutes. It
//! asks an engine's own mirrors without the client's login. A request with a query other than `ns` is not noted. If an
//! image was deleted, the cluster forgets only the tag and the manifest that a pull asks for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_http::origin::Origin;
use dfnode_node::notes::Note;
use hyper::Request;
use hyper::header::ACCEPT;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ContentPath;
use super::pending_notes::PendingGuard;
use crate::image::DOCKER_HUB;
use crate::image::manifest::Manifest;
use crate::upstream::ExpiringMap;
use crate::upstream::credential::route_of;

pub(super) const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// The name of the note that says only that a registry has notes.
pub(crate) const REGISTRY_NOTE: &str = "";
/// How long it is assumed that content stays public, or a repository private.
pub(crate) const RECHECK_AGE: Duration = Duration::from_mins(10);
/// How long members are not asked again about a host that had no notes.
const UNNOTED_AGE: Duration = Duration::from_secs(5);
/// How long a manifest's parts are attributed to its image.
const PULL_TIME: Duration = Duration::from_hours(1);
/// Maximum number of a manifest's parts that are attributed to its image.
const MAX_PARTS: usize = 256;
/// Maximum number of registries with sightings that wait to be noted, and of those for each.
const MAX_WAITING: usize = 256;
/// A registry's queue may exceed `MAX_WAITING` while all queues together have fewer sightings than this. A new host
/// pulls dozens of images at once.
const MAX_BURST: usize = 8192;

/// A manifest or blob.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentDescriptor {
    /// Its digest.
    pub digest: String,
    pub(crate) length: u64,
    /// Empty for a blob.
    pub(crate) media_type: String,
}

/// The text of a note.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageNote {
    /// `None` if the note only withdraws a public one.
    pub(crate) content: Option<ContentDescriptor>,
    /// The [repository](NoteKey::repository) that gave it without a login.
    pub(crate) public_in: Option<String>,
    /// Whether the registry has said if this is public. Releases up to 0.5.0 let a manifest's answer stand for its parts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_checked: bool,
}

impl ImageNote {
    pub(crate) fn of(note: &Note) -> Option<Self> {
        serde_json::from_str(&note.text).ok()
    }

    pub(crate) fn to_note(&self) -> Note {
        Note::new(serde_json::to_string(self).unwrap_or_default())
    }
}

/// Where a request's note is found.
#[derive(Clone)]
pub(crate) struct NoteKey {
    /// It covers all that makes an [authority](ContentPath::content). A digest has one note for all repositories,
    /// because an engine asks only once for a layer that images have in common.
    pub(crate) name: String,
    /// A hash of the repository's name. It travels only if the repository is public.
    pub(crate) repository: String,
}

impl NoteKey {
    /// Returns `None` if the query has more than containerd's `ns`, because it may be a login.
    pub(crate) fn of(request: &Request<()>, path: ContentPath<'_>) -> Option<Self> {
        let (query, headers) = (request.uri().query().unwrap_or_default(), request.headers());
        if !query.is_empty() && (!query.starts_with("ns=") || query.contains(['&', ';'])) {
            return None;
        }
        let repository = repository_hash(path.prefix, query, path.repository);
        // A registry gives other clients the manifest of one platform.
        let takes_index = headers.get_all(ACCEPT).iter().any(|value| {
            let types = value.to_str().unwrap_or_default();
            types.contains("image.index") || types.contains("manifest.list")
        });
        let kind = match (path.is_tag(), path.is_manifest) {
            (true, _) => format!("tag {repository} {takes_index}"),
            (false, true) => "manifest".to_owned(),
            (false, false) => "blob".to_owned(),
        };
        let (prefix, route, reference) = (path.prefix, route_of(headers), path.reference);
        let name = format!("{kind} {prefix} {route} {query} {reference}");
        Some(Self { name, repository })
    }
}

/// The name of the note of `path`, for a client that accepts this type.
pub(super) fn note_name(path: &str, accepted: &str) -> Option<String> {
    let request = Request::get(path).header(ACCEPT, accepted).body(()).ok()?;
    Some(NoteKey::of(&request, ContentPath::of(path)?)?.name)
}

pub(super) fn repository_hash(prefix: &str, query: &str, repository: &str) -> String {
    let name = format!("{prefix} {query} {repository}");
    hex::encode(&blake3::hash(name.as_bytes()).as_bytes()[..16])
}

/// Whether the [name](RecentPullState::name_of) `image` is in the repository with this hash.
fn is_in(image: &str, hash: &str) -> bool {
    let (host, rest) = image.split_once('/').unwrap_or_default();
    let repository = rest.split(':').next().unwrap_or_default();
    usual_queries(host)
        .iter()
        .any(|query| repository_hash("", query, repository) == hash)
}

/// The queries with which engines ask the registry `host`, unless it is their mirror of one other than Docker Hub.
pub(super) fn usual_queries(host: &str) -> [String; 3] {
    [
        String::new(),
        format!("ns={host}"),
        format!("ns={DOCKER_HUB}"),
    ]
}

/// A registry as the name of an image has it.
pub(super) fn host_of(origin: &Origin) -> String {
    let host = origin.authority.to_string();
    host.strip_suffix(":443").unwrap_or(&host).to_owned()
}

/// The name of the note that says that a [repository](NoteKey::repository) wants a login.
pub(crate) fn closed_note(repository: &str) -> String {
    format!("closed {repository}")
}

/// The name of the note that says that a client with a login pulled the public content of the note `name` under
/// `--outage-pulls all`. That content stays available if its repository closes.
pub(crate) fn for_all_note(name: &str) -> String {
    format!("for all {name}")
}

/// A registry's response to a client.
#[derive(Clone)]
pub(crate) struct ObservedResponse {
    pub(crate) place: NoteKey,
    /// The client's request, without its login.
    pub(crate) request: Request<()>,
    pub(crate) had_login: bool,
    /// Whether `--outage-pulls all` was set when the client asked.
    pub(crate) is_for_all: bool,
    /// `None` if the client was refused.
    pub(crate) given: Option<ContentDescriptor>,
    /// Whether the refusal was a denial, and not a mere 404.
    pub(crate) is_denied: bool,
    pub(crate) at: Instant,
    /// How often the node's own question about it has been repeated.
    pub(crate) retries: usize,
    /// Lets a look-up wait for the note of content that was given.
    pub(crate) pending_note: Option<Arc<PendingGuard>>,
}

impl ObservedResponse {
    /// Only such a refusal shows by itself that content is not public.
    pub(crate) const fn is_anonymous_denial(&self) -> bool {
        self.is_denied && !self.had_login
    }
}

/// The manifest with which a pull began.
#[derive(Clone)]
struct RootManifest {
    tag: Option<String>,
}

/// A registry, a repository and a digest.
type Part = (Origin, String, String);

fn part(origin: &Origin, path: ContentPath<'_>, digest: &str) -> Part {
    let repository = format!("{} {}", path.prefix, path.repository);
    (origin.clone(), repository, digest.to_owned())
}

/// A client's short-lived knowledge of images. The lasting part is in the node's notes.
pub struct RecentPullState {
    /// A registry is listed while a task notes its sightings.
    waiting: Mutex<BTreeMap<Origin, Vec<ObservedResponse>>>,
    /// Signals that a refusal has joined a queue.
    refused: Notify,
    roots: ExpiringMap<Part, RootManifest>,
    /// The repositories that refused a request without a login, and whether they gave that content to a client.
    pub(crate) closed: ExpiringMap<(Origin, String), bool>,
    /// The registries that sent a client to their token server, and have seen no token since.
    pub(crate) challenging: ExpiringMap<Origin>,
    /// The hosts for which no member had a [note](REGISTRY_NOTE).
    pub(crate) unnoted: ExpiringMap<Origin>,
}

impl RecentPullState {
    pub(crate) const fn new() -> Self {
        Self {
            waiting: Mutex::new(BTreeMap::new()),
            refused: Notify::const_new(),
            roots: ExpiringMap::new(PULL_TIME),
            closed: ExpiringMap::new(RECHECK_AGE),
            challenging: ExpiringMap::new(RECHECK_AGE),
            unnoted: ExpiringMap::new(UNNOTED_AGE),
        }
    }

    /// Queues a sighting. Returns whether the caller must start to [`take`](Self::take) the registry's.
    pub(crate) fn add(&self, origin: &Origin, sighting: ObservedResponse) -> bool {
        let mut waiting = self.waiting.lock();
        let total: usize = waiting.values().map(Vec::len).sum();
        if let Some(queue) = waiting.get_mut(origin) {
            if queue.len() < MAX_WAITING || total < MAX_BURST {
                let is_refusal = sighting.given.is_none();
                queue.push(sighting);
                if is_refusal {
                    self.refused.notify_waiters();
                }
            }
            return false;
        }
        waiting.len() < MAX_WAITING && waiting.insert(origin.clone(), vec![sighting]).is_none()
    }

    fn has_refusal(&self, origin: &Origin, is_meant: fn(&ObservedResponse) -> bool) -> bool {
        let waiting = self.waiting.lock();
        let queue = waiting.get(origin);
        queue.is_some_and(|queue| queue.iter().any(|it| it.given.is_none() && is_meant(it)))
    }

    /// Waits until a refusal that `is_meant` is among a registry's sightings.
    pub(crate) async fn wait_for_refusal(
        &self,
        origin: &Origin,
        is_meant: fn(&ObservedResponse) -> bool,
    ) {
        loop {
            let refused = self.refused.notified();
            if self.has_refusal(origin, is_meant) {
                return;
            }
            refused.await;
        }
    }

    /// Takes a registry's sightings. After `None` the caller must stop.
    pub(crate) fn take(&self, origin: &Origin) -> Option<Vec<ObservedResponse>> {
        let mut waiting = self.waiting.lock();
        let taken = std::mem::take(waiting.get_mut(origin)?);
        if taken.is_empty() {
            waiting.remove(origin);
            return None;
        }
        Some(taken)
    }

    /// Attributes the manifest at `path`, and what its `bytes` list, to the image that is being pulled.
    pub fn attribute(&self, origin: &Origin, path: ContentPath<'_>, digest: &str, bytes: &[u8]) {
        let root = self.root_of(origin, path).unwrap_or_else(|| RootManifest {
            tag: path.is_tag().then(|| path.reference.to_owned()),
        });
        let manifest = Manifest::parse(bytes).unwrap_or_default();
        let parts = manifest
            .digests()
            .filter(|part| part.len() == digest.len())
            .take(MAX_PARTS);
        for digest in parts.chain([digest]) {
            self.roots.insert(part(origin, path, digest), root.clone());
        }
    }

    /// The name of the image that `path` belongs to, with its tag if one is known.
    pub(crate) fn name_of(&self, origin: &Origin, path: ContentPath<'_>) -> String {
        let host = host_of(origin);
        let tag = match self.root_of(origin, path) {
            Some(root) => root.tag,
            None => path.is_tag().then(|| path.reference.to_owned()),
        };
        let tag = tag.map(|tag| format!(":{tag}"));
        format!("{host}/{}{}", path.repository, tag.unwrap_or_default())
    }

    fn root_of(&self, origin: &Origin, path: ContentPath<'_>) -> Option<RootManifest> {
        self.roots.get(&part(origin, path, path.reference))
    }
}

/// Asks a node with a proxy which images its manifests and layers last came with.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListImageParts;

/// A manifest or blob that a client of this host pulled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImagePart {
    /// `REGISTRY/REPOSITORY`, and `:TAG` if the client named one.
    pub image: String,
    /// Its digest.
    pub digest: String,
    /// Its length in bytes.
    pub length: u64,
    /// Whether the registry gave it without a login.
    pub is_public: bool,
    /// Whether it did so from this image's repository. Otherwise the image's name may be a secret.
    #[serde(default)]
    pub is_image_public: bool,
}

impl ImagePart {
    /// The parts that `notes` name, in order.
    #[doc(hidden)]
    pub fn all_of(notes: Vec<Note>) -> Vec<Self> {
        let parts = notes.into_iter().filter_map(|note| {
            let ImageNote {
                content, public_in, ..
            } = ImageNote::of(&note)?;
            let ContentDescriptor { digest, length, .. } =
                content.filter(|_| !note.label.is_empty())?;
            Some(Self {
                is_image_public: public_in
                    .as_ref()
                    .is_some_and(|hash| is_in(&note.label, hash)),
                image: note.label,
                digest,
                length,
                is_public: public_in.is_some(),
            })
        });
        let mut parts: Vec<_> = parts.collect();
        parts.sort_unstable();
        parts.dedup();
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_bytes() {
        let record = ImageNote {
            content: Some(ContentDescriptor {
                digest: "d".to_owned(),
                length: 1,
                media_type: "m".to_owned(),
            }),
            public_in: Some("r".to_owned()),
            is_checked: false,
        };
        let text = r#"{"content":{"digest":"d","length":1,"media_type":"m"},"public_in":"r"}"#;
        assert_eq!(record.to_note().text, text);
        assert_eq!(ImageNote::of(&Note::new(text.to_owned())), Some(record));
    }

    #[test]
    fn a_burst_of_pulls_is_noted_whole() {
        let images = RecentPullState::new();
        for (url, kept) in [("http://a/", MAX_BURST), ("http://b/", MAX_WAITING)] {
            let origin = Origin::of_url(&url.parse().unwrap()).unwrap();
            for _ in 0..=kept {
                let request = Request::get("/v2/a/manifests/1").body(()).unwrap();
                let path = ContentPath::of(request.uri().path()).unwrap();
                let sighting = ObservedResponse {
                    place: NoteKey::of(&request, path).unwrap(),
                    request,
                    had_login: false,
                    is_for_all: false,
                    retries: 0,
                    pending_note: None,
                    given: None,
                    is_denied: false,
                    at: Instant::now(),
                };
                images.add(&origin, sighting);
            }
            assert_eq!(images.waiting.lock()[&origin].len(), kept);
        }
    }

    #[test]
    fn a_public_layer_does_not_publish_another_image() {
        let hash = repository_hash("", "", "base");
        assert!(is_in("r.lan:5000/base:1", &hash));
        assert!(!is_in("r.lan:5000/secret:1", &hash));
    }

    #[test]
    fn only_digests_share_notes_between_repositories() {
        let name = |target: &str, header: &'static str| {
            let request = Request::get(target)
                .header(header, "image.index")
                .body(())
                .unwrap();
            let path = ContentPath::of(request.uri().path()).unwrap();
            NoteKey::of(&request, path).map(|place| place.name)
        };
        let blob = format!("blobs/sha256:{}", "0".repeat(64));
        let usual = name(&format!("/v2/a/{blob}"), "accept");
        assert_eq!(usual, name(&format!("/v2/b/{blob}"), "authorization"));
        assert_ne!(usual, name(&format!("/v2/a/{blob}"), "x-tenant"));
        assert_ne!(usual, name(&format!("/v2/a/{blob}?ns=r"), "accept"));
        assert_ne!(usual, name(&format!("/p/v2/a/{blob}"), "accept"));
        let tags = ["/v2/a/manifests/1", "/v2/b/manifests/1"].map(|tag| name(tag, "accept"));
        assert_ne!(tags[0], tags[1]);
        assert_ne!(tags[0], name("/v2/a/manifests/1", "user-agent"));
        assert_eq!(None, name(&format!("/v2/a/{blob}?ns=r&key=1"), "accept"));
    }
}
