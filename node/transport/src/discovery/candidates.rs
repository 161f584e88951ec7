//! Decides which address to dial next, and when.
//!
//! This module does no I/O. The caller supplies the time and the outcome of each dial.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_base::backoff::Backoff;
use dfnode_gossip::{MAX_MEMBERS, Now};

/// The limit on known addresses. At the limit, a new address replaces one that has failed, or else is dropped.
pub(super) const MAX_ADDRS: usize = MAX_MEMBERS;
/// The minimum delay between any two dials.
const SPACING: Duration = Duration::from_millis(100);
/// The delay between dials once the node has joined. It is long because a name may resolve to thousands of addresses.
/// Dialling continues so that a partitioned cluster eventually merges.
const JOINED_SPACING: Duration = Duration::from_mins(1);
/// Up to this many addresses are dialled without pings, which takes one second.
const MAX_ADDRS_WITHOUT_PINGS: usize = 10;
/// Addresses pinged per [`SPACING`]. Linux keeps 1,024 unresolved neighbour entries for three seconds each, and a full
/// table affects every program on the host.
const PINGS: usize = 32;
const MAX_BACKOFF: Duration = Duration::from_mins(1);
/// The delay between rounds of pings.
const PING_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), MAX_BACKOFF);
/// The delay before an address is retried.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_BACKOFF);
/// The same for mDNS addresses. It is longer because mDNS also finds unrelated nodes.
const MDNS_BACKOFF: Backoff = Backoff::new(Duration::from_secs(20), Duration::from_mins(10));

/// How an address was found, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FoundBy {
    /// A member of the last run.
    Remembered,
    /// `--join`.
    Join,
    /// `--join-file`.
    JoinFile,
    /// Found on the local network. Only admission shows whether the node belongs to this cluster.
    Mdns,
}

/// An address worth dialling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The address.
    pub addr: SocketAddr,
    /// How the address was found.
    pub found_by: FoundBy,
}

/// The outcome of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tried {
    /// The address belongs to a member, whether newly linked or already known.
    Member,
    /// The address is this node's own and is never retried.
    Myself,
    /// No member was reached.
    Failed,
}

#[derive(Debug)]
pub(crate) struct Candidates {
    entries: BTreeMap<SocketAddr, AddressEntry>,
    /// When the earliest address is due.
    due: Option<Now>,
    alone: bool,
    last_try: Option<Now>,
    pings: PingSchedule,
    /// Random state for jitter, so that nodes that lost each other do not retry in step.
    rng_state: u64,
}

/// The ping schedule. Pings find live nodes among thousands of addresses in seconds; dials would take minutes.
#[derive(Debug)]
struct PingSchedule {
    waiting: VecDeque<SocketAddr>,
    last: Option<Now>,
    /// How often all addresses were pinged again.
    rounds: u32,
}

