//! Small connectionless packets, encrypted and authenticated with the cluster key.
//!
//! A packet is kind 1 ‖ sender 32 ‖ salt 8 ‖ counter 8 ‖ AES-128-GCM(body), little endian. The header is associated
//! data. The key is BLAKE3 of sender ‖ salt under the cluster key. The salt is new at each start and the counter never
//! repeats, so no nonce is reused.
//!
//! Any holder of the cluster key can claim any sender. A packet is not bound to a receiver or a time, so it can be
//! replayed to a node that has not seen it. Protocols that use packets must tolerate this.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_base::ambient;
use dfnode_gossip::PeerId;
use parking_lot::Mutex;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};

use super::replay::{ReplayFilter, SenderSession};
use crate::cluster_key::ClusterKeys;

const KEY_CONTEXT: &str = "dfnode 1 sealed packets";
const SENDER_AT: usize = 1;
const SALT_AT: usize = SENDER_AT + 32;
const COUNTER_AT: usize = SALT_AT + 8;
const BODY_AT: usize = COUNTER_AT + 8;
const TAG_BYTES: usize = 16;

/// The overhead of a sealed packet.
pub const SEAL_BYTES: usize = BODY_AT + TAG_BYTES;
/// The longest body that fits an MTU of 1280 bytes together with the seal and the UDP and IPv6 headers.
pub const MAX_PACKET_BODY_BYTES: usize = dfnode_gossip::MAX_DATAGRAM_BYTES;

/// The state machine that a packet is for.
///
/// The wire value has QUIC's fixed bit (0x40) clear, which distinguishes it from a QUIC packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketKind {
    /// For `Gossip`.
    Gossip,
    /// For `LocalTracker`.
    Tracker,
    /// A state hash that two members compare before they connect for a push/pull.
    Glance,
    /// A report on where the receiver can be reached.
    Address,
}

impl PacketKind {
    const fn to_byte(self) -> u8 {
        match self {
            Self::Gossip => 1,
            Self::Tracker => 2,
            Self::Glance => 3,
            Self::Address => 4,
        }
    }

    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Gossip),
            2 => Some(Self::Tracker),
            3 => Some(Self::Glance),
            4 => Some(Self::Address),
            _ => None,
        }
    }
}

/// Why a datagram was dropped. No peer is penalized, because anyone can send datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("not a sealed packet of ours")]
    Malformed,
    #[error("sealed with another key, or altered")]
    NotAuthentic,
    #[error("came before, or far too late")]
    Replayed,
    #[error("our own packet")]
    OwnEcho,
}

/// A packet that a holder of the cluster key sealed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OpenedPacket<'a> {
    pub(crate) kind: PacketKind,
    pub(crate) from: PeerId,
    pub(crate) body: &'a [u8],
}

/// Seals what this node sends and opens what others sent.
pub(crate) struct Seal {
    me: PeerId,
    salt: [u8; 8],
    counter: AtomicU64,
    sealing: LessSafeKey,
    accepted: Vec<[u8; 32]>,
    seen: Mutex<ReplayFilter>,
}

impl Seal {
    pub(crate) fn new(me: PeerId, keys: &ClusterKeys) -> Self {
        Self::with_salt(me, keys, ambient::random_bytes())
    }

    pub(crate) fn with_salt(me: PeerId, keys: &ClusterKeys, salt: [u8; 8]) -> Self {
        let accepted: Vec<_> = keys
            .accepted()
            .map(|token| token.derive(KEY_CONTEXT))
            .collect();
        let sealing = packet_key(&keys.current().derive(KEY_CONTEXT), &me, salt);
        Self {
            me,
            salt,
            counter: AtomicU64::new(0),
            sealing,
            accepted,
            seen: Mutex::default(),
        }
    }

    /// Seals `body`, which must not be longer than [`MAX_PACKET_BODY_BYTES`].
    pub(crate) fn seal(&self, kind: PacketKind, body: &[u8]) -> Vec<u8> {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        let mut packet = Vec::with_capacity(body.len() + SEAL_BYTES);
        packet.push(kind.to_byte());
        packet.extend_from_slice(self.me.as_bytes());
        packet.extend_from_slice(&self.salt);
        packet.extend_from_slice(&counter.to_le_bytes());
        let header: [u8; BODY_AT] = packet[..BODY_AT]
            .try_into()
            .expect("the header was just written");
        packet.extend_from_slice(body);
        let tag = self
            .sealing
            .seal_in_place_separate_tag(nonce(counter), Aad::from(header), &mut packet[BODY_AT..])
            .expect("AES-GCM seals everything shorter than 64 GiB");
        packet.extend_from_slice(tag.as_ref());
        packet
    }

