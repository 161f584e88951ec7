//! Operations on other nodes: asks all members, and answers them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::principal::Principal;
use dfnode_gossip::{Member, PeerId};
use dfnode_transport::Transport;
use dfnode_transport::requests::{self, RequestError};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::handler_context::HandlerContext;
use super::operation::{Call, OpError, OpErrorKind, Operation};
use crate::checkup::DownMember;
use crate::driver::Command;

/// The limit on members that one operation asks at once.
const MAX_ASKED: usize = 64;
/// How long asking all members may take. Those that have not replied by then count as silent.
const ASK_ALL_TIMEOUT: Duration = Duration::from_mins(1);
/// The limit on the characters that are kept of a member's error message.
const MAX_MESSAGE_CHARS: usize = 200;

/// What one member said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostReply<T> {
    /// The member.
    pub peer: PeerId,
    /// The first address that it advertises.
    pub addr: Option<SocketAddr>,
    /// Its reply. The kind of an error tells a silent member from one that is too old.
    pub reply: Result<T, OpError>,
}

impl<T> HostReply<T> {
    fn of(member: &Member, reply: Result<T, OpError>) -> Self {
        let (peer, addr) = (member.peer, member.addrs.first().copied());
        Self { peer, addr, reply }
    }
}

/// What all members said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Survey<T> {
    /// The live members, this node first.
    pub hosts: Vec<HostReply<T>>,
    /// The members that were not asked, because they are down.
    pub down: Vec<DownMember>,
}

/// Like [`ask_all`], and also names the members that are down.
pub(crate) async fn survey<O: Operation>(
    node: Arc<HandlerContext>,
    request: O,
) -> Result<Survey<O::Reply>, OpError> {
    let hosts = ask_all(&node, request).await?;
    let mut down = node.ask_driver(Command::ClusterView).await?.down;
    down.retain(|down| hosts.iter().all(|host| host.peer != down.peer));
    Ok(Survey { hosts, down })
}

/// Runs an operation on every live member, with this node as the principal. This node's own reply is the first.
pub(crate) async fn ask_all<O: Operation>(
    node: &Arc<HandlerContext>,
    request: O,
) -> Result<Vec<HostReply<O::Reply>>, OpError> {
    let view = node.ask_driver(Command::ClusterView).await?;
    let (call, deadline) = (Call::of(&request)?, Instant::now() + ASK_ALL_TIMEOUT);
    let mut asks = Vec::new();
    for member in view.members {
        asks.push(ask::<O>(&view.transport, member, &call, deadline).boxed());
    }
    let others = stream::iter(asks).buffer_unordered(MAX_ASKED);
    let others = others.collect::<Vec<_>>().boxed();
    let own = node.table.call(Principal::Peer(view.me.peer), request);
    let (own, mut hosts) = tokio::join!(own, others);
    hosts.sort_by_key(|host| (host.addr, host.peer));
    hosts.insert(0, HostReply::of(&view.me, own));
    Ok(hosts)
}

pub(super) async fn ask<O: Operation>(
    transport: &Transport,
    member: Member,
    call: &Call,
    deadline: Instant,
) -> HostReply<O::Reply> {
    let malformed = |_| OpError::failed(RequestError::Malformed.to_string());
    let reply = ask_json(transport, &member, call, deadline).await;
    HostReply::of(
        &member,
        reply.and_then(|it| serde_json::from_value(it).map_err(malformed)),
    )
}

/// The part of [`ask`] that is compiled once for all operations.
fn ask_json<'a>(
    transport: &'a Transport,
    member: &'a Member,
    call: &'a Call,
    deadline: Instant,
) -> BoxFuture<'a, Result<Value, OpError>> {
    Box::pin(async move {
        let asking = Box::pin(requests::ask(transport, member.peer, &member.addrs, call));
        let reply = timeout_at(deadline, asking).await;
        match reply.unwrap_or(Err(RequestError::Silent)) {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(printable(error)),
            Err(RequestError::TooOld) => Err(OpError::too_old(&call.name)),
            Err(error @ RequestError::Silent) => {
                Err(OpError::new(OpErrorKind::Silent, error.to_string()))
            }
            Err(error) => Err(OpError::failed(error.to_string())),
        }
    })
}

/// Makes a member's message fit for a terminal.
fn printable(mut error: OpError) -> OpError {
    let text = error.message.chars().filter(|char| !char.is_control());
    error.message = text.take(MAX_MESSAGE_CHARS).collect();
    error
}

/// Answers the requests of members until the transport stops.
pub(crate) async fn serve_peers(node: Arc<HandlerContext>, transport: Transport) {
    let perform = move |peer, call: Call| {
        let node = Arc::clone(&node);
        async move { node.table.perform(Principal::Peer(peer), call).await }
    };
    requests::serve(transport, perform).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_members_message_is_short_plain_text() {
        let error = printable(OpError::failed(format!("a\x1b[2J\nb{}", "é".repeat(999))));
        assert_eq!(error.message, format!("a[2Jb{}", "é".repeat(195)));
    }
}
