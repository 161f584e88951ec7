//! What a caller's background task tells the loop, and the stage with which the loop answers.

use dfnode_api::access::{CallerId, ReroutedTask};
use dfnode_api::get::GetError;
use dfnode_tracker::{BackToSourceReason, BlockIndex, Meta, TaskId, VersionId};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::caller_request::DownloadJob;
use super::session::Session;
use crate::driver::legacy_host_local::LegacyTask;
use crate::driver::stats::BypassReason;

pub(super) type Context = crate::driver::context::Context<CallerReport>;

/// A message from a caller's background task.
pub(in crate::driver) enum CallerReport {
    /// The store has dropped a block, and has logged why.
    Lost { task: TaskId, block: BlockIndex },
    /// The caller asks how to go on, perhaps because it was moved out of a task.
    Route {
        job: DownloadJob,
        moved: Option<(TaskId, ReroutedTask)>,
        stage: oneshot::Sender<NextStep>,
    },
    /// The caller asks whether this node has no peers.
    IsAlone(oneshot::Sender<bool>),
    /// The caller asks whether it may read the source beside slow peers.
    Detour(TaskId, BackToSourceReason, oneshot::Sender<bool>),
    /// The cache seems to have room for a task that is being streamed.
    HasRoom(TaskId),
    /// The versions that lie aside have been compared with that of the caller's task. One may be newer.
    Compared(CallerId, Option<ReroutedTask>),
    /// The caller has left its task.
    Left(CallerId),
    /// A direct download has delivered this version, which the source named at that time. The caller learns of its
    /// success only after the reply, so that neither its next request nor a stop overtakes this.
    Bypassed(TaskId, VersionId, Instant, oneshot::Sender<()>),
    /// The caller has left a copy that is not the file that its hub names. The last such caller removes it.
    WrongCopy(TaskId, oneshot::Sender<()>),
    /// A granted claim was dropped, or its caller has joined the task.
    ClaimEnded(TaskId),
    /// The caller's download has ended.
    Ended,
    /// The store found a block damaged.
    Damaged { task: TaskId, block: BlockIndex },
}

/// What a caller does next.
pub(in crate::driver) enum NextStep {
    /// Checks whether an entry of the first release holds its file.
    Inherit(Box<LegacyTask>),
    /// Asks the loop for its task. It may have been moved out of another.
    Route(Option<(TaskId, ReroutedTask)>),
    /// Reads a task in the cache.
    Cached(Box<Session>),
    /// Reads this version of a share from its sharer's file.
    Referenced(TaskId, Box<Meta>),
    /// Waits for free space for a file of this length.
    WaitForSpace(u64),
    /// Reads the source alone. If it `may_return`, only until the cache has free space.
    Direct {
        caller: CallerId,
        why: BypassReason,
        may_return: bool,
    },
    Failed(GetError),
}
