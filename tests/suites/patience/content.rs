//! One version of the content, as a file, an image and a model.

use bytes::Bytes;
use dfnode_tests::files::sha256;
use serde_json::json;

use crate::story::KIB;

pub(crate) const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// The current version is so much longer than the previous one that the size of a pin tells them apart.
const GROWTH_BYTES: usize = 8 * KIB;

#[derive(Clone)]
pub(crate) struct Version {
    /// The file, the layer or the weights.
    pub(crate) large: Blob,
    pub(crate) config: Blob,
    pub(crate) manifest: Blob,
}

#[derive(Clone)]
pub(crate) struct Blob {
    pub(crate) bytes: Bytes,
    pub(crate) sha256: String,
}

impl Version {
    /// The previous version, and the current one with this length.
    pub(crate) fn both(length: usize) -> [Self; 2] {
        [length - GROWTH_BYTES, length].map(Self::new)
    }

    pub(crate) fn commit(&self) -> &str {
        &self.manifest.sha256[..40]
    }

    fn new(length: usize) -> Self {
        let mut noise = vec![0; length];
        blake3::Hasher::new()
            .update(&length.to_le_bytes())
            .finalize_xof()
            .fill(&mut noise);
        let large = Blob::new(noise.into());
        let config = Blob::new(json!({"rootfs": large.sha256}).to_string().into());
        let part = |kind: &str, blob: &Blob| {
            let kind = format!("application/vnd.oci.image.{kind}");
            json!({"mediaType": kind, "digest": blob.digest(), "size": blob.bytes.len()})
        };
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": part("config.v1+json", &config),
            "layers": [part("layer.v1.tar", &large)],
        });
        Self {
            large,
            config,
            manifest: Blob::new(manifest.to_string().into()),
        }
    }
}

impl Blob {
    fn new(bytes: Bytes) -> Self {
        let sha256 = sha256(&bytes);
        Self { bytes, sha256 }
    }

    pub(crate) fn digest(&self) -> String {
        format!("sha256:{}", self.sha256)
    }
}