    /// Decrypts `packet` in place and records its counter and source address.
    pub(crate) fn open<'a>(
        &self,
        packet: &'a mut [u8],
        addr: SocketAddr,
    ) -> Result<OpenedPacket<'a>, OpenError> {
        let (header, body) = packet
            .split_first_chunk_mut::<BODY_AT>()
            .ok_or(OpenError::Malformed)?;
        if body.len() < TAG_BYTES || body.len() > MAX_PACKET_BODY_BYTES + TAG_BYTES {
            return Err(OpenError::Malformed);
        }
        let kind = PacketKind::from_byte(header[0]).ok_or(OpenError::Malformed)?;
        let from = PeerId::from_bytes(field(header, SENDER_AT));
        let salt: [u8; 8] = field(header, SALT_AT);
        let counter = u64::from_le_bytes(field(header, COUNTER_AT));
        if from == self.me {
            return Err(OpenError::OwnEcho);
        }
        let sender = SenderSession { from, salt };
        if self.seen.lock().has(&sender, counter) {
            return Err(OpenError::Replayed);
        }
        let length = body.len() - TAG_BYTES;
        let (text, tag) = body.split_at_mut(length);
        self.decrypt(&sender, counter, header, text, tag)?;
        // Record the sender only after authentication, so that outsiders cannot fill the table.
        if !self
            .seen
            .lock()
            .note(ambient::Clock::now(), sender, counter, addr)
        {
            return Err(OpenError::Replayed);
        }
        Ok(OpenedPacket {
            kind,
            from,
            body: text,
        })
    }

    fn decrypt(
        &self,
        sender: &SenderSession,
        counter: u64,
        header: &[u8; BODY_AT],
        text: &mut [u8],
        tag: &[u8],
    ) -> Result<(), OpenError> {
        let (last, others) = self.accepted.split_last().ok_or(OpenError::NotAuthentic)?;
        let mut scratch;
        for cluster in others {
            // A failed attempt clobbers the buffer, so all but the last work on a copy.
            scratch = text.to_vec();
            let key = packet_key(cluster, &sender.from, sender.salt);
            if open_with(&key, counter, header, &mut scratch, tag) {
                text.copy_from_slice(&scratch);
                return Ok(());
            }
        }
        let key = packet_key(last, &sender.from, sender.salt);
        open_with(&key, counter, header, text, tag)
            .then_some(())
            .ok_or(OpenError::NotAuthentic)
    }

    /// The source address of the newest packet of `peer`.
    pub(crate) fn addr_of(&self, peer: &PeerId) -> Option<SocketAddr> {
        self.seen.lock().addr_of(peer)
    }

    /// When the newest packet of `peer` arrived.
    pub(crate) fn heard_at(&self, peer: &PeerId) -> Option<dfnode_gossip::Now> {
        self.seen.lock().heard_at(peer)
    }

    /// Records the peer's advertised addresses.
    pub(crate) fn set_advertised(&self, peer: &PeerId, addrs: &[SocketAddr]) {
        self.seen.lock().set_advertised(peer, addrs);
    }
}

impl std::fmt::Debug for Seal {
    /// Shows no keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Seal")
            .field("me", &self.me)
            .finish_non_exhaustive()
    }
}

fn field<const N: usize>(header: &[u8; BODY_AT], at: usize) -> [u8; N] {
    header[at..at + N]
        .try_into()
        .expect("the fields lie within the header")
}

/// Derives the key for one packet. This takes 0.1 µs, so no key cache is needed.
fn packet_key(cluster: &[u8; 32], sender: &PeerId, salt: [u8; 8]) -> LessSafeKey {
    let mut hasher = blake3::Hasher::new_keyed(cluster);
    hasher.update(sender.as_bytes());
    hasher.update(&salt);
    let hash = hasher.finalize();
    let key = UnboundKey::new(&AES_128_GCM, &hash.as_bytes()[..16])
        .expect("a key of AES-128 has 16 bytes");
    LessSafeKey::new(key)
}

fn open_with(
    key: &LessSafeKey,
    counter: u64,
    header: &[u8; BODY_AT],
    text: &mut [u8],
    tag: &[u8],
) -> bool {
    let Ok(tag) = Tag::try_from(tag) else {
        return false;
    };
    key.open_in_place_separate_tag(nonce(counter), Aad::from(header), tag, text, 0..)
        .is_ok()
}

fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&counter.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

#[cfg(test)]
mod tests;
