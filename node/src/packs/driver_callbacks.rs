//! Does for the driver what concerns a file in packs.

use std::sync::{Arc, Weak};

use dfnode_api::get::{Fetch, TaskName};
use dfnode_api::principal::Principal;
use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::TaskId;
use futures::future::BoxFuture;

use super::holders::ask_members;
use super::unpack::{IfFull, single_out_task};
use crate::callbacks::packed_files::PackedFileActions;
use crate::driver::Command;
use crate::ops::{HandlerContext, RemoveTask};

impl PackedFileActions for Weak<HandlerContext> {
    fn ask_members(&self, request: Arc<Fetch>) -> BoxFuture<'static, bool> {
        let node = self.upgrade();
        Box::pin(async move {
            match node {
                Some(node) => ask_members(&node, &request).await,
                None => false,
            }
        })
    }

    fn obey_removal(&self, task: TaskId, announced_ms: u64) -> BoxFuture<'static, ()> {
        let node = self.upgrade();
        Box::pin(async move {
            if let Some(node) = node {
                obey_removal(&node, task, announced_ms).await;
            }
        })
    }

    fn withdraw(&self, task: TaskId) -> BoxFuture<'static, ()> {
        let node = self.upgrade();
        Box::pin(async move {
            if let Some(node) = node {
                drop(single_out_task(&node, Principal::Viewer, task, IfFull::EvictFiles).await);
            }
        })
    }
}

async fn obey_removal(node: &HandlerContext, task: TaskId, announced_ms: u64) -> Option<()> {
    let store = node.store.upgrade()?;
    let packs = spawn_blocking(move || store.packs_with(task)).await.ok()?;
    if packs.is_empty() || node.removals.obeyed.has(&task.to_string()) {
        return None;
    }
    let asking = node.ask_driver(|reply| Command::TheseTasks(packs, reply));
    let views = asking.await.ok()?;
    let are_spared = views
        .iter()
        .all(|it| node.removals.spares(it.for_node(), announced_ms));
    if !are_spared {
        let removal = RemoveTask(TaskName::Id(task));
        drop(node.table.call(Principal::Program, removal).await);
    }
    Some(())
}
