//! The certificate of the HTTP server. Its files are read again when they change, as after a renewal.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use dfnode_base::redact;
use dfnode_base::{text_encoding, trusted_path};
use dfnode_http::crypto_provider;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tracing::warn;

const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// The settings of a server that has a certificate.
pub type StatusTls = Arc<ServerConfig>;

type Times = [Option<SystemTime>; 2];

#[derive(Debug)]
struct CertificateFiles {
    /// The certificates, then the key.
    paths: [PathBuf; 2],
    loaded: Mutex<(Times, Arc<CertifiedKey>)>,
}

/// Makes the server's settings from a chain of certificates and its key, both in PEM.
///
/// # Errors
/// With a message for the user.
pub fn status_tls(certificate: &Path, key: &Path) -> Result<StatusTls, String> {
    let paths = [certificate.to_owned(), key.to_owned()];
    let loaded = Mutex::new((times_of(&paths), load(&paths)?));
    let builder = ServerConfig::builder_with_provider(crypto_provider());
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.with_no_client_auth().with_cert_resolver(
        Arc::new(CertificateFiles { paths, loaded }),
    )))
}

fn times_of(paths: &[PathBuf; 2]) -> Times {
    paths
        .each_ref()
        .map(|path| path.metadata().and_then(|it| it.modified()).ok())
}

fn load([certificate, key]: &[PathBuf; 2]) -> Result<Arc<CertifiedKey>, String> {
    let read = |path: &PathBuf| {
        let text =
            trusted_path::open(path).and_then(|file| text_encoding::read(file, MAX_FILE_BYTES));
        text.map_err(|error| format!("cannot read {}: {error}", redact::file_name(path)))
    };
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read(certificate)?.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain =
        chain.ok_or_else(|| format!("{} holds no certificate in PEM", certificate.display()))?;
    let secret = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes());
    let secret = secret.map_err(|_| {
        format!(
            "{} holds no private key in PEM without a passphrase",
            key.display()
        )
    })?;
    let pair = CertifiedKey::from_der(chain, secret, &crypto_provider());
    pair.map(Arc::new).map_err(|error| {
        format!(
            "{} does not fit {}: {error}",
            key.display(),
            certificate.display()
        )
    })
}

impl ResolvesServerCert for CertificateFiles {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (mut loaded, times) = (self.loaded.lock(), times_of(&self.paths));
        if std::mem::replace(&mut loaded.0, times) != times {
            match load(&self.paths) {
                Ok(pair) => loaded.1 = pair,
                Err(error) => warn!("keeping the status page's certificate: {error}"),
            }
        }
        Some(Arc::clone(&loaded.1))
    }
}
