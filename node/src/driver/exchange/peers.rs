//! Per-peer traffic counters and isolation.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlameReason, LocalTracker};
use tracing::{info, warn};

use super::Exchange;

/// Maximum number of peers with traffic counters.
const MAX_COUNTED: usize = 16 * 1024;
/// Maximum number of isolation records. The one that ends first is evicted.
const MAX_ISOLATED: usize = 1024;
/// How long a peer stays isolated the first time; doubled each further time.
const FIRST_ISOLATION: Duration = Duration::from_mins(10);
/// The longest isolation.
const MAX_ISOLATION: Duration = Duration::from_hours(24);

/// Traffic counters and isolation records by peer.
#[derive(Default)]
pub(in crate::driver) struct Peers {
    counts: BTreeMap<PeerId, PeerTraffic>,
    isolated: BTreeMap<PeerId, IsolatedPeer>,
}

/// Payload that passed between this node and one peer.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::driver) struct PeerTraffic {
    pub(in crate::driver) up: u64,
    pub(in crate::driver) down: u64,
}

/// A peer that this node refuses.
#[derive(Debug, Clone, Copy)]
pub(in crate::driver) struct IsolatedPeer {
    pub(in crate::driver) reason: BlameReason,
    pub(in crate::driver) until: Now,
    times: u32,
    is_over: bool,
}

impl Peers {
    /// Counts payload sent to a peer.
    pub(in crate::driver) fn sent(&mut self, peer: PeerId, bytes: u64) {
        self.count(peer, |counts| counts.up += bytes);
    }

    /// Counts verified payload received from a peer.
    pub(in crate::driver) fn received(&mut self, peer: PeerId, bytes: u64) {
        self.count(peer, |counts| counts.down += bytes);
    }

    fn count(&mut self, peer: PeerId, add: impl FnOnce(&mut PeerTraffic)) {
        if self.counts.len() < MAX_COUNTED || self.counts.contains_key(&peer) {
            add(self.counts.entry(peer).or_default());
        }
    }

    /// The traffic exchanged with a peer.
    pub(in crate::driver) fn counts(&self, peer: &PeerId) -> PeerTraffic {
        self.counts.get(peer).copied().unwrap_or_default()
    }

    /// Isolates a peer. Returns the duration, and the peer whose record was evicted, if any.
    fn isolate(
        &mut self,
        now: Now,
        peer: PeerId,
        reason: BlameReason,
    ) -> (Duration, Option<PeerId>) {
        let times = self
            .isolated
            .get(&peer)
            .map_or(0, |isolated| isolated.times);
        let span = FIRST_ISOLATION
            .saturating_mul(1 << times.min(10))
            .min(MAX_ISOLATION);
        let isolated = IsolatedPeer {
            reason,
            until: now + span,
            times: times.saturating_add(1),
            is_over: false,
        };
        self.isolated.insert(peer, isolated);
        if self.isolated.len() <= MAX_ISOLATED {
            return (span, None);
        }
        let others = self.isolated.iter().filter(|(other, _)| **other != peer);
        let soonest = others
            .min_by_key(|(_, isolated)| isolated.until)
            .map(|(other, _)| *other);
        if let Some(soonest) = soonest {
            self.isolated.remove(&soonest);
        }
        (span, soonest)
    }

    /// Every peer whose isolation is remembered.
    pub(in crate::driver) fn isolated(&self) -> impl Iterator<Item = (&PeerId, &IsolatedPeer)> {
        self.isolated.iter()
    }

    /// Whether and why a peer is isolated now.
    pub(in crate::driver) fn isolation(&self, now: Now, peer: &PeerId) -> Option<BlameReason> {
        self.isolated
            .get(peer)
            .filter(|isolated| now < isolated.until)
            .map(|isolated| isolated.reason)
    }
}

impl Exchange {
    /// Lifts expired isolations.
    pub(in crate::driver) fn end_isolations(&mut self, now: Now, tracker: &mut LocalTracker) {
        let over: Vec<PeerId> = self
            .peers
            .isolated
            .iter_mut()
            .filter(|(_, isolated)| !isolated.is_over && isolated.until <= now)
            .map(|(peer, isolated)| {
                isolated.is_over = true;
                *peer
            })
            .collect();
        for peer in over {
            info!(host = %self.context.host(&peer), "a host's isolation is over");
            tracker.set_isolated(now, peer, None);
        }
    }

    /// Isolates a peer and refuses its connections until the isolation expires.
    pub(in crate::driver) fn isolate(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        peer: PeerId,
        reason: BlameReason,
    ) {
        let (span, forgotten) = self.peers.isolate(now, peer, reason);
        warn!(host = %self.context.host(&peer), reason = reason.as_str(), minutes = span.as_secs() / 60, "a host is isolated because it misbehaved; exchanging no data with it for a while");
        if let Some(forgotten) = forgotten {
            tracker.set_isolated(now, forgotten, None);
        }
        self.context.transport.refuse(peer, now + span);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u32) -> PeerId {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        PeerId::from_bytes(bytes)
    }

    #[test]
    fn isolations_double_expire_and_are_bounded() {
        let mut peers = Peers::default();
        let (now, reason) = (Now::from_micros(0), BlameReason::AlteredBytes);
        assert_eq!(peers.isolate(now, peer(0), reason), (FIRST_ISOLATION, None));
        assert!(peers.isolation(now, &peer(0)).is_some());
        assert!(peers.isolation(now + FIRST_ISOLATION, &peer(0)).is_none());
        assert_eq!(
            peers.isolate(now, peer(0), reason),
            (FIRST_ISOLATION * 2, None)
        );
        for number in 1..2000 {
            let later = now + Duration::from_secs(number.into());
            let (_, forgotten) = peers.isolate(later, peer(number), reason);
            assert_eq!(forgotten.is_some(), number as usize >= MAX_ISOLATED);
            assert!(peers.isolation(later, &peer(number)).is_some());
        }
        assert_eq!(peers.isolated().count(), MAX_ISOLATED);
    }
}
