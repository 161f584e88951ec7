//! Asks members directly for a file when the nodes that would know its holders may be gone.
//!
//! Only a task's first ranks know who holds it. If they are silent or have just left, or if the known holders are, a
//! survivor's copy would go unnoticed. The coordinator then sends `Report` to other members before it leases any block.
//! A holder responds with `Register`, and any other node with `Leave`.
//!
//! The coordinator first asks the 32 best ranks. While a quarter are silent, it asks 128 and 512, for 300 ms each,
//! until it finds a holder or a running download.
//!
//! A download that may not read the source, such as that of a share, fails when no registrant has a block that it needs
//! and none can read it. If gossip or the index still lists holders, they first get five seconds to show that block.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::SourceLimits;
use super::registrants::STALL_TTL;
use super::table::{Role, Table};
use crate::context::Context;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::protocol::message::Outcome;

/// The number of members, by rank, that each round covers. It bounds the traffic in a cluster of any size.
const ROUND_SIZES: [usize; 3] = [32, 128, 512];
/// How long a round waits for responses.
const ROUND_TIMEOUT: Duration = Duration::from_millis(300);
/// Another round follows only if at least one in this many members was silent.
const SILENT_ONE_IN: usize = 4;
/// How long listed holders have to show blocks that nobody can read. They may have lost what they once announced.
const LISTED_TIMEOUT: Duration = Duration::from_secs(5);

/// A table's search for holders.
#[derive(Debug, Default)]
pub(super) struct HolderSearch {
    /// The holders known from gossip and inventories.
    listed: Vec<PeerId>,
    /// Whether a search is needed or running.
    is_open: bool,
    round: Option<Round>,
    /// The first and the latest of consecutive stalls for blocks that only a listed holder could have.
    starved: Option<(Now, Now)>,
}

#[derive(Debug, Default)]
struct Round {
    /// The number of rounds so far, this one included.
    count: usize,
    until: Now,
    answered: BTreeSet<PeerId>,
    waiting: BTreeSet<PeerId>,
}

impl HolderSearch {
    /// Whether reads of the source must wait.
    pub(super) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Requests a search. It starts when a registrant wants blocks.
    pub(super) const fn request(&mut self) {
        self.is_open = true;
    }

    pub(super) fn note_listed(&mut self, holders: &[PeerId]) {
        holders.clone_into(&mut self.listed);
    }

    /// Records that a registrant is stalled on blocks that only a listed holder could have. Returns whether such stalls
    /// have lasted for `LISTED_TIMEOUT`.
    pub(super) fn note_starved(&mut self, now: Now, multiplier: TimeoutMultiplier) -> bool {
        let first = match self.starved {
            Some((first, latest))
                if now.saturating_since(latest) < multiplier.timeout(STALL_TTL) =>
            {
                first
            }
            Some(_) | None => now,
        };
        self.starved = Some((first, now));
        now.saturating_since(first) >= multiplier.timeout(LISTED_TIMEOUT)
    }

    pub(super) fn note_answer(&mut self, from: &PeerId) {
        if let Some(round) = &mut self.round
            && round.waiting.remove(from)
        {
            round.answered.insert(*from);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Now> {
        self.round.as_ref().map(|round| round.until)
    }
}

impl Table {
    /// Starts a search, unless one is running or needless.
    pub(super) fn search_holders(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        self.search.request();
        self.advance_search(cx, limits);
    }

    /// Starts the next round of an open search if that is due, or ends the search.
    pub(super) fn advance_search(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        if !self.search.is_open {
            return;
        }
        let last = self.search.round.take();
        let has_run = last.is_some();
        if self.acts() && !self.has_supply() {
            self.search.round = match last {
                None if self.registrants.values().all(|known| !known.wants) => return,
                None => self.next_round(cx, Round::default()),
                Some(round) if cx.now < round.until => Some(round),
                Some(round) if round.waiting.len() * (SILENT_ONE_IN - 1) < round.answered.len() => {
                    None
                }
                Some(round) => self.next_round(cx, round),
            }
            .filter(|round| !round.waiting.is_empty());
        }
        self.search.is_open = self.search.round.is_some();
        if has_run && !self.search.is_open && self.role == Role::Active {
            self.welcome_waiting(cx, limits, None);
        }
    }

    /// Whether a search is needless, because a responsive registrant holds the file or a swarm is downloading it.
    fn has_supply(&self) -> bool {
        let mut downloading = self
            .registrants
            .values()
            .filter(|known| known.asked.is_none() && known.wants && !known.holds().is_empty());
        let mut leases = self.leases.out.values();
        leases.any(|out| !out.inherited && !out.is_validation())
            || self.is_held_whole()
            || downloading.nth(1).is_some()
    }

    /// Whether a responsive registrant holds every block.
    pub(super) fn is_held_whole(&self) -> bool {
        let meta = self.leases.meta.as_ref();
        let blocks = meta.and_then(|meta| meta.layout.blocks());
        let mut all = self.registrants.values();
        all.any(|known| known.asked.is_none() && Some(known.holds().len()) == blocks)
    }

    /// Asks the members of the round after `last` that have not responded yet.
    fn next_round(&self, cx: &mut Context<'_>, mut last: Round) -> Option<Round> {
        let size = *ROUND_SIZES.get(last.count)?;
        let ranked = cx
            .view
            .ranked(&self.task, size, |peer| cx.is_isolated(peer));
        let listed = self.search.listed.iter().copied();
        last.waiting = listed.chain(ranked).collect();
        last.waiting.retain(|peer| {
            !last.answered.contains(peer)
                && !self.registrants.contains(peer)
                && !cx.is_isolated(peer)
        });
        for peer in &last.waiting {
            self.send_outcome(cx, *peer, 0, Outcome::Report);
        }
        // Once the probe has timed out, stop waiting for the ranks that did not answer it.
        if !matches!(self.role, Role::Asking { until, .. } if cx.now < until) {
            last.waiting.retain(|peer| !self.waiting.contains(peer));
        }
        Some(Round {
            count: last.count + 1,
            until: cx.now + cx.multiplier().period(ROUND_TIMEOUT),
            ..last
        })
    }
}
