//! Finds out whether a range is a [sparse](crate::sparse) reader's that no member has.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::access::task_of;
use dfnode_api::get::{Fetch, SourcePolicy};
use dfnode_api::principal::Principal;
use dfnode_api::wanted_range::part_of;
use dfnode_gossip::Member;
use dfnode_tracker::{MAX_SMALL_FILE_BYTES, TaskId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cluster::ask;
use super::handler_context::HandlerContext;
use super::operation::{Call, OpError};
use crate::driver::Command;
use crate::sparse::AskedRange;

/// How long a coordinator has to reply. The question is optional.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a task's coordinator for the ranges of bytes that members have or are fetching.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FindRanges(TaskId);

pub(super) async fn find_here(
    node: Arc<HandlerContext>,
    _: Principal,
    FindRanges(task): FindRanges,
) -> Result<Vec<Range<u64>>, OpError> {
    let supply = node
        .ask_driver(|reply| Command::Supply(task, reply))
        .await?;
    supply
        .map(|it| it.ranges)
        .ok_or_else(|| OpError::failed("the node has not joined its cluster yet".to_owned()))
}

impl HandlerContext {
    /// Notes that a range of a prepared request is asked for, and returns whether it should go past the cluster.
    pub(crate) async fn is_sparse(&self, request: &Fetch, asked: AskedRange) -> bool {
        // A parent cluster may have the bytes, and supplies only blocks.
        if request.source != SourcePolicy::Auto || self.parents.is_some() || asked.bytes.is_empty()
        {
            return false;
        }
        let (task, bytes) = (task_of(request, None), &asked.bytes);
        let held = self.store.upgrade().and_then(|store| store.held(task));
        let length = asked.length.or_else(|| held.as_ref()?.layout.length());
        if !self.range_readers.add(task, bytes, length)
            || held.is_some_and(|it| it.is_whole() || it.end_from(bytes.start) >= bytes.end)
        {
            return false;
        }
        let Ok(Some(supply)) = self.ask_driver(|reply| Command::Supply(task, reply)).await else {
            return false;
        };
        let lack_it = |ranges: &[Range<u64>]| {
            ranges
                .iter()
                .all(|it| bytes.start < it.start || it.end < bytes.end)
        };
        if asked.is_popular && supply.has_peers || !lack_it(&supply.ranges) {
            return false;
        }
        let Some(coordinator) = supply.coordinator else {
            return true;
        };
        let answer = self.range_readers.answer(task);
        let ranges = answer.get_or_init(|| self.find_ranges(coordinator, task));
        ranges.await.as_deref().is_some_and(lack_it)
    }

    /// Like [`Self::is_sparse`], for a download. The proxy has decided for its own, and a caller that accepts no pipe needs
    /// the cache file. A range at the file's beginning is cached, because the first request brings it.
    pub(crate) async fn is_sparse_download(&self, request: &Fetch) -> bool {
        let may_pass = request.pipe && !request.is_for_proxy();
        let Some((first, Some(last))) = part_of(request).filter(|_| may_pass) else {
            return false;
        };
        let asked = AskedRange {
            bytes: first..last.saturating_add(1),
            length: None,
            is_popular: false,
        };
        Box::pin(self.is_sparse(request, asked)).await && first >= MAX_SMALL_FILE_BYTES
    }

    async fn find_ranges(&self, coordinator: Member, task: TaskId) -> Option<Vec<Range<u64>>> {
        let transport = self.ask_driver(Command::Transport).await.ok()?;
        let call = Call::of(&FindRanges(task)).ok()?;
        let asking = ask::<FindRanges>(&transport, coordinator, &call, Instant::now() + TIMEOUT);
        asking.await.reply.ok()
    }
}
