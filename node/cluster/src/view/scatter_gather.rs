//! Passes a question down the [tree](dfnode_view::query_tree) of members, and merges their replies.

use std::sync::Arc;

use dfnode_base::ambient::{Clock, unix_millis};
use dfnode_gossip::PeerId;
use dfnode_node::internal_api::Connected;
use dfnode_node::ops::{OpError, Principal};
use dfnode_record::{PublicKey, Role, SecretKey, Signer as _};
use dfnode_view::hosts::HostState;
use dfnode_view::query_tree::{ScatterGather, Scope};
use dfnode_view::{Question, Summary, Text};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep_until, timeout};

use super::downloads::Visibility;
use super::{View, local_answer, members};
use crate::members::roster::Host;

/// The limit on the ids and aliases that a question carries in place of private names.
pub(super) const MAX_KNOWN: usize = 1000;
/// How far the time of a [`RoleProof`] may be from a host's clock.
const PASS_MS: u64 = 120_000;

/// Asks a member for the summary of its scope.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SummaryRequest {
    pub(super) question: Question,
    pub(super) scope: Scope,
    /// The only hosts that are asked.
    pub(super) only: Option<Vec<PeerId>>,
    /// The ids and aliases of private things that the asker knows by name.
    pub(super) known: Vec<Text>,
    pub(super) pass: Option<RoleProof>,
}

/// Shows that a key with a role has just asked. Without it no private name leaves a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RoleProof {
    key: PublicKey,
    unix_ms: u64,
    signature: String,
}

impl RoleProof {
    pub(super) fn new(key: &SecretKey, unix_ms: u64) -> Self {
        Self {
            key: key.public(),
            unix_ms,
            signature: hex::encode(key.sign(&Self::bytes(unix_ms))),
        }
    }

    fn bytes(unix_ms: u64) -> Vec<u8> {
        [&b"dfnode 1 view pass"[..], &unix_ms.to_le_bytes()].concat()
    }

    fn is_genuine(&self, unix_ms: u64) -> bool {
        let mut signature = [0; 64];
        unix_ms.abs_diff(self.unix_ms) <= PASS_MS
            && hex::decode_to_slice(&self.signature, &mut signature).is_ok()
            && self.key.has_signed(&Self::bytes(self.unix_ms), &signature)
    }
}

pub(crate) async fn summarize(
    view: Arc<View>,
    _: Principal,
    request: SummaryRequest,
) -> Result<Summary, OpError> {
    let now = unix_millis();
    let has_role = |pass: &RoleProof| {
        let role = view.record.lock().role_of(now, &pass.key);
        role.is_some_and(|it| it.includes(Role::Viewer))
    };
    let is_passed = request
        .pass
        .as_ref()
        .is_some_and(|it| has_role(it) && it.is_genuine(now));
    let sight = Visibility {
        who: if is_passed {
            Principal::Program
        } else {
            Principal::Viewer
        },
        known: request.known.iter().take(MAX_KNOWN).cloned().collect(),
    };
    let question = &request.question;
    let own = timeout(
        request.scope.time(),
        Box::pin(local_answer::summary(&view, question, sight)),
    );
    let (own, replies) = tokio::join!(own, Box::pin(ask_members(&view, &request)));
    let mut summary = own.unwrap_or_else(|_| local_answer::late(&view, question));
    for reply in replies {
        summary.merge(reply, question);
    }
    Ok(summary.fitted(question))
}

enum Event {
    Connected(Option<Connected>),
    Replied(Option<Box<Summary>>),
}

/// Returns the replies of the members in the request's scope, and a summary that names the silent ones.
pub(super) async fn ask_members(view: &View, request: &SummaryRequest) -> Vec<Summary> {
    let (roster, mesh) = (view.members.roster(), view.cx.node.hooks().mesh());
    let members = roster.range(request.scope.range());
    let members = members.filter(|host| members::state(host) == HostState::Alive);
    let is_wanted = |peer: &PeerId| request.only.as_ref().is_none_or(|only| only.contains(peer));
    let members = members.map(|host| host.member.peer).filter(is_wanted);
    let mut tree = ScatterGather::new(Clock::now(), view.cx.node.peer(), &request.scope, members);
    let (mut pending, mut replies) = (FuturesUnordered::new(), Vec::new());
    while let Some(due) = tree.poll_timeout(Clock::now()) {
        while let Some(host) = tree.poll_dial().and_then(|peer| roster.get(&peer)) {
            let (peer, connecting) = (host.member.peer, mesh.connect(&host.member));
            pending.push(
                connecting
                    .map(move |it| (peer, Event::Connected(it)))
                    .boxed(),
            );
        }
        let (peer, event) = tokio::select! {
            biased;
            Some(next) = pending.next() => next,
            () = sleep_until(Clock::instant(due)) => {
                tree.handle_timeout(Clock::now());
                continue;
            }
        };
        match event {
            Event::Connected(Some(connected)) => {
                if let Some(scope) = tree.handle_connected(Clock::now(), peer) {
                    let asking = connected.ask(SummaryRequest {
                        scope,
                        ..request.clone()
                    });
                    pending.push(
                        asking
                            .map(move |it| (peer, Event::Replied(it.map(Box::new))))
                            .boxed(),
                    );
                }
            }
            Event::Replied(Some(reply)) => {
                tree.handle_reply(peer);
                replies.push(*reply);
            }
            Event::Connected(None) | Event::Replied(None) => {
                tree.handle_failure(Clock::now(), peer);
            }
        }
    }
    let latest = view.members.roster();
    let silent = tree
        .silent()
        .filter(|peer| !latest.get(peer).is_some_and(Host::has_left))
        .filter_map(|peer| roster.get(&peer));
    replies.push(Summary {
        silent: silent.map(|host| host.name().into()).collect(),
        ..Summary::default()
    });
    replies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_good_only_for_its_time() {
        let mut pass = RoleProof::new(&SecretKey::from_bytes([1; 32]), PASS_MS);
        assert!(pass.is_genuine(0) && !pass.is_genuine(2 * PASS_MS + 1));
        pass.unix_ms += 1;
        assert!(!pass.is_genuine(PASS_MS));
    }
}
