//! Spreads the record: members tell each other its hash, and pull from those whose hash differs.
//!
//! A node sends such a *hint* to a random daemon every 8 s, and five rounds of three after a change. If the hashes
//! still differ after a pull, the receiver replies with its own hint.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::record::{Hash, PullReply, PullRequest, Record};

/// How many members get each round of hints after a change.
const FANOUT: usize = 3;
/// The rounds after a change. A member misses all of them with a probability of about e⁻¹⁵.
const ROUNDS: u32 = 5;
const ROUND_PERIOD: Duration = Duration::from_millis(200);
/// While nothing changes, one member gets a hint this often. That finds entries that were missed during a partition too
/// short for gossip to notice.
const REST_PERIOD: Duration = Duration::from_secs(8);
/// A further pull may start when the others have taken this long, because their members may be dead.
const SLOW_PULL: Duration = Duration::from_secs(1);
const MAX_PULLS: usize = 4;
/// The limit on the pages of one pull. An honest record has fewer.
const MAX_PAGES: u32 = 4096;
/// How long a hash is not pulled again after its record was found to have nothing new.
const KNOWN_FOR: Duration = Duration::from_mins(1);
const MAX_KNOWN: usize = 64;

/// A record's hash, as it travels in a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashHint {
    hash: Hash,
    /// A reply is never replied to.
    is_reply: bool,
}

impl HashHint {
    /// Its bytes.
    pub fn encode(self) -> Vec<u8> {
        [&[u8::from(self.is_reply)], &self.hash[..]].concat()
    }

    /// The reverse of [`Self::encode`]. Further bytes are for later releases.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (flags, rest) = bytes.split_first()?;
        Some(Self {
            hash: *rest.first_chunk()?,
            is_reply: flags & 1 == 1,
        })
    }
}

/// What the driver must do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a hint, which may be lost.
    Hint(PeerId, HashHint),
    /// Ask a member for a page, apply its entries, and call [`Spreader::handle_page`], also after a failure.
    Pull(PeerId, PullRequest),
}

/// One node's part in spreading the record.
#[derive(Debug)]
pub struct Spreader {
    hash: Hash,
    rounds_left: u32,
    next: Now,
    /// When each running pull last made progress, its number of pages, and the hash that caused it.
    pulls: BTreeMap<PeerId, (Now, u32, Hash)>,
    /// The hashes of records that have nothing new, with the time of that finding, the oldest first.
    known: VecDeque<(Hash, Now)>,
    rng: Xoshiro256PlusPlus,
    outputs: VecDeque<Output>,
}

impl Spreader {
    /// Equal seeds and inputs give equal outputs.
    pub fn new(now: Now, record: &Record, seed: u64) -> Self {
        Self {
            hash: record.hash(),
            rounds_left: ROUNDS,
            next: now,
            pulls: BTreeMap::new(),
            known: VecDeque::new(),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            outputs: VecDeque::new(),
        }
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When [`Self::handle_timeout`] is due.
    pub const fn poll_timeout(&self) -> Now {
        self.next
    }

    /// Sends the hints that are due to some of `members`, the other live nodes that keep a record.
    pub fn handle_timeout(&mut self, now: Now, members: &[PeerId]) {
        if now < self.next {
            return;
        }
        let count = if self.rounds_left > 0 { FANOUT } else { 1 };
        let hint = HashHint {
            hash: self.hash,
            is_reply: false,
        };
        let chosen = members.sample(&mut self.rng, count);
        self.outputs
            .extend(chosen.map(|peer| Output::Hint(*peer, hint)));
        self.rounds_left = self.rounds_left.saturating_sub(1);
        let rest = REST_PERIOD.mul_f64(self.rng.random_range(0.9..1.1));
        self.next = now
            + if self.rounds_left > 0 {
                ROUND_PERIOD
            } else {
                rest
            };
    }

    /// Handles the arrival of members, which may come from the other side of a partition.
    pub fn handle_new_members(&mut self, now: Now) {
        self.hurry(now, 2);
    }

    /// Must follow everything that may have changed the record.
    pub fn handle_record(&mut self, now: Now, record: &Record) {
        let before = std::mem::replace(&mut self.hash, record.hash());
        if before != self.hash {
            self.note_known(now, before);
            self.hurry(now, ROUNDS);
        }
    }

    /// Forgets which records have nothing new, because other admin keys or another time make other entries valid.
    pub fn handle_new_admins(&mut self, now: Now, record: &Record) {
        self.handle_record(now, record);
        self.known.clear();
        self.hurry(now, ROUNDS);
    }

    /// Handles a member's hint.
    pub fn handle_hint(&mut self, now: Now, record: &Record, from: PeerId, hint: HashHint) {
        if hint.hash == self.hash {
            return;
        }
        self.known.retain(|(_, since)| now - *since < KNOWN_FOR);
        if self.known.iter().any(|(hash, _)| *hash == hint.hash) {
            if !hint.is_reply {
                self.reply(from);
            }
            return;
        }
        let is_busy = self
            .pulls
            .values()
            .any(|(since, ..)| now - *since < SLOW_PULL);
        if !is_busy && self.pulls.len() < MAX_PULLS && !self.pulls.contains_key(&from) {
            self.pulls.insert(from, (now, 0, hint.hash));
            self.outputs
                .push_back(Output::Pull(from, record.pull(None)));
        }
    }

    /// Handles the end of an [`Output::Pull`], after its entries were applied.
    pub fn handle_page(
        &mut self,
        now: Now,
        record: &Record,
        from: PeerId,
        page: Option<&PullReply>,
    ) {
        self.handle_record(now, record);
        let (Some((_, pages, first)), Some(page)) = (self.pulls.remove(&from), page) else {
            return;
        };
        if let Some(last) = page
            .entries
            .last()
            .filter(|_| page.has_more && pages < MAX_PAGES)
        {
            self.pulls.insert(from, (now, pages + 1, first));
            let pull = record.pull(Some(last.body.key.clone()));
            self.outputs.push_back(Output::Pull(from, pull));
        } else if page.hash != self.hash {
            // Between two pages the member may have got entries with earlier keys.
            if pages == 0 || page.hash == first {
                self.note_known(now, page.hash);
            }
            self.reply(from);
        }
    }

    fn reply(&mut self, to: PeerId) {
        let hint = HashHint {
            hash: self.hash,
            is_reply: true,
        };
        self.outputs.push_back(Output::Hint(to, hint));
    }

    fn note_known(&mut self, now: Now, hash: Hash) {
        if self.known.len() >= MAX_KNOWN {
            self.known.pop_front();
        }
        self.known.push_back((hash, now));
    }

    fn hurry(&mut self, now: Now, rounds: u32) {
        if self.rounds_left == 0 {
            self.next = now;
        }
        self.rounds_left = self.rounds_left.max(rounds);
    }
}
