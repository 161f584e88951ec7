//! Lets a download choose its first sources from gossip's events, without waiting for its coordinator.
//!
//! It greets those that are [familiar](Context::is_familiar) at once. It dials strangers only when the coordinator's answer is
//! overdue, because a crowd would otherwise dial the same few hosts.
//!
//! An event only says whom to greet. The metadata comes from that peer's `Hello`, and is taken only for the version that the
//! callers name by its digest at their own authority, or that the source has just named to them. Any other version needs
//! the coordinator's evidence, and no source is read without its lease.

use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::Task;
use super::plain_data::UnregisteredDownload;
use crate::context::Context;
use crate::file::ids::VersionId;
use crate::file::meta::Meta;
use crate::peers::failure_detector::ANSWER_TIME;

/// Maximum number of peers that one download greets because of events.
const MAX_HINTED: usize = 8;
/// It dials at most this many strangers among them at a time.
const MAX_STRANGERS: usize = 3;
/// After `NotYet`, the next request follows within this time.
const ANSWERED_WAIT: Duration = Duration::from_millis(200);

impl Task {
    /// The version that the callers need no coordinator for.
    fn expected_version(&self) -> Option<VersionId> {
        self.wish.and_then(|wish| wish.named.or(wish.seen))
    }

    /// Starts to follow events, until a coordinator welcomes this node.
    pub(super) fn await_welcome(&mut self, cx: &mut Context<'_>) {
        self.unwelcomed.get_or_insert_with(|| UnregisteredDownload {
            since: cx.now,
            greeted: Vec::new(),
        });
        self.follow_hints(cx);
    }

    /// Notes an answer of the coordinator. One that is about to name peers is worth a longer wait.
    pub(super) fn postpone_strangers(&mut self, now: Now) {
        if let Some(state) = &mut self.unwelcomed {
            state.since = now + ANSWERED_WAIT;
        }
    }

    /// Greets the peers that have told of the task.
    pub(super) fn follow_hints(&mut self, cx: &mut Context<'_>) {
        let version = self.expected_version().or_else(|| self.version());
        let Some(state) = self
            .unwelcomed
            .as_mut()
            .filter(|_| !self.session.is_complete())
        else {
            return;
        };
        let is_overdue = cx.now >= state.since + cx.multiplier().timeout(ANSWER_TIME);
        let lacking = MAX_STRANGERS.saturating_sub(self.session.neighbour_count());
        let mut strangers = if is_overdue { lacking } else { 0 };
        for peer in cx.holders.sources(&self.id, version, cx.view) {
            if state.greeted.len() >= MAX_HINTED || state.greeted.contains(&peer) {
                continue;
            }
            if !cx.is_familiar(&peer) {
                let Some(rest) = strangers.checked_sub(1) else {
                    continue;
                };
                strangers = rest;
            }
            state.greeted.push(peer);
            self.session.add_neighbours(cx, &[cx.view.peer_ref(peer)]);
        }
    }

    /// Takes the metadata in the `Hello` of a peer that an event has named, if it is of the expected version.
    pub(crate) fn consider_hello(&mut self, cx: &mut Context<'_>, from: &PeerId, meta: &Meta) {
        let is_hinted = |state: &UnregisteredDownload| state.greeted.contains(from);
        if self.version().is_none()
            && self.unwelcomed.as_ref().is_some_and(is_hinted)
            && self.expected_version() == Some(meta.version)
            && !meta.single
            && !cx.holders.contradicts(&self.id, meta)
        {
            self.consider(cx, meta.clone());
        }
    }
}
