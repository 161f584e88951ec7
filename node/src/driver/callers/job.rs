//! A local caller's request.

use std::sync::Arc;

use dfnode_api::get::{Caller, DownloadSender, Fetch};

/// A request with its caller and the channel for its events.
#[derive(Clone)]
pub(crate) struct DownloadJob {
    pub(crate) caller: Caller,
    pub(crate) request: Arc<Fetch>,
    pub(crate) sender: Arc<DownloadSender>,
}
