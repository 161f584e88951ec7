//! The cryptography that reqsign needs, from the library that rustls uses.

use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Error, Result};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use ring::{digest, hmac};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;

/// Gives reqsign the algorithms of ring.
#[derive(Debug, Clone, Copy)]
pub struct RingCrypto;

pub(super) fn mac(algorithm: hmac::Algorithm, key: &[u8], input: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(algorithm, key), input)
}

fn array<const N: usize>(bytes: impl AsRef<[u8]>) -> Result<[u8; N]> {
    let array = bytes.as_ref().try_into();
    array.map_err(|_| Error::unexpected("a hash has the wrong length"))
}

impl CryptoProvider for RingCrypto {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20]> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32]> {
        array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20]> {
        array(mac(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key, input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32]> {
        array(mac(hmac::HMAC_SHA256, key, input))
    }

    fn rsa_pkcs1v15_sha256_sign(&self, private_key_pem: &[u8], message: &[u8]) -> Result<Vec<u8>> {
        let unusable = || Error::credential_invalid("the private key is no usable RSA key");
        let key = PrivateKeyDer::from_pem_slice(private_key_pem).map_err(|_| unusable())?;
        let der = key.secret_der();
        let key = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der));
        let key = key.map_err(|_| unusable())?;
        let mut signature = vec![0; key.public().modulus_len()];
        key.sign(
            &RSA_PKCS1_SHA256,
            &SystemRandom::new(),
            message,
            &mut signature,
        )
        .map_err(|_| unusable())?;
        Ok(signature)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> Result<()> {
        let filled = SystemRandom::new().fill(bytes);
        filled.map_err(|_| Error::unexpected("the system has no random numbers"))
    }
}
