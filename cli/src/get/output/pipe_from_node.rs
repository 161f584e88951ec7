//! Reads content that the node sends through a pipe because it has no space to cache it.

use std::io::{self, Read as _};
use std::time::Duration;

use dfnode_node::get::CacheFile;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio_util::sync::CancellationToken;

use super::common::check;

/// The read buffer size.
const BUFFER_BYTES: usize = 256 * 1024;

/// How long to wait for data between cancellation checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The read end of a pipe and its offset in the content.
#[derive(Debug)]
pub(in crate::get) struct PipeFromNode {
    pipe: CacheFile,
    at: u64,
}

impl PipeFromNode {
    /// Returns a reader if `file` is a pipe. The pipe starts at byte `first` of the content.
    pub(in crate::get) fn of(file: &CacheFile, first: u64) -> Option<Self> {
        file.is_pipe().then(|| Self {
            pipe: file.clone(),
            at: first,
        })
    }

    /// Reads up to byte `end`, passing each chunk and its offset to `take`. Returns early if the node closes the pipe;
    /// the node's next event has the reason.
    pub(in crate::get) fn read_to<E: From<io::Error>>(
        &mut self,
        end: u64,
        stop: &CancellationToken,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut buffer = vec![0; BUFFER_BYTES];
        while self.at < end {
            check(stop)?;
            if !self.is_ready()? {
                continue;
            }
            let ask = usize::try_from(end - self.at)
                .unwrap_or(usize::MAX)
                .min(BUFFER_BYTES);
            let count = (&*self.pipe.0).read(&mut buffer[..ask])?;
            if count == 0 {
                break;
            }
            take(self.at, &buffer[..count])?;
            self.at += count as u64;
        }
        Ok(())
    }

    fn is_ready(&self) -> io::Result<bool> {
        let look = Timespec::try_from(POLL_INTERVAL).map_err(io::Error::other)?;
        let mut pipes = [PollFd::new(&self.pipe.0, PollFlags::IN)];
        match poll(&mut pipes, Some(&look)) {
            Ok(count) => Ok(count > 0),
            Err(rustix::io::Errno::INTR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

/// The error for content that is shorter than announced.
pub(super) fn ended_early() -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        "the node sent fewer bytes than it announced",
    )
}
