//! Replay protection for sealed packets.
//!
//! Packets carry no time, so replays succeed against a node that has just started, or after the sender has started five
//! times. If a sender has been silent for 3 s, a replay can also change its address until 3 s after the last replay.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

/// The size of the replay window. A sender uses one counter for all receivers, so we may see large gaps.
pub(crate) const WINDOW: u64 = 512;
const WORDS: usize = 8;

/// How many starts of one sender are remembered. Packets of a remembered start cannot be replayed.
const STARTS_PER_SENDER: usize = 4;

/// If the sender's current start sent a packet within this time, a packet from another start does not change the
/// sender's address, because that packet may be a replay.
pub(crate) const ALIVE: Duration = Duration::from_secs(3);

/// The limit on senders. Each takes at most 600 bytes, for four starts and four addresses. An evicted sender is treated
/// as new.
const MAX_SENDERS: usize = 32_768;

/// One start of one sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SenderSession {
    pub(crate) from: PeerId,
    pub(crate) salt: [u8; 8],
}

/// The counters received, by sender.
///
/// Two generations approximate LRU eviction: when `young` is full, it replaces `old`. Each packet moves its sender to
/// `young`.
#[derive(Debug, Default)]
pub(crate) struct ReplayFilter {
    young: HashMap<PeerId, SenderHistory>,
    old: HashMap<PeerId, SenderHistory>,
}

#[derive(Clone, Debug)]
struct SenderHistory {
    addr: SocketAddr,
    /// The sender's advertised addresses, if it has announced any since its first packet.
    advertised: Vec<SocketAddr>,
    /// The start that `addr` belongs to comes last.
    starts: Vec<ReplayWindow>,
}

#[derive(Clone, Debug)]
struct ReplayWindow {
    salt: [u8; 8],
    heard: Now,
    highest: u64,
    /// Bit `c % WINDOW` is set if counter `c` came; only those above `highest - WINDOW` count.
    received: [u64; WORDS],
}

impl ReplayFilter {
    /// Whether this counter was already received or is older than the window.
    pub(crate) fn has(&self, sender: &SenderSession, counter: u64) -> bool {
        self.record(&sender.from)
            .and_then(|record| record.start(sender))
            .is_some_and(|start| start.has(counter))
    }

    /// Records an authentic packet. Returns `false` for a replay.
    pub(crate) fn note(
        &mut self,
        now: Now,
        sender: SenderSession,
        counter: u64,
        addr: SocketAddr,
    ) -> bool {
        self.make_young(&sender.from);
        let record = self
            .young
            .entry(sender.from)
            .or_insert_with(|| SenderHistory {
                addr,
                advertised: Vec::new(),
                starts: Vec::with_capacity(1),
            });
        record.note(now, &sender, counter, addr)
    }

    pub(crate) fn addr_of(&self, peer: &PeerId) -> Option<SocketAddr> {
        self.record(peer).map(|record| record.addr)
    }

    pub(crate) fn heard_at(&self, peer: &PeerId) -> Option<Now> {
        Some(self.record(peer)?.starts.last()?.heard)
    }

    /// Records a sender's advertised addresses. A start at one of them immediately supersedes a start at an
    /// unadvertised address.
    pub(crate) fn set_advertised(&mut self, peer: &PeerId, addrs: &[SocketAddr]) {
        let record = match self.young.get_mut(peer) {
            Some(record) => Some(record),
            None => self.old.get_mut(peer),
        };
        if let Some(record) = record {
            addrs.clone_into(&mut record.advertised);
        }
    }

    fn record(&self, peer: &PeerId) -> Option<&SenderHistory> {
        self.young.get(peer).or_else(|| self.old.get(peer))
    }

    fn make_young(&mut self, peer: &PeerId) {
        if self.young.contains_key(peer) {
            return;
        }
        // Take the record first, because a rotation drops the old generation.
        let known = self.old.remove(peer);
        if self.young.len() >= MAX_SENDERS / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        if let Some(record) = known {
            self.young.insert(*peer, record);
        }
    }
}

