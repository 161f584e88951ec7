//! TLS handshakes with servers, and messages for those that fail.

pub(crate) mod client_certificate;
pub(crate) mod engine_certificates;
pub(crate) mod legacy_diagnosis;
pub(crate) mod pinned_certificate;
pub(crate) mod system_store;
pub(crate) mod trust;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::trust::{TrustError, read_all, trusting_named};
use super::origin::Authority;

/// The message for a server that identifies its clients by their certificates.
pub(super) const NO_CERTIFICATE: &str =
    "the server asks for a client certificate, which `dfnode get` takes with --cert FILE";

/// Maximum number of cached TLS configurations with container engines' certificates.
const MAX_CONFIGS: usize = 16;

/// The trust roots: the system's, the configured ones, and those that container engines trust for each registry.
#[derive(Debug)]
pub struct TlsTrust {
    named: Vec<CertificateDer<'static>>,
    common: Arc<ClientConfig>,
    with_engines: Mutex<BTreeMap<[u8; 32], Arc<ClientConfig>>>,
    /// A client certificate, and the only server that is shown it.
    identity: Option<(Authority, Arc<SingleCertAndKey>)>,
}

/// Why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
#[error("no secure connection to {host}: {what}")]
pub struct TlsError {
    pub(super) host: Authority,
    pub(super) what: String,
    pub(super) kind: TlsErrorKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TlsErrorKind {
    /// The connection broke. A retry may succeed.
    Broken,
    /// This host rejected the server's certificate or handshake.
    Untrusted,
    /// The server does not speak TLS.
    Plain,
    /// The server supports none of the offered TLS parameters.
    Incompatible,
}

impl TlsError {
    /// Whether this host rejected the server's certificate or handshake.
    pub fn is_untrusted(&self) -> bool {
        self.kind == TlsErrorKind::Untrusted
    }

    /// Whether a retry would fail the same way.
    pub fn is_final(&self) -> bool {
        self.kind != TlsErrorKind::Broken
    }
}

impl TlsTrust {
    /// Trusts the system's roots and the certificates in these PEM files.
    ///
    /// # Errors
    /// See [`TrustError`].
    pub fn new<'a>(pems: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, TrustError> {
        let named = read_all(pems)?;
        Ok(Self {
            common: Arc::new(trusting_named(named.clone())?),
            named,
            with_engines: Mutex::default(),
            identity: None,
        })
    }

