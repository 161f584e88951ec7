//! The tiny image that `dfnode doctor` has each engine pull.
//!
//! The image is computed from its repository name, which holds the node's id and a random number. No engine has it
//! cached, and no registry or other node serves it, so a successful pull has come through this proxy.

use dfnode_content::upstream::body;
use dfnode_http::Body;
use dfnode_node::ambient;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode};
use ring::digest::{SHA256, digest};
use serde_json::json;

use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::{Authority, Origin};
use crate::pull_stats::TEST_NAMESPACE as NAMESPACE;
use crate::serve::shared_image;

/// The registry that only the proxy serves. Names under `.invalid` never resolve.
pub const TEST_REGISTRY: &str = "dfnode-doctor.invalid";

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const TAR_BLOCK_BYTES: usize = 512;

/// Whether only the proxy serves `authority`, so that a tunnel would lead nowhere.
pub(crate) fn is_own_registry(authority: &Authority) -> bool {
    authority.host() == TEST_REGISTRY || shared_image::is_registry(authority)
}

/// Returns the name of a new test image in `registry`, which only the node `peer` serves.
pub fn test_image_name(registry: &str, peer: &str) -> String {
    format!(
        "{registry}/{NAMESPACE}{peer:.10}-{:016x}:latest",
        ambient::seed()
    )
}

/// Answers a request for a test image or the test registry. Returns `None` for all other requests.
pub(crate) fn serve(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<Body>,
) -> Option<Response<Body>> {
    let path = request.uri().path();
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    if is_read && let Some(response) = part(shared, path) {
        return Some(response);
    }
    (origin.authority.host() == TEST_REGISTRY).then(|| match path {
        // `dfnode setup --watch` has no other way to learn the names of this node's images.
        "/v2/" => {
            let peer = shared.node.peer().short();
            Response::new(body::full(json!({ "peer": peer }).to_string()))
        }
        _ => error_response::error(StatusCode::NOT_FOUND, "this node has no such test image"),
    })
}

/// Returns the manifest or blob at `path`.
fn part(shared: &ProxyContext, path: &str) -> Option<Response<Body>> {
    let path = path.strip_prefix("/v2/")?.strip_prefix(NAMESPACE)?;
    let path = path
        .strip_prefix(&shared.node.peer().short())?
        .strip_prefix('-')?;
    let (number, path) = path.split_once('/')?;
    let [manifest, config, layer] = image(u64::from_str_radix(number, 16).ok()?);
    let (kind, bytes) = match path.split_once('/')? {
        ("manifests", name) if name == "latest" || name == digest_of(&manifest) => {
            (MANIFEST_TYPE, manifest)
        }
        ("blobs", name) => {
            let blob = [config, layer]
                .into_iter()
                .find(|blob| digest_of(blob) == name);
            ("application/octet-stream", blob?)
        }
        _ => return None,
    };
    Response::builder()
        .header(CONTENT_TYPE, kind)
        .header(CONTENT_LENGTH, bytes.len())
        .header("docker-content-digest", digest_of(&bytes))
        .body(body::full(bytes))
        .ok()
}

/// Returns the manifest, configuration and layer of an image.
fn image(number: u64) -> [Vec<u8>; 3] {
    let layer = tar_with_empty_file(&format!("dfnode-doctor-{number:016x}"));
    let config = json!({
        "architecture": architecture(),
        "os": "linux",
        "config": {},
        "rootfs": { "type": "layers", "diff_ids": [digest_of(&layer)] },
        "history": [{ "created_by": "dfnode doctor" }],
    });
    let config = config.to_string().into_bytes();
    let descriptor = |kind: &str, blob: &[u8]| json!({ "mediaType": kind, "digest": digest_of(blob), "size": blob.len() });
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": descriptor("application/vnd.oci.image.config.v1+json", &config),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", &layer)],
    });
    [manifest.to_string().into_bytes(), config, layer]
}

/// Returns a ustar header and the two empty blocks that end an archive. Numeric fields that stay empty mean zero.
fn tar_with_empty_file(name: &str) -> Vec<u8> {
    const MODE_AT: usize = 100;
    const CHECKSUM_AT: usize = 148;
    const TYPE_AT: usize = 156;
    const MAGIC_AT: usize = 257;
    let mut tar = vec![0; 3 * TAR_BLOCK_BYTES];
    let fields = [
        (0, name),
        (MODE_AT, "0000644"),
        (CHECKSUM_AT, "        "),
        (TYPE_AT, "0"),
        (MAGIC_AT, "ustar\x0000"),
    ];
    for (at, text) in fields {
        tar[at..][..text.len()].copy_from_slice(text.as_bytes());
    }
    let checksum: u32 = tar.iter().copied().map(u32::from).sum();
    tar[CHECKSUM_AT..TYPE_AT].copy_from_slice(format!("{checksum:06o}\0 ").as_bytes());
    tar
}

fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(digest(&SHA256, bytes)))
}

/// This host's architecture, as image configurations name it.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        same => same,
    }
}
