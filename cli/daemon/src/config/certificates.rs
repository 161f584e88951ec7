//! The certificate file of `--cacert`.

use std::path::Path;

use anyhow::{Context, ensure};
use dfnode_node::{text, trusted_path};

/// The line that starts a PEM certificate.
const PEM_MARK: &str = "-----BEGIN CERTIFICATE-----";

/// The first bytes of a binary certificate.
const DER_MARK: &[u8] = &[0x30, 0x82];

/// The size limit of a certificate file, which must fit into a request to the node.
const MAX_CERTIFICATES_BYTES: u64 = 768 * 1024;

/// Reads a file of PEM certificates.
pub fn certificates(path: &Path) -> anyhow::Result<Vec<u8>> {
    let context = || format!("cannot read the certificates {}", path.display());
    let bytes = trusted_path::open(path)
        .and_then(|file| text::read_bytes(file, MAX_CERTIFICATES_BYTES))
        .with_context(context)?;
    let name = path.display();
    ensure!(
        !bytes.starts_with(DER_MARK),
        "{name} is DER, not PEM; convert it with `openssl x509 -inform der`"
    );
    let bytes = match text::decode(&bytes) {
        Ok(text) => text.into_bytes(),
        // The comments between the certificates may be in any encoding.
        Err(_) if is_pem(&bytes) => bytes,
        Err(error) => return Err(error).with_context(context),
    };
    ensure!(is_pem(&bytes), "{name} contains no PEM certificate");
    Ok(bytes)
}

fn is_pem(bytes: &[u8]) -> bool {
    let mut windows = bytes.windows(PEM_MARK.len());
    windows.any(|window| window == PEM_MARK.as_bytes())
}
