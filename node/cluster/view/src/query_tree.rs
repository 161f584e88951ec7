//! Decides which members one node asks, and for which others each of them answers.
//!
//! A node cuts the members of its [`Scope`] into at most [`FAN_OUT`] ranges of ids, and asks one member of each, which does
//! the same. The ranges are disjoint, so no host counts twice even if the members' lists differ.
//!
//! A slow reply may mean a dead member or a dead descendant, but only a running member completes a handshake. The node
//! therefore dials further members of a range until one has, and asks only that one.
//!
//! Without a handshake after 200 ms, the node dials two more members of the range, then four, and asks the first that
//! connects. It does so at once after a refusal. The root waits 1.8 s, and each level a fifth less. A member that dies
//! between its handshake and its reply takes its range along, and the reply names those hosts as silent. A host that
//! its parent does not know yet is missing. Members whose card has no version are too old, and are not asked.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use serde::{Deserialize, Serialize};

/// The limit on the replies that one node receives.
pub const FAN_OUT: usize = 16;
/// How long the asking node waits for the whole tree.
pub const TIME_LIMIT: Duration = Duration::from_millis(1800);
/// A member stops waiting before its parent does, by this part of the time that is left, and at least by the minimum.
/// The margin covers the way of question and reply, which is longest near the root, where replies are large.
const MARGIN_DIVISOR: u32 = 5;
const MIN_MARGIN: Duration = Duration::from_millis(100);
/// After this time without a handshake, twice as many members of the range are dialed.
const PATIENCE: Duration = Duration::from_millis(200);
/// The limit on the members of one range that are dialed.
const MAX_DIALED: usize = 15;
/// The limit on the lists of a [`Scope`].
const MAX_LISTED: usize = 32;

/// The members for which a node answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    first: PeerId,
    last: PeerId,
    /// The nodes above this one, which have counted themselves.
    ancestors: Vec<PeerId>,
    /// The members that an ancestor has dialed in vain. They are the last choice for a range.
    suspects: Vec<PeerId>,
    millis: u64,
}

impl Scope {
    /// The whole cluster, within `time`.
    pub fn all(time: Duration) -> Self {
        Self {
            first: PeerId::from_bytes([0; 32]),
            last: PeerId::from_bytes([u8::MAX; 32]),
            ancestors: Vec::new(),
            suspects: Vec::new(),
            millis: millis(time),
        }
    }

    /// The first and the last id.
    pub fn range(&self) -> std::ops::RangeInclusive<PeerId> {
        self.first..=self.last.max(self.first)
    }

    /// How long the node may take.
    pub fn time(&self) -> Duration {
        Duration::from_millis(self.millis).min(TIME_LIMIT)
    }
}

/// One node's part in a question.
#[derive(Debug)]
pub struct ScatterGather {
    ancestors: Vec<PeerId>,
    suspects: Vec<PeerId>,
    deadline: Now,
    ranges: Vec<Subtree>,
    dials: VecDeque<PeerId>,
}

#[derive(Debug)]
struct Subtree {
    /// In the order of their ids.
    members: Vec<PeerId>,
    /// The members that may still be dialed.
    candidates: VecDeque<PeerId>,
    /// The members whose handshake is under way.
    dialing: Vec<PeerId>,
    failed: Vec<PeerId>,
    state: SubtreeState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SubtreeState {
    /// More members are dialed at this time.
    Dialing(Now),
    Asked(PeerId),
    Answered,
}

impl ScatterGather {
    /// Begins to ask those of `members`, which are in the order of their ids, that are in `scope`.
    pub fn new(
        now: Now,
        me: PeerId,
        scope: &Scope,
        members: impl IntoIterator<Item = PeerId>,
    ) -> Self {
        let listed = |list: &[PeerId]| list.iter().copied().take(MAX_LISTED).collect::<Vec<_>>();
        let (mut ancestors, suspects) = (listed(&scope.ancestors), listed(&scope.suspects));
        ancestors.push(me);
        // The last levels of a tree that is too deep or too late get no time.
        let has_time = !scope.time().is_zero() && ancestors.len() < MAX_LISTED;
        let is_mine = |peer: &PeerId| scope.range().contains(peer) && !ancestors.contains(peer);
        let members: Vec<_> = members.into_iter().filter(is_mine).collect();
        let range = |members: &[PeerId]| {
            let mut candidates = members.to_vec();
            candidates.sort_by_key(|peer| suspects.contains(peer));
            candidates.truncate(if has_time { MAX_DIALED } else { 0 });
            Subtree {
                members: members.to_vec(),
                candidates: candidates.into(),
                dialing: Vec::new(),
                failed: Vec::new(),
                state: SubtreeState::Dialing(now),
            }
        };
        let ranges = members.chunks(members.len().div_ceil(FAN_OUT).max(1));
        let ranges = ranges.map(range).collect();
        let mut gather = Self {
            ancestors,
            suspects,
            deadline: now + scope.time(),
            ranges,
            dials: VecDeque::new(),
        };
        gather.handle_timeout(now);
        gather
    }

    /// The next member to connect to.
    pub fn poll_dial(&mut self) -> Option<PeerId> {
        self.dials.pop_front()
    }

