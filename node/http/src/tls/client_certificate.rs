//! Detects whether a server asks for client certificates.
//!
//! A client certificate authenticates only the TLS connection in which it is presented. An intercepting proxy cannot
//! forward it, so such a server must be reached through a tunnel.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::SignatureScheme;
use rustls::client::{ClientConfig, ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;

/// Whether the server of one handshake sent a `CertificateRequest`.
#[derive(Debug, Default)]
pub(crate) struct CertificateRequest(AtomicBool);

impl CertificateRequest {
    /// Returns a configuration for one handshake that records a certificate request in `self`.
    ///
    /// Sessions are not resumed, because a server asks for a certificate only in a full handshake.
    pub(crate) fn watch(self: &Arc<Self>, config: &ClientConfig) -> Arc<ClientConfig> {
        let mut config = config.clone();
        config.resumption = Resumption::disabled();
        config.client_auth_cert_resolver = Arc::<Self>::clone(self);
        Arc::new(config)
    }

    pub(crate) fn was_sent(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl ResolvesClientCert for CertificateRequest {
    /// Records the `CertificateRequest` and offers no certificate.
    fn resolve(
        &self,
        _root_hint_subjects: &[&[u8]],
        _sigschemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        self.0.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}
