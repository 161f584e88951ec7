//! Encrypts and decrypts the [records](super::records) of one direction.
//!
//! The result depends on the record's number, so a record that is altered, repeated, dropped or moved fails to open.

use std::array::from_fn;
use std::io;

use aegis::aegis128x2::Aegis128X2;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use crate::transport::tls::{LANE_AEGIS, LANE_GCM};

pub(super) const TAG_BYTES: usize = 16;
pub(super) type Tag = [u8; TAG_BYTES];
/// The secret of one direction, exported from the TLS session (RFC 8446 §7.5).
pub(super) type Secret = [u8; 32];

#[derive(Clone, Copy, Debug)]
pub(super) enum Algorithm {
    /// AEGIS-128X2 (RFC 10032).
    Aegis,
    /// AES-128-GCM, for lanes where one end [lacks fast AEGIS](has_fast_aegis).
    Gcm,
}

impl Algorithm {
    /// The cipher of a lane protocol, if that protocol has records.
    pub(super) fn of_protocol(name: &[u8]) -> Option<Self> {
        match str::from_utf8(name) {
            Ok(LANE_AEGIS) => Some(Self::Aegis),
            Ok(LANE_GCM) => Some(Self::Gcm),
            _ => None,
        }
    }
}

/// Whether the processor has the instructions for AEGIS. Without them it is much slower than AES-GCM.
pub(in crate::transport) fn has_fast_aegis() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("aes") && is_x86_feature_detected!("avx");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// Every record has a key and a nonce of its own, so no key nears a cipher's limit on data.
pub(super) struct Cipher {
    algorithm: Algorithm,
    secret: Secret,
    record: u64,
}

impl Cipher {
    pub(super) const fn new(algorithm: Algorithm, secret: Secret) -> Self {
        Self {
            algorithm,
            secret,
            record: 0,
        }
    }

    /// Encrypts the next record's `content` into `text`, which has the same length.
    pub(super) fn seal(&mut self, content: &[u8], text: &mut [u8]) -> io::Result<Tag> {
        let key = self.next_key();
        match self.algorithm {
            Algorithm::Aegis => {
                let mut encryptor = key.aegis().encryptor(&[]);
                encryptor.update(content, text);
                Ok(encryptor.finalize())
            }
            Algorithm::Gcm => {
                text.copy_from_slice(content);
                let (key, nonce) = key.gcm();
                let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), text);
                let tag = tag.map_err(|_| io::Error::other("cannot encrypt a record"))?;
                tag.as_ref().try_into().map_err(io::Error::other)
            }
        }
    }

    /// Decrypts the next record in place.
    pub(super) fn open(&mut self, text: &mut [u8], tag: Tag) -> io::Result<()> {
        let key = self.next_key();
        let opened = match self.algorithm {
            Algorithm::Aegis => key.aegis().decrypt_in_place(text, &tag, &[]).ok(),
            Algorithm::Gcm => {
                let (key, nonce) = key.gcm();
                let opened =
                    key.open_in_place_separate_tag(nonce, Aad::empty(), tag.into(), text, 0..);
                opened.ok().map(drop)
            }
        };
        opened.ok_or_else(|| io::Error::other("a record was altered on its way"))
    }

    /// Passes over the next record.
    pub(super) const fn skip(&mut self) {
        self.record += 1;
    }

    fn next_key(&mut self) -> RecordKey {
        let hash = blake3::keyed_hash(&self.secret, &self.record.to_le_bytes());
        self.skip();
        RecordKey {
            key: from_fn(|at| hash.as_bytes()[at]),
            nonce: from_fn(|at| hash.as_bytes()[16 + at]),
        }
    }
}

struct RecordKey {
    key: [u8; 16],
    /// With a constant nonce, one guess of a key could be tried against all records at once.
    nonce: [u8; 16],
}

impl RecordKey {
    fn aegis(&self) -> Aegis128X2<TAG_BYTES> {
        Aegis128X2::new(&self.key, &self.nonce)
    }

    fn gcm(&self) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_128_GCM, &self.key).expect("the length is the cipher's");
        let nonce = Nonce::assume_unique_for_key(from_fn(|at| self.nonce[at]));
        (LessSafeKey::new(key), nonce)
    }
}
