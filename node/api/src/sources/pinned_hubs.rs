//! What the cluster's pins say about the hubs of their models.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_source::hubs::{Hub, HubPath};
use serde::{Deserialize, Serialize};

/// A short hash of a repository at one server. Pins have it in the cluster's record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryId(String);

impl RepositoryId {
    /// The id of the repository of `place`.
    pub fn of(place: &HubPath) -> Self {
        let scheme = match place.hub {
            Hub::HuggingFace => "hf",
            Hub::ModelScope => "modelscope",
        };
        let name = place.name().to_ascii_lowercase();
        let hash = blake3::hash(format!("{scheme} {} {name}", place.endpoint).as_bytes());
        Self(hex::encode(&hash.as_bytes()[..8]))
    }
}

/// The hubs of all current pins.
#[derive(Debug, Default)]
pub struct PinnedHubs {
    /// The upstreams' repositories instead of which a pin has taken the vendor's.
    pub bypassed: BTreeSet<RepositoryId>,
    /// The commits that pins have read from each repository with a credential.
    pub commits: BTreeMap<RepositoryId, BTreeSet<String>>,
}
