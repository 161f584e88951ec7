//! A local caller's request.

use std::sync::Arc;

use dfnode_api::get::{Caller, DownloadSender, Fetch};
use dfnode_base::ambient::Clock;
use dfnode_tracker::TaskId;

use super::stream::Recipient;
use crate::driver::context::SharedHandles;

/// A request with its caller and the channel for its events.
#[derive(Clone)]
pub(crate) struct DownloadJob {
    pub(crate) caller: Caller,
    /// Whether its range goes past the cluster.
    pub(crate) is_sparse: bool,
    pub(crate) request: Arc<Fetch>,
    pub(crate) sender: Arc<DownloadSender>,
}

impl DownloadJob {
    /// The caller, for a stream that begins now.
    pub(super) fn recipient<'a>(
        &'a self,
        context: &'a SharedHandles,
        task: TaskId,
    ) -> Recipient<'a> {
        Recipient {
            context,
            request: &self.request,
            sender: &self.sender,
            task,
            began: Clock::now(),
        }
    }
}
