//! TLS as libp2p does it: self-signed certificates that name the node's key.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_gossip::PeerId;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, version,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate::{self, NodeCertificate};
use crate::identity::Identity;

/// The ALPN protocols that this node supports, best first. The handshake picks the acceptor's first protocol that the
/// dialler also offers, and fails if there is none.
///
/// Older protocols stay in the lists as long as released nodes speak nothing newer.
pub(crate) const SUPPORTED: Protocols = Protocols {
    links: &["dfnode/1"],
    exchanges: &[PROBE_PROTOCOL, REQUEST_PROTOCOL],
    lanes: &[
        LANE_5_AEGIS,
        LANE_5_GCM,
        LANE_4_AEGIS,
        LANE_4_GCM,
        LANE_3_AEGIS,
        LANE_3_GCM,
        LANE_1,
    ],
};

/// The protocols for a processor on which AEGIS is slow.
pub(crate) const WITHOUT_AEGIS: Protocols = Protocols {
    lanes: &[LANE_5_GCM, LANE_4_GCM, LANE_3_GCM, LANE_1],
    ..SUPPORTED
};

/// The protocols that never leave TLS.
pub(crate) const STANDARD_TLS: Protocols = Protocols {
    lanes: &[LANE_1],
    ..SUPPORTED
};

/// The protocols of the first release.
#[cfg(test)]
pub(crate) const RELEASED: Protocols = Protocols {
    links: &["dfnode/1"],
    exchanges: &[],
    lanes: &["dfnode-lane/1"],
};

/// The protocols of the second release.
#[cfg(test)]
pub(crate) const SECOND_RELEASE: Protocols = Protocols {
    links: &["dfnode/1"],
    exchanges: &["dfnode-probe/1"],
    lanes: &["dfnode-lane/3-aegis", "dfnode-lane/3-gcm", "dfnode-lane/1"],
};

/// The protocols of the third release.
#[cfg(test)]
pub(crate) const THIRD_RELEASE: Protocols = Protocols {
    links: &["dfnode/1"],
    exchanges: &["dfnode-probe/1", "dfnode-request/1"],
    lanes: &[
        "dfnode-lane/4-aegis",
        "dfnode-lane/4-gcm",
        "dfnode-lane/3-aegis",
        "dfnode-lane/3-gcm",
        "dfnode-lane/1",
    ],
};

/// The protocol of [probes](crate::probe). Every node accepts it, and only a prober offers it.
pub(crate) const PROBE_PROTOCOL: &str = "dfnode-probe/1";
/// The protocol of [requests](crate::requests).
pub(crate) const REQUEST_PROTOCOL: &str = "dfnode-request/1";
/// The lane protocols with records of their own, by version and cipher.
pub(crate) const LANE_5_AEGIS: &str = "dfnode-lane/5-aegis";
pub(crate) const LANE_5_GCM: &str = "dfnode-lane/5-gcm";
pub(crate) const LANE_4_AEGIS: &str = "dfnode-lane/4-aegis";
pub(crate) const LANE_4_GCM: &str = "dfnode-lane/4-gcm";
pub(crate) const LANE_3_AEGIS: &str = "dfnode-lane/3-aegis";
pub(crate) const LANE_3_GCM: &str = "dfnode-lane/3-gcm";
/// The lane protocol inside TLS.
const LANE_1: &str = "dfnode-lane/1";

/// Names of protocols, best first.
pub(crate) struct Protocols {
    /// By QUIC.
    links: &'static [&'static str],
    /// By QUIC, accepted but not offered for a link.
    exchanges: &'static [&'static str],
    /// By TCP.
    lanes: &'static [&'static str],
}

/// A placeholder. TLS requires a server name, but certificates identify keys rather than hosts.
pub(crate) const SERVER_NAME: &str = "dfnode";

/// The client and server TLS configurations.
pub(crate) struct TlsConfigs {
    pub(crate) client: Arc<QuicClientConfig>,
    pub(crate) requests: Arc<QuicClientConfig>,
    pub(crate) server: Arc<QuicServerConfig>,
    pub(crate) lanes: LaneTls,
    pub(crate) certificate: CertificateDer<'static>,
}

/// The client and server TLS configurations for lanes.
#[derive(Clone)]
pub(crate) struct LaneTls {
    pub(crate) connector: TlsConnector,
    pub(crate) acceptor: TlsAcceptor,
}

