//! The operations that remove tasks.

use std::sync::Arc;

use dfnode_api::get::{RemoveError, RemoveOutcome, RemoveRequest, TaskName};
use dfnode_api::principal::Principal;
use serde::{Deserialize, Serialize};

use super::handler_context::HandlerContext;
use super::operation::OpError;
use crate::driver::Command;
use crate::packs::{self, IfFull};

/// Removes a task from this node, if the principal may see it.
#[derive(Serialize, Deserialize)]
pub(crate) struct RemoveTask(pub(crate) TaskName);

pub(super) async fn remove(
    node: Arc<HandlerContext>,
    who: Principal,
    RemoveTask(what): RemoveTask,
) -> Result<Result<RemoveOutcome, RemoveError>, OpError> {
    remove_task(&node, who, what, false).await
}

/// Removes a task from this node, even another user's, and announces that by gossip, which every release obeys.
#[derive(Serialize, Deserialize)]
pub(crate) struct AnnounceRemoval(pub(crate) TaskName);

pub(super) async fn announce(
    node: Arc<HandlerContext>,
    _: Principal,
    AnnounceRemoval(what): AnnounceRemoval,
) -> Result<Result<RemoveOutcome, RemoveError>, OpError> {
    check_is_open(&node)?;
    remove_task(&node, Principal::Program, what, true).await
}

/// Refuses a removal from the cluster that no operator has signed, unless every member may remove.
pub(super) fn check_is_open(node: &HandlerContext) -> Result<(), OpError> {
    if node.policy.removals_need_role() {
        let what = "this cluster has admin keys, so a removal needs an operator's key; give it with --access-key";
        return Err(OpError::forbidden(what));
    }
    Ok(())
}

pub(super) async fn remove_task(
    node: &HandlerContext,
    who: Principal,
    mut what: TaskName,
    cluster: bool,
) -> Result<Result<RemoveOutcome, RemoveError>, OpError> {
    node.normalize(&mut what).await;
    node.host_local.localise_name(&mut what).await;
    let task = match &what {
        TaskName::Id(task) => *task,
        TaskName::Url { .. } => {
            let name = what.clone();
            node.ask_driver(|reply| Command::Name(name, reply)).await?
        }
    };
    if let Some(obstacle) = packs::single_out_task(node, who, task, IfFull::KeepPack).await? {
        return Ok(Err(obstacle.into()));
    }
    let request = RemoveRequest { what, cluster };
    node.ask_driver(|reply| Command::Remove(who, request, reply))
        .await
}
