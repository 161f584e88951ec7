//! Sequential output, for stdout and pipes.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use dfnode_node::get::{CacheFile, Started};
use dfnode_tracker::VersionId;
use tokio_util::sync::CancellationToken;

use super::common::check;
use super::pipe_from_node::{PipeFromNode, ended_early};

/// Bytes written at a time.
const BUFFER_BYTES: usize = 256 * 1024;

/// Why a stream cannot continue.
#[derive(Debug)]
pub(super) enum StreamError {
    /// Writing the stream or reading the node's file failed.
    Io(io::Error),
    /// The node's data differs from the bytes already written.
    Changed,
}

impl From<io::Error> for StreamError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// A stream and its offset in the content.
#[derive(Debug)]
pub(super) struct Stream {
    file: File,
    first: u64,
    position: u64,
    /// The hash of the bytes written.
    written: blake3::Hasher,
    /// After a restart, the hash of the node's copy of those bytes. Writing resumes once both hashes match.
    replayed: Option<blake3::Hasher>,
    source: Option<(CacheFile, VersionId)>,
    /// The length of the whole content, if known.
    length: Option<u64>,
    /// Set if the node sends the data through a pipe.
    pipe_reader: Option<PipeFromNode>,
}

impl Stream {
    /// Opens stdout, starting at byte `first` of the content.
    pub(super) fn stdout(first: u64) -> io::Result<Self> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Self::new(file, first))
    }

    /// Opens the special file at `path`.
    pub(super) fn open(path: &Path, first: u64) -> io::Result<Self> {
        let file = OpenOptions::new().write(true).open(path)?;
        Ok(Self::new(file, first))
    }

    fn new(file: File, first: u64) -> Self {
        Self {
            file,
            first,
            position: first,
            written: blake3::Hasher::new(),
            replayed: None,
            source: None,
            length: None,
            pipe_reader: None,
        }
    }

    /// Whether anything was written.
    pub(super) const fn has_begun(&self) -> bool {
        self.position > self.first
    }

    /// Continues from the file of `started`. Returns `false` if bytes of content with another length were written.
    /// Otherwise the written bytes are compared with the file before more are written: every response without a
    /// validator is a version of its own, even if nothing has changed.
    pub(super) fn start(&mut self, started: &Started) -> bool {
        let same = self
            .source
            .as_ref()
            .is_some_and(|(_, version)| *version == started.version);
        let lengths = self.length.zip(started.length);
        if self.has_begun() && !same && lengths.is_some_and(|(old, new)| old != new) {
            return false;
        }
        self.length = started.length;
        // A written block may have turned out to be corrupt, or another node may have different data.
        self.replayed = self.has_begun().then(blake3::Hasher::new);
        self.source = Some((started.file.clone(), started.version));
        self.pipe_reader = PipeFromNode::of(&started.file, self.first);
        true
    }

    /// Writes the rest of the content, which ends at byte `end`.
    pub(super) fn finish(&mut self, end: u64, stop: &CancellationToken) -> Result<(), StreamError> {
        self.write_to(end, stop)?;
        if end < self.position {
            return Err(StreamError::Changed);
        }
        if self.position < end || self.replayed.is_some() {
            return Err(ended_early().into());
        }
        Ok(())
    }

    /// Writes the content up to byte `end`. Blocks while the reader is slow.
    pub(super) fn write_to(
        &mut self,
        end: u64,
        stop: &CancellationToken,
    ) -> Result<(), StreamError> {
        if let Some(mut pipe_reader) = self.pipe_reader.take() {
            let read = pipe_reader.read_to(end, stop, |at, bytes| self.take(at, bytes));
            self.pipe_reader = Some(pipe_reader);
            return read;
        }
        let Some((source, _)) = self.source.clone() else {
            return Ok(());
        };
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut at = self.position;
        if self.replayed.is_some() {
            if end < self.position {
                // The node does not yet have all the bytes to compare.
                return Ok(());
            }
            self.replayed = Some(blake3::Hasher::new());
            at = self.first;
        }
        while at < end {
            check(stop)?;
            let ask = usize::try_from(end - at)
                .unwrap_or(usize::MAX)
                .min(BUFFER_BYTES);
            source.0.read_exact_at(&mut buffer[..ask], at)?;
            self.take(at, &buffer[..ask])?;
            at += ask as u64;
        }
        Ok(())
    }

    /// Handles `bytes` at offset `at`: compares those already written and writes the rest.
    fn take(&mut self, at: u64, bytes: &[u8]) -> Result<(), StreamError> {
        let known = usize::try_from(self.position.saturating_sub(at)).unwrap_or(usize::MAX);
        let (known, fresh) = bytes.split_at(known.min(bytes.len()));
        if let Some(replayed) = &mut self.replayed {
            replayed.update(known);
            if at + (bytes.len() as u64) < self.position {
                return Ok(());
            }
            if replayed.finalize() != self.written.finalize() {
                return Err(StreamError::Changed);
            }
            self.replayed = None;
        }
        self.file.write_all(fresh)?;
        self.written.update(fresh);
        self.position += fresh.len() as u64;
        Ok(())
    }
}
