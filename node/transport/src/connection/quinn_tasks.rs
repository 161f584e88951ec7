//! Runs quinn's background tasks, and ends them with the transport.
//!
//! Each of them keeps the socket open. quinn keeps a connection whose first packet already closes it for the whole idle
//! timeout, even on a closed endpoint, and a node that restarts within its process could not bind its port meanwhile.
//! For the same reason the task of a connection that was not admitted is ended early.

use std::cell::Cell;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    static SPAWNED: Cell<Option<JoinHandle<()>>>;
}

/// Calls `open`, and also returns the task of the connection that it has opened. Aborting that frees the connection.
pub(crate) fn with_driver<T>(open: impl FnOnce() -> T) -> (T, Option<JoinHandle<()>>) {
    SPAWNED.sync_scope(Cell::new(None), || (open(), SPAWNED.with(Cell::take)))
}

/// quinn's runtime for tokio, whose tasks end when the token fires.
#[derive(Debug)]
pub(crate) struct CancellableRuntime(pub(crate) CancellationToken);

impl Runtime for CancellableRuntime {
    fn spawn(&self, driver: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let ended = self.0.clone();
        let task = tokio::spawn(async move {
            tokio::select! {
                // A last poll tells a connection's users that it is closed.
                biased;
                () = driver => {}
                () = ended.cancelled() => {}
            }
        });
        // Outside `with_driver` nobody wants the handle.
        let _ = SPAWNED.try_with(|spawned| spawned.set(Some(task)));
    }

    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
