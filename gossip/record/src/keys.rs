//! The keys that sign entries. A person's key and a program's token are the same kind of secret.

use std::fmt;
use std::str::FromStr;

use dfnode_gossip::PeerId;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const PUBLIC_PREFIX: &str = "dfnode_public_";
const SECRET_PREFIX: &str = "dfnode_secret_";

/// An ed25519 public key: a person's, a program's or a node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey(pub(crate) [u8; 32]);

/// An ed25519 secret. It prints nothing of itself.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey([u8; 32]);

/// Signs entries.
pub trait Signer {
    /// The key that verifies its signatures.
    fn public(&self) -> PublicKey;
    /// Signs `bytes`.
    fn sign(&self, bytes: &[u8]) -> [u8; 64];
}

/// The text is not the wanted kind of key. The message never repeats it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseKeyError {
    /// A public key is wanted.
    #[error(
        "a public key is `{PUBLIC_PREFIX}` and 64 hex digits; `dfnode access new-key FILE` prints one"
    )]
    NotPublic,
    /// A public key is wanted, but this is a secret.
    #[error("this is a secret; give its public key, which `dfnode access show-key FILE` prints")]
    IsSecret,
    /// A secret is wanted.
    #[error("a key or token is `{SECRET_PREFIX}` and 64 hex digits")]
    NotSecret,
}

impl PublicKey {
    /// Its 64 hex digits.
    pub fn digits(&self) -> String {
        hex::encode(self.0)
    }

    /// The reverse of [`Self::digits`].
    pub fn of_digits(digits: &str) -> Option<Self> {
        decode(digits).map(Self)
    }

    /// The node that has this key, if one does.
    pub const fn peer(&self) -> PeerId {
        PeerId::from_bytes(self.0)
    }

    /// Whether its owner has signed `bytes`.
    pub fn has_signed(&self, bytes: &[u8], signature: &[u8; 64]) -> bool {
        VerifyingKey::from_bytes(&self.0).is_ok_and(|key| {
            key.verify_strict(bytes, &Signature::from_bytes(signature))
                .is_ok()
        })
    }
}

impl From<PeerId> for PublicKey {
    fn from(peer: PeerId) -> Self {
        Self(*peer.as_bytes())
    }
}

impl SecretKey {
    /// Makes a key from random bytes.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The text that its owner keeps.
    pub fn reveal(&self) -> String {
        format!("{SECRET_PREFIX}{}", hex::encode(self.0))
    }
}

impl Signer for SecretKey {
    fn public(&self) -> PublicKey {
        PublicKey(SigningKey::from_bytes(&self.0).verifying_key().to_bytes())
    }

    fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        SigningKey::from_bytes(&self.0).sign(bytes).to_bytes()
    }
}

pub(crate) fn decode<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes)
        .ok()
        .map(|()| bytes)
}

impl FromStr for PublicKey {
    type Err = ParseKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.contains(SECRET_PREFIX) {
            return Err(ParseKeyError::IsSecret);
        }
        let digits = text.trim().strip_prefix(PUBLIC_PREFIX);
        digits
            .and_then(Self::of_digits)
            .ok_or(ParseKeyError::NotPublic)
    }
}

impl FromStr for SecretKey {
    type Err = ParseKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.trim().strip_prefix(SECRET_PREFIX);
        digits
            .and_then(decode)
            .map(Self)
            .ok_or(ParseKeyError::NotSecret)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PUBLIC_PREFIX}{}", self.digits())
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(…)")
    }
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for SecretKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.reveal())
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for SecretKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_public_keys_are_told_apart() {
        let secret = SecretKey::from_bytes([1; 32]);
        let (hidden, public) = (secret.reveal(), secret.public().to_string());
        assert_eq!(format!(" {hidden}\r\n").parse(), Ok(secret.clone()));
        assert_eq!(public.parse(), Ok(secret.public()));
        assert_eq!(hidden.parse::<PublicKey>(), Err(ParseKeyError::IsSecret));
        assert_eq!(public.parse::<SecretKey>(), Err(ParseKeyError::NotSecret));
        assert_eq!(format!("{secret:?}"), "SecretKey(…)");
    }
}
