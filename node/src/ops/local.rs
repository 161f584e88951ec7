//! The operations that look at this node or stop it.

use std::sync::Arc;

use dfnode_api::get::{PeerView, Status, TaskView};
use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use dfnode_transport::identity;
use serde::{Deserialize, Serialize};

use super::handler_context::HandlerContext;
use super::operation::OpError;
use crate::checkup::Checkup;
use crate::driver::Command;
use crate::{Warning, WarningKind};

#[derive(Serialize, Deserialize)]
pub(crate) struct ShowStatus;

pub(super) async fn status(
    node: Arc<HandlerContext>,
    _: Principal,
    _: ShowStatus,
) -> Result<Status, OpError> {
    node.ask_driver(Command::Status).await
}

/// Asks how many of the status's bytes from sources a parent cluster has supplied.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShowParentBytes;

pub(super) async fn parent_bytes(
    node: Arc<HandlerContext>,
    _: Principal,
    _: ShowParentBytes,
) -> Result<u64, OpError> {
    Ok(node.news.from_parent.get())
}

/// Asks how many files the node has something of. A pack or a shared folder's part is one task, and many files.
#[derive(Debug, Serialize, Deserialize)]
pub struct CountFiles;

pub(super) async fn count_files(
    node: Arc<HandlerContext>,
    _: Principal,
    _: CountFiles,
) -> Result<u64, OpError> {
    let store = node.store.upgrade().ok_or_else(OpError::stopping)?;
    let counted = spawn_blocking(move || store.count_files_with_packs()).await;
    let files = match counted.map_err(|_| OpError::stopping())? {
        Some(files) => files,
        None => node.ask_driver(Command::Status).await?.tasks.into(),
    };
    let news = Arc::clone(&node.news);
    let correct = move || news.file_counts.get().map_or(files, |it| it.correct(files));
    spawn_blocking(correct)
        .await
        .map_err(|_| OpError::stopping())
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListWarnings;

pub(super) async fn warnings(
    node: Arc<HandlerContext>,
    who: Principal,
    _: ListWarnings,
) -> Result<Vec<Warning>, OpError> {
    let mut warnings = node.ask_driver(Command::Warnings).await.unwrap_or_default();
    warnings.extend(node.has_twin.is_cancelled().then(|| Warning {
        kind: WarningKind::Other,
        problem: "another host has this node's identity, so they share no files".to_owned(),
        remedy: format!(
            "delete {} in the data folder and restart the node",
            identity::KEY_FILE
        ),
    }));
    warnings.extend(node.parents.iter().flat_map(|parents| parents.warnings()));
    let further = node.further_warnings.get();
    warnings.extend(further.into_iter().flat_map(|more| more(who)));
    Ok(warnings)
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ListPeers;

pub(super) async fn peers(
    node: Arc<HandlerContext>,
    _: Principal,
    _: ListPeers,
) -> Result<Vec<PeerView>, OpError> {
    node.ask_driver(Command::Peers).await
}

/// Lists the tasks that the principal may see.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListTasks {
    /// Lists only this many: those in use first, then the most recently used.
    pub(crate) newest: Option<usize>,
}

pub(super) async fn tasks(
    node: Arc<HandlerContext>,
    who: Principal,
    request: ListTasks,
) -> Result<Vec<TaskView>, OpError> {
    if let Some(count) = request.newest {
        let command = |reply| Command::NewestTasks(who, count, reply);
        let newest = node.ask_driver(command).await?.into_iter();
        return Ok(newest.filter_map(|task| task.give_to(who)).collect());
    }
    find_tasks(&node, who, None, usize::MAX, |_| true).await
}

/// Lists some of the visible tasks after this one, in id order. The list is empty at the end.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListTasksAfter(pub Option<TaskId>);

pub(super) async fn tasks_after(
    node: Arc<HandlerContext>,
    who: Principal,
    request: ListTasksAfter,
) -> Result<Vec<TaskView>, OpError> {
    find_tasks(&node, who, request.0, 1, |_| true).await
}

/// Searches the tasks after `last` that `who` may see, until it has found `enough`.
pub(super) async fn find_tasks(
    node: &HandlerContext,
    who: Principal,
    mut last: Option<TaskId>,
    enough: usize,
    is_wanted: impl Fn(&TaskView) -> bool,
) -> Result<Vec<TaskView>, OpError> {
    let mut found = Vec::new();
    while found.len() < enough {
        let page = node.ask_driver(|reply| Command::Tasks(last, reply)).await?;
        let Some(end) = page.last() else { break };
        last = Some(end.for_node().task);
        let visible = page.into_iter().filter_map(|task| task.give_to(who));
        found.extend(visible.filter(&is_wanted));
    }
    Ok(found)
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RunCheckup;

pub(super) async fn checkup(
    node: Arc<HandlerContext>,
    _: Principal,
    _: RunCheckup,
) -> Result<Option<Checkup>, OpError> {
    let view = async { node.ask_driver(Command::ClusterView).await.ok() };
    Ok(Box::pin(node.checker.run(view)).await)
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StopNode;

pub(super) async fn stop(
    node: Arc<HandlerContext>,
    _: Principal,
    _: StopNode,
) -> Result<(), OpError> {
    node.leave.cancel();
    Ok(())
}
