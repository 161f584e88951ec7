//! What the crates above need to know of the members, and to reach them.

use bytes::Bytes;
use dfnode_gossip::{Member, PeerId};
use dfnode_transport::requests;

use super::Hooks;
use crate::Handle;
use crate::driver::Command;
use crate::ops::{Call, OpError, Operation};

/// The node's way to the other members.
#[derive(Debug, Clone, Copy)]
pub struct Mesh<'a>(pub(super) &'a Handle);

impl Mesh<'_> {
    /// Replaces what this node says about itself.
    pub async fn set_card(self, card: Bytes) {
        Hooks(self.0).send(Command::SetCard(card)).await;
    }

    /// The live members with their cards, this node first.
    pub async fn members(self) -> Vec<(Member, Option<Bytes>)> {
        let members = self.0.ops.ask_driver(Command::Members);
        members.await.unwrap_or_default()
    }

    /// Those of these former members that have said goodbye.
    pub async fn goodbyes(self, peers: Vec<PeerId>) -> Vec<PeerId> {
        let left = self
            .0
            .ops
            .ask_driver(|reply| Command::Goodbyes(peers, reply));
        left.await.unwrap_or_default()
    }

    /// Waits until [`Self::members`] may have changed since the last wait. Only one task may wait.
    pub async fn members_changed(self) {
        self.0.ops.news.members.notified().await;
    }

    /// Gives the log the members' names. `name_of` must not block. Only the first call has an effect.
    pub fn name_hosts(self, name_of: impl Fn(&PeerId) -> Option<String> + Send + Sync + 'static) {
        let _ = self.0.ops.news.names.hosts.set(Box::new(name_of));
    }

    /// Sends a few bytes to a member, in a packet that may be lost.
    pub async fn send_hint(self, to: PeerId, hint: Bytes) {
        Hooks(self.0).send(Command::SendHint(to, hint)).await;
    }

    /// Receives a hint. Any member can forge its sender.
    pub async fn next_hint(self) -> Option<(PeerId, Bytes)> {
        self.0.ops.news.waiting_hints.lock().await.recv().await
    }

    /// Connects to another member. Returns `None` if that fails. The caller limits the time.
    #[dfnode_base::compiled_once]
    pub async fn connect(&self, member: &Member) -> Option<Connected> {
        let transport = self.0.ops.ask_driver(Command::Transport).await.ok()?;
        let opening = Box::pin(requests::open(&transport, member.peer, &member.addrs));
        opening.await.ok().map(Connected)
    }
}

/// A connection to a member that runs, for one operation.
#[derive(Debug)]
pub struct Connected(requests::RequestConnection);

impl Connected {
    /// Runs the operation. Returns `None` if that fails. The caller limits the time.
    pub async fn ask<O: Operation>(self, request: O) -> Option<O::Reply> {
        let reply: Result<_, OpError> = self.0.ask(&Call::of(&request).ok()?).await.ok()?;
        reply.ok()
    }
}
