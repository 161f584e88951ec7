//! The seam between the driver and the work on [packs](crate::packs), which runs outside its loop.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_api::get::Fetch;
use dfnode_store::About;
use dfnode_tracker::{Meta, TaskId, VersionId};
use futures::future::BoxFuture;

/// A file that has been read from a pack, and verified.
pub(crate) struct UnpackedFile {
    /// The pack and its version, unless that has failed.
    pub(crate) from: Option<(TaskId, VersionId)>,
    pub(crate) task: TaskId,
    pub(crate) meta: Meta,
    pub(crate) about: About,
    pub(crate) bytes: Bytes,
}

/// What the driver needs done for a file that may be in packs. The futures do all the work.
pub(crate) trait PackedFileActions: Debug + Send + Sync {
    /// Has the members unpack the file of a download that would fail. Returns whether one has it.
    fn ask_members(&self, request: Arc<Fetch>) -> BoxFuture<'static, bool>;

    /// Obeys a removal that was announced at this time, unless the file's packs were asked for since.
    fn obey_removal(&self, task: TaskId, announced_ms: u64) -> BoxFuture<'static, ()>;

    /// Dissolves the public packs of a file that the source has denied to an anonymous caller.
    fn withdraw(&self, task: TaskId) -> BoxFuture<'static, ()>;
}
