//! Schedules when a node lists its files, and to which coordinators.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::RebalanceFilter;
use crate::file::ids::TaskId;
use crate::peers::membership::{MemberView, score};

/// How often all files are listed to all their coordinators, so that none forgets them.
const PERIOD: Duration = Duration::from_mins(5);
/// Delay before listing files to a new rank, so that members that join or leave together share a round.
const JOIN_DELAY: Duration = Duration::from_millis(200);
/// Minimum interval between rounds. Each round scans all files, and members may keep joining for minutes.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// The number of files scanned per call, to avoid blocking the event loop.
pub(crate) const SCAN_BATCH: usize = 1024;
/// A call also ends after this many scores, which take about half a millisecond, because ranking a file takes one for
/// each member.
pub(crate) const SCAN_SCORES: usize = 128 * 1024;
/// A periodic round reaches the members in waves of about this many. Linux keeps a neighbour entry for each host of the
/// subnet for 30 s, has room for 1,024 by default, and a full table affects every program on the host.
const WAVE_MEMBERS: usize = 64;
const WAVE_INTERVAL: Duration = Duration::from_secs(15);
/// With this many waves, two lists for one coordinator are less than the ten minutes apart for which its index lasts.
const MAX_WAVES: usize = 16;

/// The schedule of inventory rounds. At most one runs at a time.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    current: Option<Round>,
    /// When the next full round is due. `None` until the node is ready.
    next: Option<Now>,
    /// Members that joined or restarted since the last round and so have an empty index.
    newcomers: BTreeSet<PeerId>,
    /// When the round for changed ranks is due.
    partial_at: Option<Now>,
    /// When the last round began.
    began: Option<Now>,
}

/// One pass over all files.
#[derive(Debug)]
pub(crate) struct Round {
    /// The last file scanned.
    pub(crate) after: Option<TaskId>,
    /// Selects the files of a round that is not for all coordinators.
    pub(crate) sieve: Option<RebalanceFilter>,
    /// The members that joined or restarted before this round.
    pub(crate) newcomers: BTreeSet<PeerId>,
    cause: Cause,
    began: Now,
}

/// Why a round runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// This node has become ready, so no coordinator may know its files.
    Start,
    /// The coordinators know the files, and must not forget them.
    Period,
    /// Members have joined, restarted or left.
    Change,
}

impl Round {
    /// Whether `coordinator` is a recipient of this round.
    pub(crate) fn is_for(&self, coordinator: &PeerId) -> bool {
        self.is_for_all() || self.newcomers.contains(coordinator)
    }

    /// Whether this round is for all coordinators.
    pub(crate) const fn is_for_all(&self) -> bool {
        !matches!(self.cause, Cause::Change)
    }

    /// When to list the files that `coordinator` already knows, unless that is at once. Each pair of nodes has its own
    /// wave, so a coordinator does not hear from all nodes that started together either.
    pub(crate) fn wave_of(&self, view: &MemberView, coordinator: &PeerId) -> Option<Now> {
        if self.cause != Cause::Period || self.newcomers.contains(coordinator) {
            return None;
        }
        let waves = (view.others() / WAVE_MEMBERS + 1).min(MAX_WAVES);
        let pair = score(&TaskId::from_bytes(*view.me().as_bytes()), coordinator);
        let wave = u32::try_from(pair % waves as u64).ok()?;
        (wave > 0).then(|| self.began + WAVE_INTERVAL * wave)
    }
}

impl Rounds {
    /// Schedules an immediate full round. Called when the node becomes ready.
    pub(crate) const fn begin(&mut self, now: Now) {
        self.next = Some(now);
    }

    /// Schedules a round for a member that joined or restarted.
    pub(crate) fn welcome(&mut self, now: Now, peer: PeerId) {
        self.newcomers.insert(peer);
        self.schedule(now);
    }

    /// Schedules a round for the members that take the ranks of a departed one.
    pub(crate) fn replace(&mut self, now: Now, peer: &PeerId) {
        self.newcomers.remove(peer);
        self.schedule(now);
    }

    fn schedule(&mut self, now: Now) {
        let paused = self.began.map_or(now, |began| began + MIN_INTERVAL);
        self.partial_at
            .get_or_insert_with(|| paused.max(now + JOIN_DELAY));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        let next = self.next?;
        if self.current.is_some() {
            return Some(Now::from_micros(0));
        }
        Some(self.partial_at.map_or(next, |at| at.min(next)))
    }

    /// Takes the running or due round; [`Rounds::put_back`] puts it back. The flag is `true` for a new round.
    pub(crate) fn take(&mut self, now: Now) -> Option<(Round, bool)> {
        if let Some(round) = self.current.take() {
            return Some((round, false));
        }
        let next = self.next?;
        let cause = if now >= next {
            self.next = Some(now + PERIOD);
            self.began.map_or(Cause::Start, |_| Cause::Period)
        } else if self.partial_at.is_some_and(|at| now >= at) {
            Cause::Change
        } else {
            return None;
        };
        self.partial_at = None;
        self.began = Some(now);
        let round = Round {
            after: None,
            sieve: None,
            newcomers: std::mem::take(&mut self.newcomers),
            cause,
            began: now,
        };
        Some((round, true))
    }

    /// Puts back an unfinished round.
    pub(crate) fn put_back(&mut self, round: Round) {
        self.current = Some(round);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Now = Now::from_micros(1_000_000);

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes([number; 32])
    }

    #[test]
    fn nothing_is_listed_before_the_cluster_is_known() {
        let mut rounds = Rounds::default();
        rounds.welcome(START, peer(1));
        assert!(rounds.poll_timeout().is_none());
        assert!(rounds.take(START + PERIOD).is_none());
        rounds.begin(START);
        let (round, begins) = rounds.take(START).expect("a round");
        assert!(begins && round.is_for_all());
        assert!(rounds.take(START + JOIN_DELAY).is_none(), "newcomers heard");
    }

    #[test]
    fn new_members_share_a_round_of_their_own() {
        let mut rounds = Rounds::default();
        rounds.begin(START);
        rounds.take(START);
        let later = START + MIN_INTERVAL;
        rounds.welcome(later, peer(1));
        rounds.welcome(later + JOIN_DELAY / 2, peer(2));
        assert_eq!(rounds.poll_timeout(), Some(later + JOIN_DELAY));
        let (round, _) = rounds.take(later + JOIN_DELAY).expect("a round");
        assert!(round.is_for(&peer(1)) && round.is_for(&peer(2)));
        assert!(!round.is_for(&peer(3)) && !round.is_for_all());
        rounds.put_back(round);
        assert!(matches!(rounds.take(later + JOIN_DELAY), Some((_, false))));
        assert_eq!(rounds.poll_timeout(), Some(START + PERIOD));
    }

    #[test]
    fn rounds_keep_a_minimum_interval() {
        let mut rounds = Rounds::default();
        rounds.begin(START);
        rounds.take(START);
        rounds.welcome(START + JOIN_DELAY, peer(1));
        assert_eq!(rounds.poll_timeout(), Some(START + MIN_INTERVAL));
    }
}
