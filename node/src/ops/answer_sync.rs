//! Spreads the sources' [answers](crate::answers) to callers without credentials through the cluster.
//!
//! Each node sends its changes to a few members, which send on what is new to them. It remembers how far each of those
//! has got, so a member that was down or cut off catches up.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_api::principal::Principal;
use dfnode_gossip::{Member, PeerId};
use dfnode_transport::Transport;
use futures::FutureExt as _;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::ask;
use super::handler_context::HandlerContext;
use super::operation::{Call, OpError, OpErrorKind};
use crate::answers::{Answers, SentAnswer};
use crate::driver::Command;

/// How many members a node tells.
const FANOUT: usize = 6;
/// So many of them follow it in the order of ids, so that no member is left out. A hash chooses the others.
const SUCCESSORS: usize = 2;
/// The limit on the answers in one request.
const MAX_BATCH: usize = 192;
/// How long a member has to reply.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The changes within this time after a request share the next one.
const BATCH_PAUSE: Duration = Duration::from_millis(20);
/// How often a node that has answers looks for members that lack them.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// How often a member of an older release is tried.
const UPGRADE_PERIOD: Duration = Duration::from_mins(1);

/// Tells a member some answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeepAnswers(Vec<SentAnswer>);

pub(super) async fn keep_here(
    node: Arc<HandlerContext>,
    _: Principal,
    KeepAnswers(mut answers): KeepAnswers,
) -> Result<(), OpError> {
    answers.truncate(MAX_BATCH);
    for answer in answers {
        if let Some(file) = node.answers.hear(&answer) {
            let _ = node.commands.send(Command::Publish(file)).await;
        }
    }
    Ok(())
}

/// How far a member has got.
#[derive(Debug, Clone, Copy, Default)]
struct SyncPosition {
    position: u64,
    retry_at: Option<Instant>,
}

/// Sends the changes until the node stops.
pub(crate) async fn spread_answers(node: Weak<HandlerContext>) {
    let Some(answers) = node.upgrade().map(|it| Arc::clone(&it.answers)) else {
        return;
    };
    let (mut changes, mut told) = (
        answers.changes.subscribe(),
        BTreeMap::<PeerId, SyncPosition>::new(),
    );
    while answers.shared_end() == 0 {
        let _ = changes.changed().await;
    }
    while let Some(ops) = node.upgrade() {
        let end = answers.shared_end();
        let Ok(view) = ops.ask_driver(Command::ClusterView).await else {
            return;
        };
        drop(ops);
        let (members, mut sends) = (recipients(view.me.peer, view.members), Vec::new());
        for member in &members {
            let progress = told.get(&member.peer).copied().unwrap_or_default();
            sends.push(tell(&answers, &view.transport, member, progress).boxed());
        }
        let reached = join_all(sends).await;
        told = members.iter().map(|it| it.peer).zip(reached).collect();
        sleep(BATCH_PAUSE).await;
        let news = async {
            while answers.shared_end() == end {
                let _ = changes.changed().await;
            }
        };
        if told
            .values()
            .all(|it| it.position >= end || it.retry_at.is_some())
        {
            let _ = timeout(CHECK_PERIOD, news).await;
        }
    }
}

fn recipients(me: PeerId, mut members: Vec<Member>) -> Vec<Member> {
    members.sort_unstable_by_key(|it| (it.peer < me, it.peer));
    if let Some(others) = members.get_mut(SUCCESSORS..) {
        others.sort_by_cached_key(|it| {
            *blake3::keyed_hash(me.as_bytes(), it.peer.as_bytes()).as_bytes()
        });
    }
    members.truncate(FANOUT);
    members
}

/// Sends a member the next answers that it lacks.
async fn tell(
    answers: &Answers,
    transport: &Transport,
    member: &Member,
    progress: SyncPosition,
) -> SyncPosition {
    let end = answers.shared_end();
    if progress.position >= end || progress.retry_at.is_some_and(|at| Instant::now() < at) {
        return progress;
    }
    let batch = answers.to_send(progress.position, MAX_BATCH);
    let position = batch.last().map_or(end, |it| it.position);
    let sending = async {
        let (call, deadline) = (Call::of(&KeepAnswers(batch))?, Instant::now() + TIMEOUT);
        ask::<KeepAnswers>(transport, member.clone(), &call, deadline)
            .await
            .reply
    };
    let pause = match sending.await {
        Ok(()) => {
            return SyncPosition {
                position,
                retry_at: None,
            };
        }
        Err(error) if error.kind == OpErrorKind::TooOld => UPGRADE_PERIOD,
        Err(_) => CHECK_PERIOD,
    };
    let retry_at = Some(Instant::now() + pause);
    SyncPosition {
        retry_at,
        ..progress
    }
}