impl std::fmt::Debug for LaneTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LaneTls")
    }
}

/// An internal failure to set up TLS. Configuration cannot cause it.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up TLS: {0}")]
pub struct TlsError(String);

impl TlsConfigs {
    pub(crate) fn new(
        identity: &Identity,
        allow: Option<Arc<BTreeSet<PeerId>>>,
    ) -> Result<Self, TlsError> {
        Self::speaking(&SUPPORTED, identity, allow)
    }

    /// Also offers the protocol of links, so that every release completes the handshake.
    pub(crate) fn for_probes(identity: &Identity) -> Result<Self, TlsError> {
        let protocols = Protocols {
            links: &[PROBE_PROTOCOL, "dfnode/1"],
            ..SUPPORTED
        };
        Self::speaking(&protocols, identity, None)
    }

    pub(crate) fn speaking(
        protocols: &Protocols,
        identity: &Identity,
        allow: Option<Arc<BTreeSet<PeerId>>>,
    ) -> Result<Self, TlsError> {
        let failed = |error: &dyn std::fmt::Display| TlsError(error.to_string());
        let provider = Arc::new(provider());
        let (cert, key) = certificate::generate(identity).map_err(|error| failed(&error))?;
        let signing = provider
            .key_provider
            .load_private_key(key)
            .map_err(|error| failed(&error))?;
        // Not `with_single_cert`: it would look for a certificate that webpki understands.
        let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            vec![cert.clone()],
            signing,
        )));
        let verifier = Arc::new(Verifier { allow });

        let mut client = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])
            .map_err(|error| failed(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::clone(&resolver) as _);
        client.alpn_protocols = alpn(protocols.links);
        client.enable_sni = false;
        client.resumption = rustls::client::Resumption::disabled();

        let mut server = rustls::ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])
            .map_err(|error| failed(&error))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(resolver);
        server.alpn_protocols = alpn(&[protocols.exchanges, protocols.links].concat());
        // Nothing may follow the handshake, because a lane leaves TLS after it.
        server.send_tls13_tickets = 0;

        let (mut lane_client, mut lane_server) = (client.clone(), server.clone());
        lane_client.alpn_protocols = alpn(protocols.lanes);
        lane_server.alpn_protocols = alpn(protocols.lanes);
        let mut asker = client.clone();
        asker.alpn_protocols = alpn(&[REQUEST_PROTOCOL]);
        Ok(Self {
            certificate: cert,
            lanes: LaneTls {
                connector: Arc::new(lane_client).into(),
                acceptor: Arc::new(lane_server).into(),
            },
            client: Arc::new(QuicClientConfig::try_from(client).map_err(|error| failed(&error))?),
            requests: Arc::new(QuicClientConfig::try_from(asker).map_err(|error| failed(&error))?),
            server: Arc::new(QuicServerConfig::try_from(server).map_err(|error| failed(&error))?),
        })
    }
}

fn alpn(protocols: &[&str]) -> Vec<Vec<u8>> {
    protocols
        .iter()
        .map(|name| name.as_bytes().to_vec())
        .collect()
}

/// Prefers AES-128, which is the cheapest cipher with hardware support.
#[expect(
    deprecated,
    reason = "only aws-lc has post-quantum algorithms: see docs/internals/decisions.md"
)]
fn provider() -> CryptoProvider {
    use ring::{cipher_suite as suite, kx_group as group};
    CryptoProvider {
        cipher_suites: vec![
            suite::TLS13_AES_128_GCM_SHA256,
            suite::TLS13_AES_256_GCM_SHA384,
            suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        kx_groups: vec![group::X25519, group::SECP256R1],
        ..ring::default_provider()
    }
}

/// The peer at the other end, as its certificate proved it.
pub(crate) fn peer_at(connection: &quinn::Connection) -> Option<PeerId> {
    peer_in(&certificate_at(connection)?).ok()
}

/// The certificate of the other end.
pub(crate) fn certificate_at(connection: &quinn::Connection) -> Option<CertificateDer<'static>> {
    let chain = connection
        .peer_identity()?
        .downcast::<Vec<CertificateDer<'static>>>()
        .ok()?;
    chain.into_iter().next()
}

/// Like [`peer_at`], for a lane.
pub(crate) fn peer_behind(connection: &rustls::CommonState) -> Option<PeerId> {
    peer_in(connection.peer_certificates()?.first()?).ok()
}

