//! What the proxy notes about the manifests and blobs that registries gave.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dfnode_node::notes::Note;
use dfnode_node::ops::{Operation, Right};
use hyper::Request;
use serde::{Deserialize, Serialize};

use crate::origin::Origin;
use crate::recent::Recent;
use crate::registry::credential::route_of;
use crate::registry::path::ContentPath;

/// The name of the note that says only that a registry has notes.
pub(crate) const REGISTRY_NOTE: &str = "";
/// How long it is assumed that content stays public, or a repository private.
pub(crate) const RECHECK_AGE: Duration = Duration::from_mins(10);
/// How long a manifest's parts are attributed to its tag.
const PULL_TIME: Duration = Duration::from_hours(1);
/// Maximum number of a manifest's parts that are attributed to its tag.
const MAX_PARTS: usize = 256;
/// Maximum number of registries with sightings that wait to be noted, and of those for each.
const MAX_WAITING: usize = 256;

/// A manifest or blob.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    pub(crate) digest: String,
    pub(crate) length: u64,
    /// Empty for a blob.
    pub(crate) media_type: String,
}

/// The text of a note.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// `None` if the note only withdraws a public one.
    pub(crate) content: Option<Content>,
    /// The [repository](Place::repository) that gave it without a login.
    pub(crate) public_in: Option<String>,
}

impl Record {
    pub(crate) fn of(note: &Note) -> Option<Self> {
        serde_json::from_str(&note.text).ok()
    }

    pub(crate) fn to_note(&self) -> Note {
        Note::new(serde_json::to_string(self).unwrap_or_default())
    }
}

/// Where a request's note is found.
pub(crate) struct Place {
    /// It covers all that makes an [authority](ContentPath::content). A digest has one note for all repositories,
    /// because an engine asks only once for a layer that images have in common.
    pub(crate) name: String,
    /// A hash of the repository's name.
    pub(crate) repository: String,
}

impl Place {
    pub(crate) fn of(request: &Request<()>, path: ContentPath<'_>) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let authority = format!("{} {} {query}", path.prefix, route_of(request.headers()));
        let repository = format!("{authority} {}", path.repository);
        let name = match (path.is_tag(), path.is_manifest) {
            (true, _) => format!("tag {repository} {}", path.reference),
            (false, true) => format!("manifest {authority} {}", path.reference),
            (false, false) => format!("blob {authority} {}", path.reference),
        };
        let repository = hex::encode(&blake3::hash(repository.as_bytes()).as_bytes()[..16]);
        Self { name, repository }
    }
}

/// A registry's response to a client.
pub(crate) struct Sighting {
    /// The client's request, without its login.
    pub(crate) request: Request<()>,
    pub(crate) had_login: bool,
    /// `None` if the client was refused.
    pub(crate) given: Option<Content>,
}

/// The proxy's short-lived knowledge of images. The lasting part is in the node's notes.
pub(crate) struct Images {
    /// A registry is listed while a task notes its sightings.
    waiting: Mutex<BTreeMap<Origin, Vec<Sighting>>>,
    /// The tag that led to a repository's digest.
    tags: Recent<(Origin, String, String), String>,
    /// The repositories that refused a request without a login.
    pub(crate) closed: Recent<(Origin, String)>,
    /// The registries that sent a client to their token server, and have seen no token since.
    pub(crate) challenging: Recent<Origin>,
}

impl Images {
    pub(crate) const fn new() -> Self {
        Self {
            waiting: Mutex::new(BTreeMap::new()),
            tags: Recent::new(PULL_TIME),
            closed: Recent::new(RECHECK_AGE),
            challenging: Recent::new(RECHECK_AGE),
        }
    }

    /// Queues a sighting. Returns whether the caller must start to [`take`](Self::take) the registry's.
    pub(crate) fn add(&self, origin: &Origin, sighting: Sighting) -> bool {
        let mut waiting = self.lock();
        if let Some(queue) = waiting.get_mut(origin) {
            queue.push(sighting);
            queue.truncate(MAX_WAITING);
            return false;
        }
        waiting.len() < MAX_WAITING && waiting.insert(origin.clone(), vec![sighting]).is_none()
    }