impl SenderHistory {
    fn start(&self, sender: &SenderSession) -> Option<&ReplayWindow> {
        self.starts.iter().find(|start| start.salt == sender.salt)
    }

    fn note(&mut self, now: Now, sender: &SenderSession, counter: u64, addr: SocketAddr) -> bool {
        let known = self
            .starts
            .iter()
            .position(|start| start.salt == sender.salt);
        if known.is_some_and(|at| self.starts[at].has(counter)) {
            return false;
        }
        // A replay comes with an old counter: it cannot move the sender's address.
        let is_ahead = known.is_none_or(|at| counter > self.starts[at].highest);
        let mut start = match known {
            Some(at) => self.starts.remove(at),
            None => ReplayWindow::new(sender.salt, now, counter),
        };
        start.note(now, counter);
        let was_newest = known == Some(self.starts.len());
        let is_live = |newest: &ReplayWindow| now.saturating_since(newest.heard) < ALIVE;
        let has_moved = || self.advertised.contains(&addr) && !self.advertised.contains(&self.addr);
        let leads =
            was_newest || is_ahead && (!self.starts.last().is_some_and(is_live) || has_moved());
        if leads && is_ahead {
            self.addr = addr;
        }
        if self.starts.len() == STARTS_PER_SENDER {
            self.starts.remove(0);
        }
        let at = if leads {
            self.starts.len()
        } else {
            self.starts.len() - 1
        };
        self.starts.insert(at, start);
        true
    }
}

impl ReplayWindow {
    fn new(salt: [u8; 8], now: Now, counter: u64) -> Self {
        let mut start = Self {
            salt,
            heard: now,
            highest: counter,
            received: [0; WORDS],
        };
        start.set(counter);
        start
    }

    fn has(&self, counter: u64) -> bool {
        if counter > self.highest {
            return false;
        }
        self.highest - counter >= WINDOW || self.received[word(counter)] & bit(counter) != 0
    }

    fn note(&mut self, now: Now, counter: u64) {
        self.heard = now;
        if counter > self.highest {
            let skipped = (counter - self.highest).min(WINDOW);
            for forgotten in counter - (skipped - 1)..=counter {
                self.received[word(forgotten)] &= !bit(forgotten);
            }
            self.highest = counter;
        }
        self.set(counter);
    }

    fn set(&mut self, counter: u64) {
        self.received[word(counter)] |= bit(counter);
    }
}

const fn bit(counter: u64) -> u64 {
    1 << (counter % 64)
}