/// The server name for a lane's handshake.
pub(crate) fn server_name() -> ServerName<'static> {
    ServerName::try_from(SERVER_NAME).expect("it is a name")
}

fn peer_in(cert: &CertificateDer<'_>) -> Result<PeerId, Error> {
    Ok(NodeCertificate::verify(cert)?.peer)
}

/// Accepts the certificate of any node or, if there is an allow-list, of the nodes on it.
#[derive(Debug)]
struct Verifier {
    allow: Option<Arc<BTreeSet<PeerId>>>,
}

impl Verifier {
    fn verify(&self, cert: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> Result<(), Error> {
        if !rest.is_empty() {
            return Err(CertificateError::BadEncoding.into());
        }
        let peer = peer_in(cert)?;
        match &self.allow {
            Some(allow) if !allow.contains(&peer) => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn verify_signature(
    message: &[u8],
    cert: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if signed.scheme != certificate::SCHEME {
        return Err(CertificateError::BadSignature.into());
    }
    NodeCertificate::verify(cert)?.verify_signature(message, signed.signature())?;
    Ok(HandshakeSignatureValid::assertion())
}

fn only_tls13() -> Error {
    Error::General("only TLS 1.3 is spoken here".to_owned())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(cert, rest)
            .map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![certificate::SCHEME]
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(cert, rest)
            .map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![certificate::SCHEME]
    }
}

#[cfg(test)]
mod tests {
    use quinn::crypto::rustls::HandshakeData;
    use quinn::{ClientConfig, Endpoint, ServerConfig};

    use super::*;

    const NEWER: Protocols = Protocols {
        links: &["dfnode/2", "dfnode/1"],
        ..SUPPORTED
    };

    fn tls(protocols: &Protocols) -> TlsConfigs {
        TlsConfigs::speaking(protocols, &Identity::generate(), None).unwrap()
    }

    /// Returns the protocol negotiated for a link.
    async fn link_protocol(dialler: &Protocols, acceptor: &Protocols) -> String {
        let here = ([127, 0, 0, 1], 0).into();
        let server = ServerConfig::with_crypto(tls(acceptor).server);
        let server = Endpoint::server(server, here).unwrap();
        let client = Endpoint::client(here).unwrap();
        let config = ClientConfig::new(tls(dialler).client);
        let to = server.local_addr().unwrap();
        let dial = client.connect_with(config, to, SERVER_NAME).unwrap();
        let accept = async { server.accept().await.unwrap().await };
        let (link, accepted) = tokio::join!(dial, accept);
        let (link, _accepted) = (link.unwrap(), accepted.unwrap());
        let handshake = link.handshake_data().unwrap().downcast::<HandshakeData>();
        String::from_utf8(handshake.unwrap().protocol.unwrap()).unwrap()
    }

    /// Returns the protocol negotiated for a lane.
    async fn lane_protocol(dialler: &Protocols, acceptor: &Protocols) -> String {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let (dialler, acceptor) = (tls(dialler).lanes, tls(acceptor).lanes);
        let dial = dialler.connector.connect(server_name(), near);
        let (lane, accepted) = tokio::join!(dial, acceptor.acceptor.accept(far));
        let (lane, _accepted) = (lane.unwrap(), accepted.unwrap());
        String::from_utf8(lane.get_ref().1.alpn_protocol().unwrap().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn links_negotiate_the_best_common_protocol() {
        for (dialler, acceptor, best) in [
            (&RELEASED, &NEWER, 1),
            (&NEWER, &RELEASED, 1),
            (&NEWER, &NEWER, 2),
        ] {
            let link = link_protocol(dialler, acceptor).await;
            assert_eq!(link, format!("dfnode/{best}"));
        }
    }

    #[tokio::test]
    async fn lanes_use_the_best_common_cipher() {
        for (other, best) in [
            (&SUPPORTED, "dfnode-lane/5-aegis"),
            (&WITHOUT_AEGIS, "dfnode-lane/5-gcm"),
            (&THIRD_RELEASE, "dfnode-lane/4-aegis"),
            (&SECOND_RELEASE, "dfnode-lane/3-aegis"),
            (&STANDARD_TLS, "dfnode-lane/1"),
            (&RELEASED, "dfnode-lane/1"),
        ] {
            assert_eq!(lane_protocol(&SUPPORTED, other).await, best);
            assert_eq!(lane_protocol(other, &SUPPORTED).await, best);
        }
    }
}
