//! Server certificate verification.
//!
//! A certificate is accepted if a trusted CA issued it, or if it is itself in the system store or configured by the
//! user. The second case covers `openssl req -x509`, which marks a server's certificate as a CA.
//!
//! The names, validity and purpose of such a certificate are still checked.
//!
//! For a source, the node trusts these certificates:
//!
//! - The system's, except for authorities that dfnode created.
//! - The node's `--cacert`. A caller's `--cacert` counts only for that request, and becomes part of the task id.
//! - The `ca_bundle` of one of the node's keys, for the requests with that key.
//! - Those that container engines trust, as in `/etc/docker/certs.d`, for that host and port only.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::pinned_certificate;
use super::system_store::{self, SystemStore};

/// The common name prefix of the CAs that dfnode's proxies create.
///
/// Programs on a host may trust such a CA so that the proxy can intercept their connections. A node does not, because
/// anyone with the key could then impersonate a source.
pub const OWN_CA_NAME: &str = "dfnode proxy CA";

/// Why the trust roots cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// A PEM file has no certificate, or an unusable one.
    #[error("the file given with --cacert holds no PEM certificate, or one that cannot be used")]
    Certificate,
    /// The TLS library failed to initialize.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] Error),
}

/// Builds a TLS configuration for HTTP/1.1 that trusts the system's roots and these PEM files.
///
/// The system store is reloaded when a server is not trusted, so a new root applies immediately. dfnode's own CAs in
/// that store are ignored. An empty store is not an error: plain HTTP and the given roots still work.
///
/// # Errors
/// See [`TrustError`].
pub fn trusting<'a>(pems: impl IntoIterator<Item = &'a [u8]>) -> Result<ClientConfig, TrustError> {
    trusting_named(read_all(pems)?)
}

/// Parses PEM files. Each must have at least one certificate, and all must be usable.
pub(crate) fn read_all<'a>(
    pems: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Vec<CertificateDer<'static>>, TrustError> {
    let mut all = Vec::new();
    for pem in pems {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let found = found.map_err(|_| TrustError::Certificate)?;
        let (added, unusable) =
            RootCertStore::empty().add_parsable_certificates(found.iter().cloned());
        if added == 0 || unusable > 0 {
            return Err(TrustError::Certificate);
        }
        all.extend(found);
    }
    Ok(all)
}

/// The cryptography of every TLS connection but those between nodes.
#[expect(
    deprecated,
    reason = "only aws-lc has post-quantum algorithms: see docs/internals/decisions.md"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Like [`trusting`], with parsed certificates.
pub(crate) fn trusting_named(
    named: Vec<CertificateDer<'static>>,
) -> Result<ClientConfig, TrustError> {
    let provider = crypto_provider();
    let verifier = Verifier::new(named, Arc::clone(&provider));
    let mut tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(tls)
}

/// Whether dfnode made this certificate for its proxies.
pub(crate) fn is_own(certificate: &[u8]) -> bool {
    certificate
        .windows(OWN_CA_NAME.len())
        .any(|window| window == OWN_CA_NAME.as_bytes())
}

/// Verifies server certificates, and reloads the system store before it rejects one as untrusted.
#[derive(Debug)]
struct Verifier {
    named: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
    snapshot: Mutex<Arc<TrustSnapshot>>,
}

/// The trust roots for one snapshot of the system store.
#[derive(Debug)]
struct TrustSnapshot {
    system: Arc<SystemStore>,
    /// `None` if there are no roots.
    ca_verifier: Option<Arc<WebPkiServerVerifier>>,
}

impl TrustSnapshot {
    fn new(
        system: Arc<SystemStore>,
        named: &[CertificateDer<'static>],
        provider: &Arc<CryptoProvider>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(system.certificates.iter().chain(named).cloned());
        let provider = Arc::clone(provider);
        let ca_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Self {
            system,
            ca_verifier: ca_verifier.build().ok(),
        }
    }
}

impl Verifier {
    fn new(named: Vec<CertificateDer<'static>>, provider: Arc<CryptoProvider>) -> Self {
        let snapshot = TrustSnapshot::new(system_store::current(), &named, &provider);
        Self {
            named,
            provider,
            snapshot: Mutex::new(Arc::new(snapshot)),
        }
    }

    /// Reloads the system store. Returns new roots if it changed since `last`.
    fn renewed(&self, last: &TrustSnapshot) -> Option<Arc<TrustSnapshot>> {
        let system = system_store::renewed();
        if Arc::ptr_eq(&system, &last.system) {
            return None;
        }
        let snapshot = Arc::new(TrustSnapshot::new(system, &self.named, &self.provider));
        *self.snapshot.lock() = Arc::clone(&snapshot);
        Some(snapshot)
    }

    fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &self.provider.signature_verification_algorithms
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |snapshot: &TrustSnapshot| {
            let mut known = snapshot.system.certificates.iter().chain(&self.named);
            if known.any(|known| known == certificate) {
                return pinned_certificate::verify(certificate, name, now);
            }
            let ca_verifier = snapshot.ca_verifier.as_ref();
            let ca_verifier = ca_verifier.ok_or(CertificateError::UnknownIssuer)?;
            let verified =
                ca_verifier.verify_server_cert(certificate, intermediates, name, ocsp, now);
            verified.map_err(|error| {
                // Report an untrusted self-issued certificate as an unknown issuer, whatever else is wrong with it.
                if is_distrust(&error) && pinned_certificate::is_self_issued(certificate) {
                    CertificateError::UnknownIssuer.into()
                } else {
                    error
                }
            })
        };
        let snapshot = Arc::clone(&self.snapshot.lock());
        let first = verify(&snapshot);
        if !matches!(&first, Err(error) if is_distrust(error)) {
            return first;
        }
        self.renewed(&snapshot)
            .map_or(first, |snapshot| verify(&snapshot))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, self.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, self.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms().supported_schemes()
    }
}

/// Whether an additional trust root could fix this error.
pub(crate) const fn is_distrust(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer
                | CertificateError::BadSignature
                | CertificateError::Other(_)
        )
    )
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};

    use super::*;

    fn certificate(names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().pem().into_bytes()
    }

    /// Verifies `shown` while trusting `named`.
    #[expect(
        clippy::unwrap_in_result,
        reason = "what is wrong with the test itself is no result"
    )]
    fn verify(named: &[u8], shown: &[u8], name: &str) -> Result<(), Error> {
        let provider = crypto_provider();
        let verifier = Verifier::new(read_all([named]).expect("certificates"), provider);
        let shown = CertificateDer::from_pem_slice(shown).expect("a certificate");
        let name = ServerName::try_from(name).expect("a name");
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(
            dfnode_base::ambient::unix_millis(),
        ));
        let judged = verifier.verify_server_cert(&shown, &[], &name, &[], now);
        judged.map(drop)
    }

    /// As `openssl req -x509` does.
    fn calls_itself_a_ca(params: &mut CertificateParams) {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }

    #[test]
    fn a_configured_server_certificate_is_trusted() {
        let named = certificate(&["a.example", "10.0.0.1"], calls_itself_a_ca);
        verify(&named, &named, "a.example").unwrap();
        verify(&named, &named, "10.0.0.1").unwrap();
        let other = verify(&named, &named, "b.example").unwrap_err();
        assert!(other.to_string().contains("b.example"), "{other}");
        // The same names with a different key.
        let alike = certificate(&["a.example", "10.0.0.1"], calls_itself_a_ca);
        let stranger = verify(&named, &alike, "a.example").unwrap_err();
        assert_eq!(stranger, CertificateError::UnknownIssuer.into());
    }

    #[test]
    fn a_named_certificate_counts_while_it_is_valid() {
        for (first, last, right) in [(2000, 2001, false), (4000, 4001, false), (2000, 4000, true)] {
            let named = certificate(&["a.example"], |params| {
                calls_itself_a_ca(params);
                params.not_before = rcgen::date_time_ymd(first, 1, 1);
                params.not_after = rcgen::date_time_ymd(last, 1, 1);
            });
            assert_eq!(
                verify(&named, &named, "a.example").is_ok(),
                right,
                "{first}"
            );
        }
    }

    #[test]
    fn a_named_certificate_for_another_purpose_is_refused() {
        for (purpose, right) in [
            (rcgen::ExtendedKeyUsagePurpose::ClientAuth, false),
            (rcgen::ExtendedKeyUsagePurpose::ServerAuth, true),
        ] {
            let named = certificate(&["a.example"], |params| {
                params.extended_key_usages = vec![purpose];
            });
            assert_eq!(verify(&named, &named, "a.example").is_ok(), right);
        }
    }

    #[test]
    fn own_cas_are_recognized_by_name() {
        let named = |name: &str| {
            let pem = certificate(&[], |params| {
                params.distinguished_name.push(DnType::CommonName, name);
            });
            CertificateDer::from_pem_slice(&pem).unwrap()
        };
        assert!(is_own(&named("dfnode proxy CA 01234567")));
        assert!(!is_own(&named("Some Authority")));
    }
}
