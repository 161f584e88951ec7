//! Encrypts and decrypts the [records](super::records) of one direction.
//!
//! The result depends on the record's number, so a record that is altered, repeated, dropped or moved fails to open.
//! It also depends on the record's [`RecordKind`], so no record passes for one of another kind.

use std::array::from_fn;
use std::io;

use aegis::aegis128x2::Aegis128X2;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use crate::crypto::tls::{
    LANE_3_AEGIS, LANE_3_GCM, LANE_4_AEGIS, LANE_4_GCM, LANE_5_AEGIS, LANE_5_GCM,
};

pub(super) const TAG_BYTES: usize = 16;
pub(super) type Tag = [u8; TAG_BYTES];
/// The secret of one direction, exported from the TLS session (RFC 8446 §7.5).
pub(super) type Secret = [u8; 32];

/// What a record holds. The kind is not sent: the receiver knows which one is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// The receiver has left TLS.
    Ready,
    /// A block's header.
    Header,
    /// A part of a block's payload. An empty one cancels the block.
    Payload,
    /// The receiver's answer to a block.
    Answer,
}

#[derive(Clone, Copy, Debug)]
enum Algorithm {
    /// AEGIS-128X2 (RFC 10032).
    Aegis,
    /// AES-128-GCM, for lanes where one end [lacks fast AEGIS](has_fast_aegis).
    Gcm,
}

/// How a lane protocol seals its records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suite {
    algorithm: Algorithm,
    /// Whether the tag covers the record's [`RecordKind`].
    pub(super) binds_kind: bool,
}

impl Suite {
    /// All suites, each with the first protocol that has it.
    pub(super) const ALL: [(&str, Self); 4] = [
        (LANE_4_AEGIS, Self::new(Algorithm::Aegis, true)),
        (LANE_4_GCM, Self::new(Algorithm::Gcm, true)),
        (LANE_3_AEGIS, Self::new(Algorithm::Aegis, false)),
        (LANE_3_GCM, Self::new(Algorithm::Gcm, false)),
    ];

    const fn new(algorithm: Algorithm, binds_kind: bool) -> Self {
        Self {
            algorithm,
            binds_kind,
        }
    }

    /// The suite of a lane protocol, if that protocol has records.
    pub(super) fn of_protocol(name: &str) -> Option<Self> {
        let name = match name {
            LANE_5_AEGIS => LANE_4_AEGIS,
            LANE_5_GCM => LANE_4_GCM,
            other => other,
        };
        let mut all = Self::ALL.into_iter();
        all.find_map(|(known, suite)| (known == name).then_some(suite))
    }
}

/// Whether the processor has the instructions for AEGIS. Without them it is much slower than AES-GCM.
pub(crate) fn has_fast_aegis() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("aes") && is_x86_feature_detected!("avx");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// Every record has a key and a nonce of its own, so no key nears a cipher's limit on data.
pub(super) struct Cipher {
    suite: Suite,
    secret: Secret,
    record: u64,
}

impl Cipher {
    pub(super) const fn new(suite: Suite, secret: Secret) -> Self {
        Self {
            suite,
            secret,
            record: 0,
        }
    }

    /// Encrypts the next record's `content` into `text`, which has the same length.
    pub(super) fn seal(
        &mut self,
        kind: RecordKind,
        content: &[u8],
        text: &mut [u8],
    ) -> io::Result<Tag> {
        let (key, bound) = (self.next_key(), self.associated_data(kind));
        match self.suite.algorithm {
            Algorithm::Aegis => {
                let mut encryptor = key.aegis().encryptor(bound);
                encryptor.update(content, text);
                Ok(encryptor.finalize())
            }
            Algorithm::Gcm => {
                text.copy_from_slice(content);
                let (key, nonce) = key.gcm();
                let tag = key.seal_in_place_separate_tag(nonce, Aad::from(bound), text);
                let tag = tag.map_err(|_| io::Error::other("cannot encrypt a record"))?;
                tag.as_ref().try_into().map_err(io::Error::other)
            }
        }
    }

    /// Decrypts the next record in place. Fails unless it was sealed as a `kind`.
    pub(super) fn open(&mut self, kind: RecordKind, text: &mut [u8], tag: Tag) -> io::Result<()> {
        let (key, bound) = (self.next_key(), self.associated_data(kind));
        let opened = match self.suite.algorithm {
            Algorithm::Aegis => key.aegis().decrypt_in_place(text, &tag, bound).ok(),
            Algorithm::Gcm => {
                let (key, nonce) = key.gcm();
                let opened =
                    key.open_in_place_separate_tag(nonce, Aad::from(bound), tag.into(), text, 0..);
                opened.ok().map(drop)
            }
        };
        opened.ok_or_else(|| io::Error::other("a record was altered on its way"))
    }

    /// The length is not included, because both ciphers authenticate it by themselves.
    const fn associated_data(&self, kind: RecordKind) -> &'static [u8] {
        match kind {
            _ if !self.suite.binds_kind => &[],
            RecordKind::Ready => b"ready",
            RecordKind::Header => b"header",
            RecordKind::Payload => b"payload",
            RecordKind::Answer => b"answer",
        }
    }

    fn next_key(&mut self) -> RecordKey {
        let hash = blake3::keyed_hash(&self.secret, &self.record.to_le_bytes());
        self.record += 1;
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