#[derive(Debug)]
struct AddressEntry {
    found_by: FoundBy,
    due: Now,
    failures: u32,
    state: DialState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DialState {
    Due,
    Trying,
    Member,
    Myself,
}

impl Candidates {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            entries: BTreeMap::new(),
            due: None,
            alone: true,
            last_try: None,
            pings: PingSchedule {
                waiting: VecDeque::new(),
                last: None,
                rounds: 0,
            },
            rng_state: seed | 1,
        }
    }

    /// Adds an address unless it is known. Returns `false` if it was dropped because the table is full.
    pub(crate) fn found(&mut self, now: Now, addr: SocketAddr, found_by: FoundBy) -> bool {
        if let Some(entry) = self.entries.get_mut(&addr) {
            entry.found_by = entry.found_by.min(found_by);
            return true;
        }
        if self.entries.len() >= MAX_ADDRS && !self.make_room() {
            return false;
        }
        let entry = AddressEntry {
            found_by,
            due: now,
            failures: 0,
            state: DialState::Due,
        };
        self.entries.insert(addr, entry);
        self.due = Some(self.due.map_or(now, |due| due.min(now)));
        if found_by != FoundBy::Mdns {
            self.pings.waiting.push_back(addr);
        }
        true
    }

    /// Forgets the addresses of `--join` and `--join-file`, and lets the next dial start at once.
    pub(crate) fn forget_targets(&mut self) {
        let is_target = |found_by| matches!(found_by, FoundBy::Join | FoundBy::JoinFile);
        self.entries.retain(|_, entry| !is_target(entry.found_by));
        self.last_try = None;
        self.note_due();
    }

    /// Records whether the node has no other member. When it loses the last one, former members are dialled again.
    pub(crate) fn set_alone(&mut self, now: Now, alone: bool) {
        if alone && !self.alone {
            for entry in self.entries.values_mut() {
                if entry.state == DialState::Member {
                    entry.state = DialState::Due;
                    entry.due = now;
                    entry.failures = 0;
                }
            }
            self.note_due();
            self.pings.rounds = 0;
            self.fill_pings();
        }
        self.alone = alone;
    }

    /// Records the outcome of dialling `addr`.
    pub(crate) fn tried(&mut self, now: Now, addr: SocketAddr, tried: Tried) {
        let jitter = self.jitter();
        let Some(entry) = self.entries.get_mut(&addr) else {
            return;
        };
        match tried {
            Tried::Member => {
                entry.state = DialState::Member;
                entry.failures = 0;
            }
            Tried::Myself => entry.state = DialState::Myself,
            Tried::Failed => {
                entry.state = DialState::Due;
                entry.due = now + entry.backoff().mul_f64(jitter);
                entry.failures = entry.failures.saturating_add(1);
            }
        }
        self.note_due();
    }

    /// The next address to try now.
    pub(crate) fn next(&mut self, now: Now) -> Option<Candidate> {
        let is_due = self.due.is_some_and(|due| due <= now);
        if !is_due || self.spacing_ends().is_some_and(|end| end > now) {
            return None;
        }
        let (addr, entry) = self
            .entries
            .iter_mut()
            .filter(|(_, entry)| entry.state == DialState::Due && entry.due <= now)
            .min_by_key(|(_, entry)| (entry.failures, entry.found_by, entry.due))?;
        entry.state = DialState::Trying;
        self.last_try = Some(now);
        let candidate = Candidate {
            addr: *addr,
            found_by: entry.found_by,
        };
        self.note_due();
        Some(candidate)
    }

    /// Returns the addresses to ping now. The caller should dial those that respond.
    pub(crate) fn pings(&mut self, now: Now) -> Vec<SocketAddr> {
        if self.pings_due().is_none_or(|due| due > now) {
            return Vec::new();
        }
        if self.pings.waiting.is_empty() {
            self.pings.rounds += 1;
            self.fill_pings();
        }
        self.pings.last = Some(now);
        let count = self.pings.waiting.len().min(PINGS);
        let is_due = |addr: &SocketAddr| {
            let entry = self.entries.get(addr);
            entry.is_some_and(|entry| entry.state == DialState::Due)
        };
        self.pings.waiting.drain(..count).filter(is_due).collect()
    }

    /// Returns when to call `next` or `pings` again, or `None` if nothing is scheduled.
    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        let dial = self
            .due
            .map(|due| self.spacing_ends().map_or(due, |end| end.max(due)));
        dial.into_iter().chain(self.pings_due()).min()
    }

    fn pings_due(&self) -> Option<Now> {
        if !self.alone || self.entries.len() <= MAX_ADDRS_WITHOUT_PINGS {
            return None;
        }
        let pause = if self.pings.waiting.is_empty() {
            PING_BACKOFF.delay(self.pings.rounds)
        } else {
            SPACING
        };
        Some(
            self.pings
                .last
                .map_or(Now::from_micros(0), |last| last + pause),
        )
    }

    fn fill_pings(&mut self) {
        let told = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.found_by != FoundBy::Mdns);
        self.pings.waiting = told.map(|(addr, _)| *addr).collect();
    }

    /// Caches the earliest due time, because the event loop asks on every turn and there may be thousands of addresses.
    fn note_due(&mut self) {
        let waiting = self
            .entries
            .values()
            .filter(|entry| entry.state == DialState::Due);
        self.due = waiting.map(|entry| entry.due).min();
    }

    fn spacing_ends(&self) -> Option<Now> {
        let spacing = if self.alone { SPACING } else { JOINED_SPACING };
        self.last_try.map(|last| last + spacing)
    }

    fn make_room(&mut self) -> bool {
        let worst = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.state == DialState::Due && entry.failures > 0)
            .max_by_key(|(_, entry)| (entry.found_by, entry.failures))
            .map(|(addr, _)| *addr);
        worst.is_some_and(|addr| self.entries.remove(&addr).is_some())
    }

    /// Between 0.75 and 1.25.
    fn jitter(&mut self) -> f64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        #[expect(
            clippy::cast_precision_loss,
            reason = "a few random bits are all it takes"
        )]
        let unit = (self.rng_state >> 11) as f64 / (1_u64 << 53) as f64;
        0.75 + unit / 2.0
    }
}