const fn word(counter: u64) -> usize {
    ((counter / 64) % WORDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const NOW: Now = Now::from_micros(1_000_000);

    fn sender(number: u32, salt: u8) -> SenderSession {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        SenderSession {
            from: PeerId::from_bytes(bytes),
            salt: [salt; 8],
        }
    }

    fn addr(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    proptest! {
        #[test]
        fn each_counter_passes_once_as_in_a_set(
            counters in proptest::collection::vec((0_u64..3, 0_u64..700), 1..600),
        ) {
            let mut seen = ReplayFilter::default();
            let mut received = BTreeSet::new();
            let mut base = 0;
            for (advance, offset) in counters {
                base += advance * 97;
                let counter = base + offset;
                let highest = received.last().copied().unwrap_or_default();
                let fresh = counter + WINDOW > highest && received.insert(counter);
                prop_assert_eq!(!seen.has(&sender(1, 1), counter), fresh);
                prop_assert_eq!(seen.note(NOW, sender(1, 1), counter, addr(1)), fresh);
            }
        }
    }

    #[test]
    fn the_maximum_counter_does_not_overflow() {
        let mut seen = ReplayFilter::default();
        assert!(seen.note(NOW, sender(1, 1), 0, addr(1)));
        assert!(seen.note(NOW, sender(1, 1), u64::MAX, addr(1)));
        assert!(!seen.note(NOW, sender(1, 1), u64::MAX, addr(1)));
        assert!(seen.note(NOW, sender(1, 1), u64::MAX - 1, addr(1)));
    }

    #[test]
    fn old_starts_neither_replay_nor_move_addresses() {
        let mut seen = ReplayFilter::default();
        let later = NOW + ALIVE;
        assert!(seen.note(NOW, sender(1, 1), 5, addr(1)));
        assert!(seen.note(later, sender(1, 2), 5, addr(2)));
        assert!(!seen.note(later, sender(1, 1), 5, addr(3)));
        assert!(seen.note(later, sender(1, 1), 6, addr(3)));
        assert_eq!(seen.addr_of(&sender(1, 1).from), Some(addr(2)));
    }

    #[test]
    fn restarts_at_advertised_addresses_take_over_immediately() {
        let mut seen = ReplayFilter::default();
        let (old, new, peer) = (sender(1, 1), sender(1, 2), sender(1, 1).from);
        assert!(seen.note(NOW, old, 5, addr(1)));
        assert!(seen.note(NOW, new, 0, addr(2)));
        assert_eq!(
            seen.addr_of(&peer),
            Some(addr(1)),
            "it may be a recorded one"
        );
        seen.set_advertised(&peer, &[addr(2), addr(4)]);
        for elsewhere in 3..10 {
            assert!(seen.note(NOW, sender(1, elsewhere), 900, addr(3)));
            assert_eq!(seen.addr_of(&peer), Some(addr(1)));
        }
        assert!(seen.note(NOW, sender(1, 11), 1, addr(2)));
        assert_eq!(seen.addr_of(&peer), Some(addr(2)));
        assert!(seen.note(NOW, sender(1, 12), 1, addr(4)));
        assert_eq!(seen.addr_of(&peer), Some(addr(2)), "it is no less there");
    }

    #[test]
    fn replays_cannot_move_a_live_senders_address() {
        let mut seen = ReplayFilter::default();
        let (live, peer) = (sender(1, 1), sender(1, 1).from);
        assert!(seen.note(NOW, live, 5, addr(1)));
        for recorded in 2..100 {
            seen.note(NOW, sender(1, recorded), 900, addr(2));
            assert_eq!(seen.addr_of(&peer), Some(addr(1)));
        }
        assert!(seen.has(&live, 5), "and does not make it forgotten");
        assert!(seen.note(NOW, live, 6, addr(3)), "who may move");
        assert_eq!(seen.addr_of(&peer), Some(addr(3)));
    }

    #[test]
    fn another_start_takes_over_after_silence() {
        let mut seen = ReplayFilter::default();
        let (old, new) = (sender(1, 1), sender(1, 2));
        assert!(seen.note(NOW, old, 5, addr(1)));
        assert!(seen.note(NOW, new, 0, addr(2)));
        assert_eq!(seen.addr_of(&old.from), Some(addr(1)));
        let later = NOW + ALIVE;
        assert!(seen.note(later, new, 1, addr(2)));
        assert_eq!(seen.addr_of(&old.from), Some(addr(2)));
        let silent = later + ALIVE;
        assert!(seen.note(silent, old, 6, addr(3)), "a recorded one");
        assert!(seen.note(silent + ALIVE, new, 2, addr(2)));
        assert_eq!(seen.addr_of(&old.from), Some(addr(2)));
    }

    #[test]
    fn the_bounded_table_keeps_active_senders() {
        let mut seen = ReplayFilter::default();
        let faithful = sender(u32::MAX, 1);
        for number in 0..100_000 {
            seen.note(NOW, sender(number, 1), 1, addr(1));
            if number % 1000 == 0 {
                assert!(seen.note(NOW, faithful, u64::from(number) + 1, addr(1)));
            }
        }
        assert!(seen.young.len() + seen.old.len() <= MAX_SENDERS);
        assert!(seen.has(&faithful, 1));
    }
}
