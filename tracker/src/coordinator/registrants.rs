//! The coordinator's records of the nodes that want or hold a task.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use crate::file::block_set::BlockSet;
use crate::file::ids::VersionId;
use crate::file::meta::Meta;
use crate::file::version_rule::Need;
use crate::file::wanted_ranges::WantedBytes;
use crate::load::timeout_multiplier::TimeoutMultiplier;
use crate::protocol::confirmation::RegistrationTime;
use crate::protocol::message::NEVER_SPREADS;
use crate::rng::Rng;

/// A registrant counts as stalled for this long after it reports a stall.
pub(super) const STALL_TTL: Duration = Duration::from_secs(2);
/// Maximum number of peers that announce one task by gossip.
const MAX_ANNOUNCERS: usize = 2;

/// A registrant's place in the [tree](super::relay_tree) of a small file.
#[derive(Debug)]
pub(super) struct RelayPosition {
    /// Whether it has offered to pass the file on.
    pub(super) is_willing: bool,
    /// From whom it gets the file, and its hops from a holder.
    pub(super) supplier: Option<(PeerId, u8)>,
    /// How many registrants were sent to it.
    pub(super) takers: u8,
}

impl RelayPosition {
    const NONE: Self = Self {
        is_willing: false,
        supplier: None,
        takers: 0,
    };
}

/// One node that wants or holds the task.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
pub(super) struct Registrant {
    /// When it last registered or reported on a lease.
    pub(super) heard: Now,
    /// When it last reported its blocks.
    pub(super) reported_at: Now,
    pub(super) addr: Option<SocketAddr>,
    pub(super) wants: bool,
    /// When its latest download began.
    pub(super) began: Option<Now>,
    pub(super) can_read: bool,
    /// Whether it could read, but gets no lease until it registers again.
    pub(super) is_resting: bool,
    /// The blocks of the table's version that it held when it last registered.
    holds: BlockSet,
    /// The blocks that its neighbours held at that time.
    nearby: BlockSet,
    /// The parts that it wants.
    scope: WantedBytes,
    /// How often it was included in a peer list.
    pub(super) named: u32,
    /// Whether it has finished a read since it last registered.
    pub(super) has_read: bool,
    pub(super) relay: RelayPosition,
    pub(super) announces: bool,
    /// The number of its blocks that no neighbour has yet. A high count delays its next lease.
    pub(super) unspread: u32,
    /// Whether its last read failed and it has delivered no block since.
    pub(super) fails: bool,
    /// Whether it read so slowly that another host had to finish its lease.
    pub(super) is_slow: bool,
    /// The bytes per second that it may receive.
    pub(super) limit: u64,
    /// Whether it leaves the reading to hosts with a much higher limit.
    pub(super) is_outpaced: bool,
    /// Whether it has only background callers.
    pub(super) is_background: bool,
    /// The first and the latest of its consecutive stall reports.
    pub(super) stalled: Option<(Now, Now)>,
    /// Whether its last registration reported a stall, or came in the middle of its download.
    pub(super) asks_again: bool,
    /// When the pending liveness check was sent.
    pub(super) asked: Option<Now>,
    /// The version that it had when it last registered.
    pub(super) version: Option<VersionId>,
    /// The need of its callers, unless they know that the version is current.
    pub(super) need: Option<Need>,
    /// The registration that stated the need.
    pub(super) anchor: RegistrationTime,
    /// Whether the last `Welcome` left out the version.
    pub(super) is_withheld: bool,
}

impl Registrant {
    const fn new(now: Now, announces: bool) -> Self {
        Self {
            heard: now,
            reported_at: now,
            addr: None,
            wants: false,
            began: None,
            can_read: false,
            is_resting: false,
            holds: BlockSet::new(),
            nearby: BlockSet::new(),
            scope: WantedBytes::Whole,
            named: 0,
            has_read: false,
            relay: RelayPosition::NONE,
            announces,
            unspread: 0,
            fails: false,
            is_slow: false,
            limit: u64::MAX,
            is_outpaced: false,
            is_background: false,
            stalled: None,
            asks_again: false,
            asked: None,
            version: None,
            need: None,
            anchor: RegistrationTime {
                request: 0,
                at: now,
            },
            is_withheld: true,
        }
    }
}

impl Registrant {
    pub(super) const fn holds(&self) -> &BlockSet {
        &self.holds
    }

    /// The blocks that it or its neighbours hold.
    pub(super) fn around(&self) -> BlockSet {
        let mut around = self.holds.clone();
        around.unite(&self.nearby);
        around
    }

    pub(super) const fn note_wants(&mut self, now: Now, wants: bool) {
        if wants && !self.wants {
            self.began = Some(now);
        }
        if !wants {
            self.relay.supplier = None;
        }
        self.has_read = false;
        self.wants = wants;
    }

    /// Whether it wants the whole file.
    pub(super) const fn wants_all(&self) -> bool {
        matches!(self.scope, WantedBytes::Whole)
    }

    /// Whether no message has arrived since the pending liveness check. A lease report counts, because the check or its
    /// response may be lost or delayed.
    pub(super) fn is_silent(&self) -> bool {
        self.asked.is_some_and(|at| self.heard <= at)
    }

    /// Whether it recently reported a stall.
    pub(super) fn stalls(&self, now: Now, multiplier: TimeoutMultiplier) -> bool {
        self.stalled
            .is_some_and(|(_, last)| now.saturating_since(last) < multiplier.timeout(STALL_TTL))
    }

    /// The blocks that it does not want of a version.
    pub(super) fn outside(&self, meta: &Meta) -> BlockSet {
        self.scope.outside(&meta.layout)
    }

