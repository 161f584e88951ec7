//! Certificates that name a node, in the format of libp2p's TLS specification.
//!
//! A certificate is self-signed with a P-256 key that lives as long as the process. A critical extension holds the
//! node's ed25519 key, and that key's signature of the certificate's key. Other kinds of keys are refused, because no
//! node has them. The crate `libp2p-tls` is not used, because it compiles a second cryptography library.

use dfnode_gossip::PeerId;
use ed25519_dalek::{Signature, VerifyingKey};
use rcgen::PublicKeyData as _;
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CertificateError, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::X509Extension;

use crate::identity::Identity;

/// The signature scheme of the certificate's own key.
pub(crate) const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;

const EXTENSION_OID: [u64; 9] = [1, 3, 6, 1, 4, 1, 53594, 1, 1];
/// The node signs this, followed by the certificate's `SubjectPublicKeyInfo`.
const SIGNED_PREFIX: &[u8] = b"libp2p-tls-handshake:";
/// The extension is a DER sequence of two octet strings of fixed lengths. These bytes open the sequence, the first
/// string, and in it the protobuf message of an ed25519 key.
const BEFORE_KEY: &[u8] = &[0x30, 104, 0x04, 36, 0x08, 0x01, 0x12, 32];
/// These bytes open the second string.
const BEFORE_SIGNATURE: &[u8] = &[0x04, 64];

/// Makes a certificate that names `identity`, and the key that goes with it.
pub(crate) fn generate(
    identity: &Identity,
) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), rcgen::Error> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = self_signed(&key, vec![endorsement(identity, &key)])?;
    Ok((
        certificate,
        PrivateKeyDer::Pkcs8(key.serialize_der().into()),
    ))
}

/// A certificate whose key a node has signed. The handshake must still show that the sender holds that key.
pub(crate) struct NodeCertificate<'a> {
    x509: X509Certificate<'a>,
    pub(crate) peer: PeerId,
}

impl<'a> NodeCertificate<'a> {
    /// Parses a certificate and checks both of its signatures. Its dates mean nothing, and a host may boot in 1970.
    pub(crate) fn verify(der: &'a [u8]) -> Result<Self, CertificateError> {
        let Ok(([], x509)) = x509_parser::parse_x509_certificate(der) else {
            return Err(CertificateError::BadEncoding);
        };
        let (ours, others): (Vec<_>, Vec<_>) =
            x509.extensions().iter().partition(|one| names_node(one));
        if others.iter().any(|other| other.critical) {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
        let [extension] = ours[..] else {
            return Err(CertificateError::UnknownIssuer);
        };
        let (key, signature) = decode(extension.value).ok_or(CertificateError::UnknownIssuer)?;
        key.verify_strict(&[SIGNED_PREFIX, x509.public_key().raw].concat(), &signature)
            .map_err(|_| CertificateError::BadSignature)?;
        let peer = PeerId::from_bytes(key.to_bytes());
        let certificate = Self { x509, peer };
        let x509 = &certificate.x509;
        certificate.verify_signature(x509.tbs_certificate.as_ref(), &x509.signature_value.data)?;
        Ok(certificate)
    }

    /// Checks that the certificate's own key signed `message`, by [`SCHEME`].
    pub(crate) fn verify_signature(
        &self,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), CertificateError> {
        let key = &self.x509.public_key().subject_public_key;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key)
            .verify(message, signature)
            .map_err(|_| CertificateError::BadSignature)
    }
}

/// The extension by which `identity` declares `key` its own.
fn endorsement(identity: &Identity, key: &rcgen::KeyPair) -> rcgen::CustomExtension {
    let signature = identity.sign(&[SIGNED_PREFIX, &key.subject_public_key_info()].concat());
    let peer = identity.peer();
    let value = [BEFORE_KEY, peer.as_bytes(), BEFORE_SIGNATURE, &signature].concat();
    let mut extension = rcgen::CustomExtension::from_oid_content(&EXTENSION_OID, value);
    extension.set_criticality(true);
    extension
}

fn self_signed(
    key: &rcgen::KeyPair,
    extensions: Vec<rcgen::CustomExtension>,
) -> Result<CertificateDer<'static>, rcgen::Error> {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.custom_extensions = extensions;
    Ok(params.self_signed(key)?.into())
}

fn names_node(extension: &X509Extension<'_>) -> bool {
    let arcs = extension.oid.iter();
    arcs.is_some_and(|arcs| arcs.eq(EXTENSION_OID))
}

fn decode(value: &[u8]) -> Option<(VerifyingKey, Signature)> {
    let (key, rest) = value.strip_prefix(BEFORE_KEY)?.split_first_chunk()?;
    let signature = Signature::from_slice(rest.strip_prefix(BEFORE_SIGNATURE)?).ok()?;
    Some((VerifyingKey::from_bytes(key).ok()?, signature))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer_in(der: &[u8]) -> Result<PeerId, CertificateError> {
        NodeCertificate::verify(der).map(|certificate| certificate.peer)
    }

    #[test]
    fn a_certificate_names_its_node() {
        let identity = Identity::generate();
        let (der, _) = generate(&identity).unwrap();
        assert_eq!(peer_in(&der), Ok(identity.peer()));
    }

    #[test]
    fn the_first_releases_certificate_is_accepted() {
        let hex: String = include_str!("../tests/released_certificate.hex")
            .split_whitespace()
            .collect();
        let peer = Identity::from_secret([7; 32]).peer();
        assert_eq!(peer_in(&hex::decode(hex).unwrap()), Ok(peer));
    }

    #[test]
    fn an_altered_certificate_is_refused() {
        let (der, _) = generate(&Identity::generate()).unwrap();
        let x509 = NodeCertificate::verify(&der).unwrap().x509;
        // The signed part follows the four bytes that open the certificate.
        for at in 4..4 + x509.tbs_certificate.as_ref().len() {
            let mut altered = der.to_vec();
            altered[at] ^= 1;
            assert!(peer_in(&altered).is_err(), "byte {at}");
        }
    }

    #[test]
    fn one_endorsement_of_this_key_is_required() {
        let identity = Identity::generate();
        let [key, other_key] =
            [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let right = endorsement(&identity, &key);
        let mut unknown = rcgen::CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]);
        unknown.set_criticality(true);
        for (extensions, error) in [
            (vec![], CertificateError::UnknownIssuer),
            (vec![right.clone(); 2], CertificateError::UnknownIssuer),
            (
                vec![endorsement(&identity, &other_key)],
                CertificateError::BadSignature,
            ),
            (
                vec![right, unknown],
                CertificateError::UnhandledCriticalExtension,
            ),
        ] {
            assert_eq!(peer_in(&self_signed(&key, extensions).unwrap()), Err(error));
        }
    }
}