impl AddressEntry {
    fn backoff(&self) -> Duration {
        let backoff = match self.found_by {
            FoundBy::Mdns => MDNS_BACKOFF,
            FoundBy::Remembered | FoundBy::Join | FoundBy::JoinFile => BACKOFF,
        };
        backoff.delay(self.failures)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn addr(number: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, (number >> 8) as u8, (number & 255) as u8], 65_000))
    }

    fn at(seconds: f64) -> Now {
        Now::from_micros(0) + Duration::from_secs_f64(seconds)
    }

    /// Fails every dial and returns the time and address of each.
    fn tries(candidates: &mut Candidates, until: Now) -> Vec<(Now, SocketAddr)> {
        let mut tries = Vec::new();
        let mut now = at(0.0);
        while now < until {
            while let Some(candidate) = candidates.next(now) {
                tries.push((now, candidate.addr));
                candidates.tried(now, candidate.addr, Tried::Failed);
            }
            let Some(next) = candidates.poll_timeout() else {
                break;
            };
            assert!(next > now, "{next:?} does not follow {now:?}");
            now = next;
        }
        tries
    }

    #[test]
    fn failing_addresses_are_retried_with_backoff() {
        let mut candidates = Candidates::new(7);
        candidates.found(at(0.0), addr(1), FoundBy::Join);
        let tries = tries(&mut candidates, at(600.0));
        assert!((12..20).contains(&tries.len()), "{tries:?}");
        let last = tries[tries.len() - 1].0 - tries[tries.len() - 2].0;
        assert!(last >= MAX_BACKOFF.mul_f64(0.75) && last <= MAX_BACKOFF.mul_f64(1.25));
    }

    #[test]
    fn addresses_are_dialled_in_preference_order() {
        let mut candidates = Candidates::new(7);
        for (number, found_by) in [
            (1, FoundBy::Mdns),
            (2, FoundBy::Join),
            (3, FoundBy::Remembered),
            (4, FoundBy::JoinFile),
        ] {
            candidates.found(at(0.0), addr(number), found_by);
        }
        let order: Vec<_> = tries(&mut candidates, at(0.5))
            .into_iter()
            .map(|(_, addr)| addr)
            .collect();
        assert_eq!(order, [addr(3), addr(2), addr(4), addr(1)]);
    }

    #[test]
    fn a_joined_node_dials_rarely() {
        let mut candidates = Candidates::new(7);
        for number in 0..1000 {
            candidates.found(at(0.0), addr(number), FoundBy::Join);
        }
        let first = candidates.next(at(0.0)).unwrap();
        candidates.tried(at(0.0), first.addr, Tried::Member);
        candidates.set_alone(at(0.1), false);
        assert!(tries(&mut candidates, at(600.0)).len() <= 10);
        assert_eq!(candidates.pings(at(600.0)), []);
    }

    #[test]
    fn thousands_of_addresses_are_pinged_within_seconds() {
        let mut candidates = Candidates::new(7);
        for number in 0..5000 {
            assert!(candidates.found(at(0.0), addr(number), FoundBy::Join));
        }
        let mut pinged = BTreeSet::new();
        let mut now = at(0.0);
        while now < at(16.0) {
            let pings = candidates.pings(now);
            assert!(pings.len() <= PINGS);
            pinged.extend(pings);
            if let Some(dialled) = candidates.next(now) {
                candidates.tried(now, dialled.addr, Tried::Failed);
            }
            let next = candidates.poll_timeout().unwrap();
            assert!(next > now);
            now = next;
        }
        assert_eq!(pinged.len(), 5000);
        assert!(candidates.pings(at(17.0)).is_empty(), "answers take time");
        assert_eq!(candidates.pings(at(30.0)).len(), PINGS);
    }

    #[test]
    fn a_lone_node_redials_former_members() {
        let mut candidates = Candidates::new(7);
        candidates.found(at(0.0), addr(1), FoundBy::Join);
        candidates.next(at(0.0)).unwrap();
        candidates.tried(at(0.0), addr(1), Tried::Member);
        candidates.set_alone(at(0.0), false);
        assert_eq!(candidates.poll_timeout(), None);
        candidates.set_alone(at(100.0), true);
        assert_eq!(candidates.next(at(100.0)).unwrap().addr, addr(1));
    }

    #[test]
    fn our_own_address_is_tried_once() {
        let mut candidates = Candidates::new(7);
        candidates.found(at(0.0), addr(1), FoundBy::Join);
        candidates.next(at(0.0)).unwrap();
        candidates.tried(at(0.0), addr(1), Tried::Myself);
        candidates.found(at(1.0), addr(1), FoundBy::Mdns);
        candidates.set_alone(at(1.0), false);
        candidates.set_alone(at(2.0), true);
        assert_eq!(candidates.next(at(1e6)), None);
    }

    #[test]
    fn mdns_cannot_displace_configured_addresses() {
        let mut candidates = Candidates::new(7);
        candidates.found(at(0.0), addr(0), FoundBy::Join);
        for number in 1..=u16::try_from(MAX_ADDRS).unwrap() + 10 {
            candidates.found(at(0.0), addr(number), FoundBy::Mdns);
            if number % 1000 == 0
                && let Some(tried) = candidates.next(at(f64::from(number)))
            {
                candidates.tried(at(f64::from(number)), tried.addr, Tried::Failed);
            }
        }
        assert!(candidates.entries.len() <= MAX_ADDRS);
        assert!(candidates.entries.contains_key(&addr(0)));
    }
}
