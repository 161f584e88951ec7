//! Images that were shared without a registry. Each tag is the name of a shared folder in OCI layout, and the label of
//! each version is the digest of its manifest.

use dfnode_source::share::DigestAddress;
use serde::{Deserialize, Serialize};

/// The media types of OCI's manifests.
pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// That of its indexes.
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const TYPES: [&str; 4] = [
    OCI_MANIFEST,
    OCI_INDEX,
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
/// The limit on a manifest or configuration, as in registries.
pub const MAX_MANIFEST_BYTES: u64 = 4 * 1024 * 1024;

/// Lists versions of a repository's shared images, the newest first. The error says why they may not be pulled.
#[derive(Debug, Serialize, Deserialize)]
pub struct SharedImageQuery {
    /// The repository, without the registry.
    pub repository: String,
    /// Only the version that this tag or digest means now. The node asks other hosts, and waits briefly for a new one.
    pub reference: Option<String>,
}

/// One version of a shared image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SharedImage {
    /// The address of its folder.
    pub address: DigestAddress,
    /// Its tag, and the digest of its manifest or index. A version that only a pin keeps has none.
    pub tagged: Option<(String, String)>,
}

/// The path of a blob or manifest in the folder.
pub fn path_of(digest: &str) -> String {
    format!("blobs/{}", digest.replacen(':', "/", 1))
}

/// The media type of a manifest or an index. `None` for other bytes.
pub fn type_of(bytes: &[u8]) -> Option<&'static str> {
    let document: serde_json::Value = serde_json::from_slice(bytes).ok()?;
    match document["mediaType"].as_str() {
        _ if document["schemaVersion"] != 2 => None,
        Some(named) => TYPES.into_iter().find(|it| *it == named),
        None if document["manifests"].is_array() => Some(OCI_INDEX),
        None => document["config"].is_object().then_some(OCI_MANIFEST),
    }
}
