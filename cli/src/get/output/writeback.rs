//! Syncs a draft while it is written, so that little is left to sync when it replaces a file.

use std::fs::File;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The pause between two syncs.
const INTERVAL: Duration = Duration::from_millis(200);

/// A thread that syncs a file until this is dropped.
#[derive(Debug)]
pub(super) struct Writeback {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<()>>,
}

impl Writeback {
    pub(super) fn start(file: &File) -> io::Result<Self> {
        let (file, (stop, stopped)) = (file.try_clone()?, mpsc::channel());
        let thread = thread::Builder::new().spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                file.sync_data()?;
            }
            Ok(())
        })?;
        Ok(Self { stop, thread })
    }

    /// Returns a failure to write, which the kernel reports to one sync only.
    pub(super) fn finish(self) -> io::Result<()> {
        drop(self.stop);
        let ended = self.thread.join();
        ended.unwrap_or_else(|_| Err(io::Error::other("the thread that syncs the output failed")))
    }
}