    /// Takes a registry's sightings. After `None` the caller must stop.
    pub(crate) fn take(&self, origin: &Origin) -> Option<Vec<Sighting>> {
        let mut waiting = self.lock();
        let taken = std::mem::take(waiting.get_mut(origin)?);
        if taken.is_empty() {
            waiting.remove(origin);
            return None;
        }
        Some(taken)
    }

    /// Attributes the manifest at `path`, and what its `bytes` list, to the tag that led to it.
    pub(crate) fn attribute(
        &self,
        origin: &Origin,
        path: ContentPath<'_>,
        digest: &str,
        bytes: &[u8],
    ) {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Manifest {
            config: Option<Part>,
            layers: Vec<Part>,
            manifests: Vec<Part>,
        }
        #[derive(Deserialize)]
        struct Part {
            digest: String,
        }
        let Some(tag) = self.tag_of(origin, path) else {
            return;
        };
        let manifest: Manifest = serde_json::from_slice(bytes).unwrap_or_default();
        let parts = manifest.config.iter().chain(&manifest.layers);
        let parts = parts
            .chain(&manifest.manifests)
            .map(|part| part.digest.as_str());
        let parts = parts
            .filter(|part| part.len() == digest.len())
            .take(MAX_PARTS);
        for digest in parts.chain([digest]) {
            let key = (
                origin.clone(),
                path.repository.to_owned(),
                digest.to_owned(),
            );
            self.tags.insert(key, tag.clone());
        }
    }

    /// The name of the image that `path` belongs to, with its tag if one is known.
    pub(crate) fn name_of(&self, origin: &Origin, path: ContentPath<'_>) -> String {
        let host = origin.authority.to_string();
        let host = host.strip_suffix(":443").unwrap_or(&host);
        let tag = self.tag_of(origin, path).map(|tag| format!(":{tag}"));
        format!("{host}/{}{}", path.repository, tag.unwrap_or_default())
    }

    fn tag_of(&self, origin: &Origin, path: ContentPath<'_>) -> Option<String> {
        let reference = path.reference.to_owned();
        if path.is_tag() {
            return Some(reference);
        }
        self.tags
            .get(&(origin.clone(), path.repository.to_owned(), reference))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Origin, Vec<Sighting>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Asks a node with a proxy which images its manifests and layers last came with.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListImageParts;

impl Operation for ListImageParts {
    const NAME: &'static str = "proxy-image-parts";
    const RIGHT: Right = Right::Manage;
    type Reply = Vec<ImagePart>;
}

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
}

impl ImagePart {
    /// The parts that `notes` name, in order.
    pub(crate) fn all_of(notes: Vec<Note>) -> Vec<Self> {
        let parts = notes.into_iter().filter_map(|note| {
            let Record { content, public_in } = Record::of(&note)?;
            let Content { digest, length, .. } = content.filter(|_| !note.label.is_empty())?;
            Some(Self {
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
        let record = Record {
            content: Some(Content {
                digest: "d".to_owned(),
                length: 1,
                media_type: "m".to_owned(),
            }),
            public_in: Some("r".to_owned()),
        };
        let text = r#"{"content":{"digest":"d","length":1,"media_type":"m"},"public_in":"r"}"#;
        assert_eq!(record.to_note().text, text);
        assert_eq!(Record::of(&Note::new(text.to_owned())), Some(record));
    }

    #[test]
    fn only_digests_share_notes_between_repositories() {
        let name = |target: &str, header: &'static str| {
            let request = Request::get(target).header(header, "1").body(()).unwrap();
            Place::of(&request, ContentPath::of(request.uri().path()).unwrap()).name
        };
        let blob = format!("blobs/sha256:{}", "0".repeat(64));
        let usual = name(&format!("/v2/a/{blob}"), "accept");
        assert_eq!(usual, name(&format!("/v2/b/{blob}"), "authorization"));
        assert_ne!(usual, name(&format!("/v2/a/{blob}"), "x-tenant"));
        assert_ne!(usual, name(&format!("/v2/a/{blob}?ns=r"), "accept"));
        assert_ne!(usual, name(&format!("/p/v2/a/{blob}"), "accept"));
        let tags = ["/v2/a/manifests/1", "/v2/b/manifests/1"].map(|tag| name(tag, "accept"));
        assert_ne!(tags[0], tags[1]);
    }
}