    /// Presents the certificate chain and key in `pem` to `server`, and to no other. `None` if they are unusable.
    pub fn presenting(mut self, pem: &[u8], server: Authority) -> Option<Self> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let key = CertifiedKey::from_der(chain.ok()?, key, self.common.crypto_provider()).ok()?;
        self.identity = Some((server, Arc::new(key.into())));
        Some(self)
    }

    /// Performs the TLS handshake with `authority`. `adapt` may change the configuration for this handshake.
    pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        authority: &Authority,
        socket: S,
        limit: Duration,
        adapt: impl FnOnce(Arc<ClientConfig>) -> Arc<ClientConfig>,
    ) -> Result<TlsStream<S>, TlsError> {
        let failed = |what, kind| TlsError {
            host: authority.clone(),
            what,
            kind,
        };
        let Some(name) = authority.server_name() else {
            let what = "no certificate can have such a name".to_owned();
            return Err(failed(what, TlsErrorKind::Untrusted));
        };
        let mut config = self
            .config_for(authority)
            .map_err(|error| failed(error.to_string(), TlsErrorKind::Untrusted))?;
        if let Some((_, key)) = self.identity.as_ref().filter(|it| it.0 == *authority) {
            let config = Arc::make_mut(&mut config);
            config.client_auth_cert_resolver = Arc::<SingleCertAndKey>::clone(key);
            // Sessions are stored by the host's name, so another port could resume them.
            config.resumption = Resumption::disabled();
        }
        let shaken = TlsConnector::from(adapt(config)).connect(name, socket);
        match timeout(limit, shaken).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => Err(match tls_error(&error) {
                Some(error) => self.failed(authority, error),
                None => failed(error.to_string(), TlsErrorKind::Broken),
            }),
            Err(_) => {
                let what = format!("no answer within {} s", limit.as_secs_f32());
                Err(failed(what, TlsErrorKind::Broken))
            }
        }
    }

    fn config_for(&self, authority: &Authority) -> Result<Arc<ClientConfig>, TrustError> {
        let further = engine_certificates::trusted_for(authority);
        if further.is_empty() {
            return Ok(Arc::clone(&self.common));
        }
        let mut hasher = blake3::Hasher::new();
        for certificate in &further {
            hasher.update(certificate);
        }
        let key = *hasher.finalize().as_bytes();
        let mut known = self.with_engines.lock();
        if let Some(config) = known.get(&key) {
            return Ok(Arc::clone(config));
        }
        let named = self.named.iter().cloned().chain(further).collect();
        let config = Arc::new(trusting_named(named)?);
        while known.len() >= MAX_CONFIGS {
            known.pop_first();
        }
        known.insert(key, Arc::clone(&config));
        Ok(config)
    }

    /// Converts a rustls error on a connection to `authority`.
    pub(super) fn failed(&self, authority: &Authority, error: &Error) -> TlsError {
        TlsError {
            host: authority.clone(),
            what: self.explain(authority, error),
            kind: kind_of(error),
        }
    }

    fn explain_distrust(&self) -> String {
        let system = system_store::current();
        let named = match self.named.len() {
            0 => String::new(),
            count => format!(" and at {count} named with --cacert"),
        };
        format!(
            "this host does not trust the issuer of its certificate (it looked at {system}{named}); if you do, name the \
             issuer's certificate with --cacert FILE"
        )
    }

    /// Describes the problem and how the user can fix it.
    fn explain(&self, authority: &Authority, error: &Error) -> String {
        if let Error::InvalidCertificate(error) = error {
            return self.explain_certificate(authority, error);
        }
        if matches!(error, Error::InvalidMessage(_)) {
            return "the server does not speak TLS on this port; the URL may have to begin with http://"
                .to_owned();
        }
        let is_for_clients = Error::AlertReceived(AlertDescription::CertificateRequired);
        if *error == is_for_clients {
            return NO_CERTIFICATE.to_owned();
        }
        error.to_string()
    }

    fn explain_certificate(&self, authority: &Authority, error: &CertificateError) -> String {
        if *error == CertificateError::UnknownIssuer {
            return self.explain_distrust();
        }
        if let CertificateError::NotValidForNameContext { presented, .. } = error {
            return explain_names(authority.host(), presented);
        }
        if *error == CertificateError::BadSignature {
            return "a signature of its certificate is wrong, or was made with an RSA key of less than 2048 bits"
                .to_owned();
        }
        format!("its certificate is not trusted: {error}")
    }
}

/// The message for a certificate that names `presented` instead of `host`.
fn explain_names(host: &str, presented: &[String]) -> String {
    let kind = match host.parse::<IpAddr>() {
        Ok(_) => "IP",
        Err(_) => "DNS",
    };
    if presented.is_empty() {
        return format!(
            "its certificate has no subjectAltName, and dfnode does not accept a common name (CN) alone; have the \
             certificate renewed with subjectAltName={kind}:{host}"
        );
    }
    // The library writes `DnsName("a.example")`.
    let names = presented.iter().map(|name| {
        let quoted = name.split('"').nth(1);
        quoted.unwrap_or(name)
    });
    let names: Vec<_> = names.collect();
    format!(
        "its certificate is for {}, not for {host}",
        names.join(", ")
    )
}

fn kind_of(error: &Error) -> TlsErrorKind {
    let has_nothing_in_common = matches!(
        error,
        Error::AlertReceived(
            AlertDescription::HandshakeFailure
                | AlertDescription::ProtocolVersion
                | AlertDescription::InsufficientSecurity
                | AlertDescription::IllegalParameter
                | AlertDescription::InternalError,
        ) | Error::PeerIncompatible(_)
    );
    if has_nothing_in_common {
        TlsErrorKind::Incompatible
    } else if matches!(error, Error::InvalidMessage(_)) {
        TlsErrorKind::Plain
    } else {
        TlsErrorKind::Untrusted
    }
}

/// Extracts the rustls error from an I/O error.
pub(super) fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_for_another_host_is_explained() {
        let says = explain_names("a.example", &[]);
        assert!(says.ends_with("subjectAltName=DNS:a.example"), "{says}");
        let says = explain_names("10.0.0.1", &[]);
        assert!(says.ends_with("subjectAltName=IP:10.0.0.1"), "{says}");
        let presented = ["DnsName(\"b.example\")", "IpAddress(10.0.0.2)"].map(str::to_owned);
        let says = explain_names("a.example", &presented);
        assert!(
            says.ends_with("for b.example, IpAddress(10.0.0.2), not for a.example"),
            "{says}"
        );
    }
}
