//! The [priority](crate::load::priority) of a session's download, and of its neighbours'.

use dfnode_gossip::Now;

use super::concurrency::BlockCountsAtHandshake;
use super::{BACKGROUND_PATIENCE, SwarmSession};
use crate::context::Context;
use crate::load::priority::{NOBODY_WAITS, PriorityClass};

impl SwarmSession {
    pub(crate) const fn class(&self) -> PriorityClass {
        PriorityClass::at(self.hops)
    }

    /// The last block's arrival, or a later time while this node itself holds the download back.
    pub(crate) fn last_progress(&self, cx: &Context<'_>) -> Now {
        if cx.slots.downloads.yields(cx.now, self.class()) && self.neighbours().next().is_some() {
            cx.now.min(self.last_gain + BACKGROUND_PATIENCE)
        } else {
            self.last_gain.max(self.last_payment())
        }
    }

    /// Counts the hops to the nearest caller that waits, and tells the neighbours of a change.
    pub(crate) fn update_priority(&mut self, cx: &mut Context<'_>) {
        let hops = self.count_hops(cx);
        if hops == self.hops {
            return;
        }
        let old = PriorityClass::at(std::mem::replace(&mut self.hops, hops));
        self.resend_hello(cx);
        if old == self.class() {
            return;
        }
        let downloads = &mut cx.slots.downloads;
        let taken = downloads.pool(old).of(&self.task);
        downloads.reclassify(self.task, (old, self.class()), taken);
        downloads.note_active(cx.now, self.class());
        // The blocks that this node has missed by yielding say nothing about its link.
        for peer in self.peers.values_mut() {
            peer.start = peer.start.map(|_| BlockCountsAtHandshake {
                at: cx.now,
                theirs: peer.have.len(),
                ours: self.have.len(),
            });
        }
        self.request_offers(cx);
    }

    /// Tells the neighbours at once if the hops to a waiting caller have decreased. An increase is sent at the next
    /// tick, which bounds the rate of changes.
    pub(super) fn raise_priority(&mut self, cx: &mut Context<'_>) {
        if self.wants && self.hops > 0 && self.count_hops(cx) < self.hops {
            self.update_priority(cx);
        }
    }

    fn count_hops(&self, cx: &Context<'_>) -> u8 {
        if !cx.priorities.background.contains(&self.task) {
            return 0;
        }
        let peers = self.peers.values();
        let wanting = peers.filter(|peer| peer.wants && peer.is_partner());
        wanting.fold(NOBODY_WAITS, |least, peer| {
            least.min(peer.hops.saturating_add(1))
        })
    }
}
