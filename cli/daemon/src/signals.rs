//! Signal handling.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// Handles `SIGXFSZ`, so that a write beyond `ulimit -f` fails instead of killing the process.
///
/// Must be called within a runtime.
pub fn ignore_sigxfsz() {
    // The handler outlives the dropped stream. On failure the default action stays.
    let _ = signal(SignalKind::from_raw(Signal::XFSZ.as_raw()));
}

/// Returns the stream of `SIGHUP`s. From this call on, that signal does not terminate the process.
pub fn hangups() -> io::Result<unix::Signal> {
    signal(SignalKind::hangup())
}

/// Resolves on `SIGINT` or `SIGTERM`.
///
/// After the first call, these signals no longer terminate the process.
pub async fn shutdown_requested() {
    let (Ok(mut interrupt), Ok(mut terminate)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
    ) else {
        // Without handlers the signals end the process by themselves.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}