    fn bytes(&self) -> usize {
        let parts = size_of_val(self.scope.parts());
        self.holds.bytes() + self.nearby.bytes() + parts
    }

    /// Whether its connection is too slow for it to be a useful reader.
    pub(super) const fn is_weak(&self) -> bool {
        self.unspread == NEVER_SPREADS || self.is_slow
    }

    /// Whether it is eligible for a lease: it wants blocks, can read, and has no pending liveness check.
    pub(super) const fn may_read(&self) -> bool {
        self.wants && self.can_read && self.asked.is_none()
    }
}

/// The registrants of a table, indexed by id and listed for random sampling.
#[derive(Debug, Default)]
pub(super) struct Registrants {
    /// Boxed, because a B-tree allocates eleven slots at once and most tables have few registrants.
    by_peer: BTreeMap<PeerId, Box<Registrant>>,
    ids: Vec<PeerId>,
    announcers: usize,
    /// The memory used by the registrants' block sets, in bytes.
    bytes: usize,
}

impl Registrants {
    /// The memory used by the registrants' block sets, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records the blocks that a registrant and its neighbours hold, and the parts that it wants.
    pub(super) fn note(
        &mut self,
        peer: &PeerId,
        [holds, nearby]: [BlockSet; 2],
        scope: WantedBytes,
    ) {
        let Some(known) = self.by_peer.get_mut(peer) else {
            return;
        };
        let before = known.bytes();
        (known.holds, known.nearby, known.scope) = (holds, nearby, scope);
        self.bytes = self.bytes + known.bytes() - before;
    }

    /// Like [`Self::note`], for a registrant's own blocks alone.
    pub(super) fn note_holds(&mut self, peer: &PeerId, holds: BlockSet) {
        if let Some(known) = self.by_peer.get_mut(peer) {
            let before = known.bytes();
            known.holds = holds;
            self.bytes = self.bytes + known.bytes() - before;
        }
    }

    /// Clears all recorded blocks after a version change.
    pub(super) fn hold_nothing(&mut self) {
        for known in self.by_peer.values_mut() {
            (known.holds, known.nearby) = (BlockSet::new(), BlockSet::new());
            (known.unspread, known.is_slow, known.has_read) = (0, false, false);
            known.relay = RelayPosition {
                is_willing: known.relay.is_willing,
                ..RelayPosition::NONE
            };
        }
        self.bytes = self.values().map(Registrant::bytes).sum();
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn contains(&self, peer: &PeerId) -> bool {
        self.by_peer.contains_key(peer)
    }

    pub(super) fn get(&self, peer: &PeerId) -> Option<&Registrant> {
        self.by_peer.get(peer).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, peer: &PeerId) -> Option<&mut Registrant> {
        self.by_peer.get_mut(peer).map(Box::as_mut)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&PeerId, &Registrant)> {
        self.by_peer.iter().map(|(peer, known)| (peer, &**known))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Registrant> {
        self.by_peer.values().map(Box::as_ref)
    }

    /// Returns the record for `peer`, creating it if necessary.
    pub(super) fn enter(&mut self, now: Now, peer: PeerId) -> &mut Registrant {
        self.by_peer.entry(peer).or_insert_with(|| {
            let announces = self.announcers < MAX_ANNOUNCERS;
            self.announcers += usize::from(announces);
            self.ids.push(peer);
            Box::new(Registrant::new(now, announces))
        })
    }

    /// Removes `peer`. Returns whether it was registered.
    pub(super) fn remove(&mut self, peer: &PeerId) -> bool {
        let Some(gone) = self.by_peer.remove(peer) else {
            return false;
        };
        self.announcers -= usize::from(gone.announces);
        self.bytes -= gone.bytes();
        if let Some(at) = self.ids.iter().position(|one| one == peer) {
            self.ids.swap_remove(at);
        }
        true
    }

    /// Removes all registrants and returns their ids.
    pub(super) fn take(&mut self) -> Vec<PeerId> {
        std::mem::take(self).by_peer.into_keys().collect()
    }

    /// The registrants that want blocks.
    pub(super) fn wanting(&self) -> Vec<PeerId> {
        self.iter()
            .filter(|(_, known)| known.wants)
            .map(|(peer, _)| *peer)
            .collect()
    }

    /// Samples up to `count` distinct registrants uniformly. Returns all of them if there are at most `count`.
    pub(super) fn some(&self, rng: &mut Rng, count: usize) -> Vec<PeerId> {
        if self.ids.len() <= count {
            return self.by_peer.keys().copied().collect();
        }
        sample_of(&self.ids, rng, count)
    }

    pub(super) fn ids(&self) -> &[PeerId] {
        &self.ids
    }

    /// The blocks held by registrants that have no pending liveness check.
    pub(super) fn held_by_responsive(&self) -> BlockSet {
        let mut held = BlockSet::new();
        for known in self.values().filter(|known| known.asked.is_none()) {
            held.unite(&known.holds);
        }
        held
    }

    /// The blocks held by any registrant or its neighbours.
    pub(super) fn held(&self) -> BlockSet {
        let mut held = BlockSet::new();
        for known in self.values() {
            held.unite(&known.holds);
            held.unite(&known.nearby);
        }
        held
    }
}

/// Samples up to `count` distinct peers uniformly. Returns all of them if there are at most `count`.
pub(super) fn sample_of(ids: &[PeerId], rng: &mut Rng, count: usize) -> Vec<PeerId> {
    let mut drawn: Vec<PeerId> = if ids.len() <= count {
        ids.to_vec()
    } else {
        (0..count).filter_map(|_| rng.choose(ids)).collect()
    };
    drawn.sort_unstable();
    drawn.dedup();
    drawn
}
