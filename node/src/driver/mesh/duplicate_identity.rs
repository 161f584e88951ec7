//! Finds out whether a record of this node that it did not issue belongs to a twin or to an earlier start.
//!
//! A twin is another running node with the same key. It answers at the record's addresses, or keeps overtaking this
//! node's generation. An earlier start does neither, whatever has become of the addresses and the data folder.

use std::net::SocketAddr;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId, Rival};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::info;

use super::{Context, Mesh, Report};

/// A node's seniority is the time since it joined, up to this limit. It waits that long before it dials a rival. The twin
/// that joins later thus notices first, and the other keeps its identity.
const MAX_SENIORITY: Duration = Duration::from_secs(3);
/// The delay before the push/pull that checks for a suspected twin. It also limits the rate of these push/pulls.
const SYNC_DELAY: Duration = Duration::from_millis(500);
/// If records with the same addresses overtake this node's generation this many times, they come from a twin. A record
/// from an earlier start does so only once. A node that had full seniority at the first time holds out twice as long.
const MAX_OVERTAKINGS: usize = 4;
/// The limit on remembered overtakings.
const MAX_REMEMBERED: usize = 64;

impl Mesh {
    /// Starts the background tasks that look for twins.
    pub(super) fn watch_for_twins(&self) {
        let (context, to_dial) = (&self.context, self.rivals.to_dial.subscribe());
        let doubt = context.transport.twins().doubt.subscribe();
        context.spawn(dial_rivals(context.clone(), to_dial));
        context.spawn(report_doubts(context.clone(), doubt));
    }

    /// Examines the rival record that gossip has seen, if any.
    pub(super) fn check_rival(&mut self, now: Now) {
        if self.rivals.joined.is_none() && !self.is_alone() {
            self.rivals.joined = Some(now);
        }
        let Some(Rival {
            member, is_ahead, ..
        }) = self.gossip.take_rival()
        else {
            return;
        };
        let joined = self.rivals.joined.unwrap_or(now);
        let seniority = now.saturating_since(joined).min(MAX_SENIORITY);
        if member.addrs != self.gossip.me().addrs {
            self.rivals
                .to_dial
                .send_replace((member.addrs.clone(), seniority));
        }
        if !is_ahead {
            return;
        }
        // Twins in containers or behind NAT may not reach each other.
        let overtakings = &mut self.rivals.overtakings;
        overtakings.push_front((member.addrs.clone(), seniority));
        overtakings.truncate(MAX_REMEMBERED);
        let same = || overtakings.iter().filter(|it| it.0 == member.addrs);
        let is_senior = same().all(|it| it.1 == MAX_SENIORITY);
        if same().count() == MAX_OVERTAKINGS * if is_senior { 2 } else { 1 } {
            info!(addrs = ?member.addrs, "another node keeps announcing itself with the same identity");
            self.context.transport.twins().found.cancel();
        }
    }

    /// Fetches this node's record from `peer` or any member, to see a twin's record and overtake it.
    pub(super) fn handle_doubt(&mut self, peer: Option<PeerId>) {
        let named = peer.and_then(|peer| self.gossip.member(&peer));
        if let Some(member) = named.or_else(|| self.gossip.members().next()).cloned() {
            self.sync_with(&member);
        }
    }
}

async fn dial_rivals(context: Context, mut to_dial: watch::Receiver<(Vec<SocketAddr>, Duration)>) {
    while to_dial.changed().await.is_ok() {
        let (addrs, delay) = to_dial.borrow_and_update().clone();
        sleep(delay).await;
        // This dial never results in a link. It only lets the transport notice if a twin answers.
        let _ = context.transport.connect(&addrs, Some(context.me)).await;
    }
}

async fn report_doubts(context: Context, mut doubt: watch::Receiver<Option<PeerId>>) {
    while doubt.changed().await.is_ok() {
        sleep(SYNC_DELAY).await;
        let peer = *doubt.borrow_and_update();
        context.report(Report::Doubt { peer }).await;
    }
}