    /// When [`Self::handle_timeout`] is due. `None` once nothing more can be gathered.
    pub fn poll_timeout(&self, now: Now) -> Option<Now> {
        let due = self.ranges.iter().filter_map(|range| match range.state {
            SubtreeState::Dialing(at) if !range.candidates.is_empty() => {
                Some(at.min(self.deadline))
            }
            SubtreeState::Dialing(_) => (!range.dialing.is_empty()).then_some(self.deadline),
            SubtreeState::Asked(_) => Some(self.deadline),
            SubtreeState::Answered => None,
        });
        due.min().filter(|_| now < self.deadline)
    }

    /// Dials more members of the ranges in which none has connected.
    pub fn handle_timeout(&mut self, now: Now) {
        for range in &mut self.ranges {
            if matches!(range.state, SubtreeState::Dialing(at) if at <= now) {
                let count = range.candidates.len().min(range.dialing.len() + 1);
                for peer in range.candidates.drain(..count) {
                    range.dialing.push(peer);
                    self.dials.push_back(peer);
                }
                range.state = SubtreeState::Dialing(now + PATIENCE);
            }
        }
    }

    /// Returns what to ask a member that has completed its handshake, or `None` if another one has been asked.
    pub fn handle_connected(&mut self, now: Now, peer: PeerId) -> Option<Scope> {
        let range = range_of(&mut self.ranges, peer)?;
        range.dialing.retain(|other| *other != peer);
        let SubtreeState::Dialing(_) = range.state else {
            range.candidates.push_front(peer);
            return None;
        };
        range.state = SubtreeState::Asked(peer);
        let (first, last) = (*range.members.first()?, *range.members.last()?);
        let known = self
            .suspects
            .iter()
            .filter(|it| (first..=last).contains(*it));
        let suspects = range.failed.iter().chain(&range.dialing).chain(known);
        let left = self.deadline - now;
        Some(Scope {
            first,
            last,
            ancestors: self.ancestors.clone(),
            suspects: suspects.copied().take(MAX_LISTED).collect(),
            millis: millis(left.saturating_sub(MIN_MARGIN.max(left / MARGIN_DIVISOR))),
        })
    }

    /// Notes that a member has replied for its range.
    pub fn handle_reply(&mut self, peer: PeerId) {
        if let Some(range) = range_of(&mut self.ranges, peer) {
            range.state = SubtreeState::Answered;
        }
    }

    /// Notes that a connection or a request has failed. Another member takes over at once.
    pub fn handle_failure(&mut self, now: Now, peer: PeerId) {
        if let Some(range) = range_of(&mut self.ranges, peer) {
            range.dialing.retain(|other| *other != peer);
            range.failed.push(peer);
            if range.state == SubtreeState::Asked(peer)
                || matches!(range.state, SubtreeState::Dialing(_))
            {
                range.state = SubtreeState::Dialing(now);
            }
        }
        self.handle_timeout(now);
    }

    /// The members for which nobody has replied.
    pub fn silent(&self) -> impl Iterator<Item = PeerId> {
        let open = self
            .ranges
            .iter()
            .filter(|it| it.state != SubtreeState::Answered);
        open.flat_map(|range| range.members.iter().copied())
    }
}

fn range_of(ranges: &mut [Subtree], peer: PeerId) -> Option<&mut Subtree> {
    let has_it = |range: &&mut Subtree| range.members.binary_search(&peer).is_ok();
    ranges.iter_mut().find(has_it)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Now = Now::from_micros(0);

    fn peer(number: u8) -> PeerId {
        PeerId::from_bytes([number; 32])
    }

    fn dials(gather: &mut ScatterGather) -> Vec<PeerId> {
        std::iter::from_fn(|| gather.poll_dial()).collect()
    }

    #[test]
    fn another_member_answers_for_a_dead_ones_range() {
        let members = || (0..=64).map(peer);
        let mut root = ScatterGather::new(START, peer(2), &Scope::all(TIME_LIMIT), members());
        let heads = dials(&mut root);
        assert_eq!(
            (heads.len(), heads[0], heads[1]),
            (FAN_OUT, peer(0), peer(5))
        );
        for head in &heads[1..] {
            root.handle_connected(START, *head).unwrap();
            root.handle_reply(*head);
        }
        let now = root.poll_timeout(START).unwrap();
        root.handle_timeout(now);
        assert_eq!(dials(&mut root), [peer(1), peer(3)]);
        assert!(root.handle_connected(now, peer(1)).is_some());
        assert_eq!(root.handle_connected(now, peer(3)), None);
        // The substitute turns out to be too old.
        root.handle_failure(now, peer(1));
        let scope = root.handle_connected(now, peer(3)).unwrap();
        assert_eq!(scope.time(), Duration::from_millis(1280));
        let mut inner = ScatterGather::new(now, peer(3), &scope, members());
        assert_eq!(dials(&mut inner), [0, 1, 4].map(peer));
        assert_eq!(root.silent().count(), 4);
        root.handle_reply(peer(3));
        assert_eq!((root.poll_timeout(now), root.silent().count()), (None, 0));
    }

    #[test]
    fn a_node_without_time_asks_nobody() {
        let mut gather = ScatterGather::new(START, peer(0), &Scope::all(Duration::ZERO), [peer(1)]);
        assert_eq!(
            (gather.poll_dial(), gather.poll_timeout(START)),
            (None, None)
        );
        assert_eq!(gather.silent().collect::<Vec<_>>(), [peer(1)]);
    }
}
