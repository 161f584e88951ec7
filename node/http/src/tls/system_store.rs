//! The certificate authorities that the system trusts.

use std::sync::Arc;
use std::time::Duration;
use std::{env, fmt};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::time::Instant;
use tracing::debug;

use super::trust::is_own;

/// Minimum interval between reloads, because every untrusted certificate triggers one.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

static STORE: Mutex<Option<(Instant, Arc<SystemStore>)>> = Mutex::new(None);

/// The system's certificates, without those that dfnode made.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SystemStore {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

/// Returns the cached store, loading it on first use.
pub(crate) fn current() -> Arc<SystemStore> {
    read_if_older(Duration::MAX)
}

/// The certificates that this process trusts by its system or its variables, in DER, without those that dfnode made.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    current().certificates.clone()
}

/// Reloads the store unless it was just loaded. Returns the same `Arc` if nothing changed.
pub(crate) fn renewed() -> Arc<SystemStore> {
    read_if_older(RELOAD_INTERVAL)
}

fn read_if_older(age: Duration) -> Arc<SystemStore> {
    let mut store = STORE.lock();
    if let Some((at, known)) = &*store
        && at.elapsed() < age
    {
        return Arc::clone(known);
    }
    let read = SystemStore::read();
    let current = match &*store {
        Some((_, known)) if **known == read => Arc::clone(known),
        Some(_) | None => Arc::new(read),
    };
    *store = Some((Instant::now(), Arc::clone(&current)));
    current
}

impl SystemStore {
    fn read() -> Self {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            debug!(%error, "some of the system's certificates cannot be read");
        }
        let mut certificates = found.certs;
        certificates.retain(|certificate| !is_own(certificate));
        Self { certificates }
    }
}

impl fmt::Display for SystemStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = ["SSL_CERT_FILE", "SSL_CERT_DIR"].map(env::var_os);
        let mut places: Vec<_> = named.into_iter().flatten().collect();
        if places.is_empty() {
            let usual = openssl_probe::probe();
            let usual = usual.cert_file.into_iter().chain(usual.cert_dir);
            places.extend(usual.map(Into::into));
        }
        write!(f, "the system's {} certificates", self.certificates.len())?;
        for (at, place) in places.iter().enumerate() {
            let before = if at == 0 { " in " } else { " and " };
            write!(f, "{before}{}", place.display())?;
        }
        Ok(())
    }
}
