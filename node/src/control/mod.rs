//! The control socket: a Unix socket in the node's folder through which local programs use the node.
//!
//! Any local user may connect. Each request is authorized by the user id that the kernel reports. Requests and
//! responses are one frame each, except that a download gets one frame per event. The first of these carries a
//! descriptor of the cache file. The caller copies from it and writes the output with its own permissions, so no
//! payload crosses the socket. The caller acknowledges the events that it has handled. This lets the node verify cached
//! bytes just before they are copied, so they are read from disk only once.
//!
//! A connection carries one request at a time. Disconnecting cancels a download. One kind of frame carries any
//! [operation](crate::ops); the other kinds are those that released programs send.

mod channel;
mod client;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod limiter;
mod listener;
mod server;
mod unmapped_users;
mod wire;

#[cfg(test)]
mod tests;

use std::future::Future;

use dfnode_api::get::{
    Caller, Download, Fetch, GetError, GetRequest, PeerView, RemoveError, RemoveOutcome,
    RemoveRequest, Status, TaskView,
};
use serde_json::Value;

pub use channel::FrameError;
pub use client::{Client, ClientError, RemoteDownload, RemoteError};
pub use listener::{ControlListener, Guests, ListenError};
pub use server::serve;

use crate::Warning;
use crate::checkup::Checkup;
use crate::ops::{Call, OpError, Principal};

/// The name of the socket in a node's folder.
pub const SOCKET_NAME: &str = "dfnode.sock";

/// The operations that a node offers to local callers.
///
/// The server authorizes a request before it calls these methods. The implementation must still check that the caller
/// may read the content of a download.
pub trait Service: Clone + Send + Sync + 'static {
    /// Begins a download, or joins the one under way.
    fn get(
        &self,
        caller: Caller,
        request: GetRequest,
    ) -> impl Future<Output = Result<Download, GetError>> + Send;

    /// Like [`get`](Self::get), for a typed request. By default it fails unless `get` can do the same.
    fn fetch(
        &self,
        caller: Caller,
        request: Fetch,
    ) -> impl Future<Output = Result<Download, GetError>> + Send {
        async move {
            let what = "this node does not support the request's credential".to_owned();
            let request = request.to_get_request().ok_or(GetError::Usage { what })?;
            self.get(caller, request).await
        }
    }

    /// Returns the node's status.
    fn status(&self) -> impl Future<Output = Status> + Send;

    /// Lists the node's current problems.
    fn warnings(&self) -> impl Future<Output = Vec<Warning>> + Send {
        async { Vec::new() }
    }

    /// The same in the words that `who` may see.
    #[doc(hidden)]
    fn warnings_for(&self, _who: Principal) -> impl Future<Output = Vec<Warning>> + Send {
        self.warnings()
    }

    /// Every peer it knows.
    fn peers(&self) -> impl Future<Output = Vec<PeerView>> + Send;

    /// Returns all fully or partly stored tasks. The server filters them by [`TaskView::owners`].
    fn tasks(&self) -> impl Future<Output = Vec<TaskView>> + Send;

    /// Removes a task.
    fn remove(
        &self,
        caller: Caller,
        request: RemoveRequest,
    ) -> impl Future<Output = Result<RemoveOutcome, RemoveError>> + Send;

    /// Probes other hosts and the disk, which takes a few seconds if one is silent. Returns `None` if it cannot.
    fn checkup(&self) -> impl Future<Output = Option<Checkup>> + Send {
        async { None }
    }

    /// Runs any operation. Unlike the other methods, it must check the right of `who` itself.
    fn perform(
        &self,
        _who: Principal,
        call: Call,
    ) -> impl Future<Output = Result<Value, OpError>> + Send {
        async move { Err(OpError::too_old(&call.name)) }
    }

    /// Begins to stop the node; returns before it has stopped.
    fn shutdown(&self) -> impl Future<Output = ()> + Send;
}
