//! The certificate file of `--cacert`.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context, ensure};
use dfnode_node::trusted_path;

/// The line that starts a PEM certificate.
const PEM_MARK: &str = "-----BEGIN CERTIFICATE-----";

/// The size limit of a certificate file, which must fit into a request to the node.
const MAX_CERTIFICATES_BYTES: usize = 768 * 1024;

/// Reads a file of PEM certificates.
pub(crate) fn certificates(path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    trusted_path::open(path)
        .and_then(|mut file| file.read_to_end(&mut bytes))
        .with_context(|| format!("cannot read the certificates {}", path.display()))?;
    let is_pem = bytes
        .windows(PEM_MARK.len())
        .any(|window| window == PEM_MARK.as_bytes());
    ensure!(is_pem, "{} contains no PEM certificate", path.display());
    ensure!(
        bytes.len() <= MAX_CERTIFICATES_BYTES,
        "{} is too long",
        path.display()
    );
    Ok(bytes)
}
