//! The output of a download. This process copies the node's cache file, with the user's permissions.
//!
//! A regular file appears complete or not at all. Stdout and special files (pipes, `/dev/null`) are written
//! sequentially during the download.
//!
//! The file system is asked once what it can do (`node/content/src/fs_capabilities.rs`), and the way of writing follows from
//! its answers. `lock` lets one command at a time write.

mod common;
mod copy;
pub(super) mod default_name;
mod draft;
mod hidden_temp_files;
mod in_place_file;
mod interrupted_draft;
mod lock;
mod pipe_from_node;
mod stale_drafts;
mod stream;
pub(super) mod symlinks;
pub(super) mod up_to_date;
pub(super) mod up_to_date_check;
mod writeback;

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_content::download_stamp::Stamp;
use dfnode_content::fs_capabilities::FsCapabilities;
use dfnode_content::overwrite_check;
use dfnode_content::safe_output_path::{Destination, HeldPath, real};
use dfnode_content::share::Unpacker;
use dfnode_node::get::{GetProgress, GetSummary, Started};
use tokio_util::sync::CancellationToken;

use common::QUICK_BYTES;
pub(super) use common::folder_of;
use draft::Draft;
use interrupted_draft::InterruptedDraft;
use lock::MAX_UNLOCKED_BYTES;
pub(super) use lock::{Lock, LockOutcome, Waiter};
pub(super) use pipe_from_node::PipeFromNode;
pub(super) use stale_drafts::remove_strays;
use stream::{Stream, StreamError};

use crate::exit::ExitError;

/// The path that means stdout.
const STDOUT: &str = "-";

/// Why the output could not be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum OutputError {
    /// An I/O error. The incomplete draft is removed.
    #[error("cannot write {}", path.display())]
    Write {
        /// The output path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The stream already contains bytes from an older version or from a block later found to be corrupt.
    #[error("the content changed after part of it was written; run the command again")]
    Changed,
}

/// The output of one download, over all its attempts.
#[derive(Debug)]
pub(super) struct Output {
    path: PathBuf,
    stop: CancellationToken,
    /// The requested byte range, with an exclusive end.
    part: (u64, u64),
    sink: Sink,
    /// The stamp for a regular file. Set it before [`Self::start`].
    pub(super) stamp: Option<Stamp>,
    /// Whether an old file gives way during the download, if the disk cannot hold both and the cache has no room.
    pub(super) may_truncate: bool,
    /// The verified draft in which the next start goes on.
    leftover: Option<InterruptedDraft>,
    /// Keeps `path` valid. It comes after `sink`, whose draft uses that path when it is dropped.
    held: Option<HeldPath>,
}

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the larger variant is the usual one"
)]
enum Sink {
    File(Option<Draft>),
    Stream(Box<Stream>),
    /// The small files of a shared folder.
    Pack(Box<Unpacker>, Option<PipeFromNode>),
}

impl Output {
    /// Prepares to write `range` of the content to `path`. `stop` cancels long writes.
    ///
    /// # Errors
    ///
    /// If `path` is not writable.
    pub(super) fn open(
        path: &Path,
        range: Option<(u64, Option<u64>)>,
        stop: CancellationToken,
    ) -> Result<Self, OutputError> {
        let (first, end) = part_of(range);
        let failed = |source| cannot_write(path, source);
        if !is_stdout(path) {
            symlinks::check(path).map_err(failed)?;
        }
        let mut path = path.to_owned();
        let sink = match fs::metadata(&path) {
            _ if is_stdout(&path) => Sink::Stream(Box::new(Stream::stdout(first).map_err(failed)?)),
            Ok(found) if found.is_dir() => return Err(failed(io::ErrorKind::IsADirectory.into())),
            Ok(found) if !found.is_file() => {
                let target = symlinks::resolve(&path).map_err(failed)?;
                overwrite_check::check(&target, &found).map_err(failed)?;
                Sink::Stream(Box::new(Stream::open(&path, first).map_err(failed)?))
            }
            Ok(found) => {
                // Replace the target of a symlink, not the link.
                path = symlinks::resolve(&path).map_err(failed)?;
                overwrite_check::check(&path, &found).map_err(failed)?;
                Sink::File(None)
            }
            Err(_) if names_a_folder(&path) => {
                return Err(failed(io::ErrorKind::NotADirectory.into()));
            }
            Err(error) => {
                // Resolve only dangling links, never one that the kernel refuses to follow.
                if error.kind() == io::ErrorKind::NotFound {
                    path = symlinks::resolve(&path).map_err(failed)?;
                }
                Sink::File(None)
            }
        };
        let output = Self {
            path,
            stop,
            part: (first, end),
            sink,
            stamp: None,
            may_truncate: false,
            leftover: None,
            held: None,
        };
        output.check_folder()?;
        Ok(output)
    }

    /// Like [`Self::open`], for a regular file whose name dfnode has chosen.
    pub(super) fn of_held(
        held: HeldPath,
        range: Option<(u64, Option<u64>)>,
        stop: CancellationToken,
    ) -> Result<Self, OutputError> {
        let path = held.path().to_owned();
        let checked = match fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            Ok(found) => overwrite_check::check(&path, &found),
            Err(_) => Ok(()),
        };
        checked.map_err(|source| cannot_write(&path, source))?;
        Ok(Self {
            path,
            stop,
            part: part_of(range),
            sink: Sink::File(None),
            stamp: None,
            may_truncate: false,
            leftover: None,
            held: Some(held),
        })
    }

    /// The path of the file itself, behind any link.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether writers must take turns at a file of the listed `length`. A small file gets its name in one step, so a
    /// second writer only repeats it. [`remove_strays`] finds a killed one's draft, unless a link has led it elsewhere.
    pub(super) fn needs_lock(&self, length: Option<u64>) -> bool {
        length.is_none_or(|it| it > MAX_UNLOCKED_BYTES) || {
            let can = FsCapabilities::of(folder_of(&self.path));
            !(can.nameless_files || can.renames && self.held.is_some())
        }
    }

    /// Undoes [`Self::start_part`].
    pub(super) fn take_all(&mut self) {
        self.part = part_of(None);
        self.restart();
    }

    /// Whether it is a file that can only be overwritten in place, and so not from a pipe.
    pub(super) fn is_overwritten(&self) -> bool {
        self.is_file()
            && rustix::fs::access(folder_of(&self.path), rustix::fs::Access::WRITE_OK).is_err()
    }

    /// The output that writes the files of a pack.
    pub(super) fn of_pack(unpacker: Unpacker) -> Self {
        Self {
            path: "the folder".into(),
            stop: CancellationToken::new(),
            part: (0, u64::MAX),
            sink: Sink::Pack(Box::new(unpacker), None),
            stamp: None,
            may_truncate: false,
            leftover: None,
            held: None,
        }
    }

    /// Handles the start or restart of the download.
    pub(super) fn start(&mut self, started: &Started) -> Result<(), OutputError> {
        // An earlier draft goes first, because it may have the output's name and its space.
        self.restart();
        let outcome = match &mut self.sink {
            Sink::File(draft) => Draft::new(
                &self.path,
                started,
                self.part,
                self.stamp,
                self.leftover.take(),
                self.may_truncate,
            )
            .map(|made| *draft = Some(made)),
            Sink::Stream(stream) => {
                if !stream.start(started) {
                    return Err(OutputError::Changed);
                }
                Ok(())
            }
            Sink::Pack(unpacker, pipe) => {
                *pipe = PipeFromNode::of(&started.file, 0);
                unpacker.start(Arc::clone(&started.file.0));
                Ok(())
            }
        };
        outcome.map_err(|source| self.failed(source))
    }

    /// Like [`Self::start`], for an output that is only a `part` of that content.
    pub(super) fn start_part(
        &mut self,
        started: &Started,
        part: (u64, u64),
    ) -> Result<(), OutputError> {
        self.part = part;
        self.start(started)
    }

    /// Whether it is a regular file.
    pub(super) const fn is_file(&self) -> bool {
        matches!(self.sink, Sink::File(_))
    }

    /// The draft, if the output is a regular file.
    pub(super) const fn draft(&mut self) -> Option<&mut Draft> {
        match &mut self.sink {
            Sink::File(draft) => draft.as_mut(),
            Sink::Stream(_) | Sink::Pack(..) => None,
        }
    }

    /// Takes the draft that the node has written in an earlier attempt, if it has a name.
    pub(super) fn take_leftover(&mut self) -> Option<InterruptedDraft> {
        let Sink::File(draft) = &mut self.sink else {
            return None;
        };
        let begun = draft.take_if(|it| it.is_lasting());
        begun
            .and_then(Draft::into_leftover)
            .or_else(|| self.leftover.take())
    }

    /// Has the next start go on in `leftover`.
    pub(super) fn resume_in(&mut self, leftover: InterruptedDraft) {
        self.leftover = Some(leftover);
    }

    /// Whether writing up to byte `end` should run on a blocking thread.
    pub(super) fn is_slow(&self, end: u64) -> bool {
        match &self.sink {
            Sink::File(draft) => draft
                .as_ref()
                .is_some_and(|draft| draft.lacks(end) > QUICK_BYTES),
            Sink::Stream(_) | Sink::Pack(..) => true,
        }
    }

    /// Copies newly available bytes. May block.
    pub(super) fn advance(&mut self, progress: &GetProgress) -> Result<(), OutputError> {
        let outcome = match &mut self.sink {
            Sink::File(draft) => draft
                .as_mut()
                .map_or(Ok(()), |draft| {
                    draft.copy_to(progress.contiguous, &self.stop)
                })
                .map_err(StreamError::Io),
            Sink::Stream(stream) => stream.write_to(progress.contiguous, &self.stop),
            Sink::Pack(unpacker, Some(pipe)) => pipe
                .read_to(progress.contiguous, &self.stop, |_, bytes| {
                    unpacker.feed(bytes)
                })
                .map_err(StreamError::Io),
            Sink::Pack(unpacker, None) => unpacker.advance(&progress.runs).map_err(StreamError::Io),
        };
        outcome.map_err(|error| self.ended(error))
    }

    /// Whether it has passed on bytes that cannot be taken back.
    pub(super) fn has_streamed(&self) -> bool {
        matches!(&self.sink, Sink::Stream(stream) if stream.has_begun())
    }

    /// Discards the data received so far.
    pub(super) fn restart(&mut self) {
        match &mut self.sink {
            Sink::File(draft) => *draft = None,
            // A stream continues if the new data matches what it has already written. A pack starts anew.
            Sink::Stream(_) | Sink::Pack(..) => {}
        }
    }

    /// Completes the output once the node has every byte. Returns it if the node waits for it.
    pub(super) fn finish(&mut self, summary: &GetSummary) -> Result<Option<File>, OutputError> {
        let outcome = match &mut self.sink {
            Sink::File(draft) => draft
                .take()
                .map_or(Ok(None), |draft| draft.finish(summary.bytes, &self.stop))
                .map_err(StreamError::Io),
            Sink::Stream(stream) => stream
                .finish(self.part.0.saturating_add(summary.bytes), &self.stop)
                .map(|()| None),
            Sink::Pack(unpacker, _) => {
                let finished = unpacker.finish(summary.bytes);
                finished.map(|()| None).map_err(StreamError::Io)
            }
        };
        outcome.map_err(|error| self.ended(error))
    }

    /// Fails before the download rather than after it if the folder is not there.
    fn check_folder(&self) -> Result<(), OutputError> {
        let Sink::File(_) = self.sink else {
            return Ok(());
        };
        match fs::metadata(folder_of(&self.path)) {
            Ok(folder) if folder.is_dir() => Ok(()),
            Ok(_) => Err(self.failed(io::ErrorKind::NotADirectory.into())),
            Err(error) => Err(self.failed(error)),
        }
    }

    fn ended(&self, error: StreamError) -> OutputError {
        match error {
            StreamError::Io(source) => self.failed(source),
            StreamError::Changed => OutputError::Changed,
        }
    }

    fn failed(&self, source: io::Error) -> OutputError {
        cannot_write(&self.path, source)
    }
}

/// Checks all links on the way to `destination`, and [holds](Destination::hold) it.
pub(super) fn hold(destination: &Destination) -> Result<Option<HeldPath>, OutputError> {
    let path = &destination.path;
    if is_stdout(path) {
        return Ok(None);
    }
    let held = symlinks::check(path).and_then(|()| destination.hold());
    held.map_err(|source| cannot_write(path, source))
}

fn cannot_write(path: &Path, source: io::Error) -> OutputError {
    let path = real(path);
    OutputError::Write { path, source }
}

/// A range with an exclusive end.
fn part_of(range: Option<(u64, Option<u64>)>) -> (u64, u64) {
    let (first, last) = range.unwrap_or((0, None));
    (first, last.map_or(u64::MAX, |last| last.saturating_add(1)))
}

/// Whether the path's syntax implies a folder.
pub(super) fn names_a_folder(path: &Path) -> bool {
    let bytes = path.as_os_str().as_bytes();
    path.file_name().is_none() || bytes.ends_with(b"/") || bytes.ends_with(b"/.")
}

/// Whether `failure` means that the output's reader closed the pipe.
pub(super) fn is_broken_pipe(failure: &ExitError) -> bool {
    kind_of(failure) == Some(io::ErrorKind::BrokenPipe)
}

/// Whether `failure` may mean that another writer, which could not see our lock, has removed or cut the draft.
pub(super) fn is_draft_lost(failure: &ExitError) -> bool {
    use io::ErrorKind::{NotFound, StaleNetworkFileHandle};
    matches!(kind_of(failure), Some(NotFound | StaleNetworkFileHandle))
}

/// Whether `failure` means that the output's disk is full.
pub(super) fn lacks_space(failure: &ExitError) -> bool {
    kind_of(failure).is_some_and(dfnode_node::disk::is_full)
}

fn kind_of(failure: &ExitError) -> Option<io::ErrorKind> {
    let mut causes = failure.error.chain();
    causes.find_map(|cause| match cause.downcast_ref()? {
        OutputError::Write { source, .. } => Some(source.kind()),
        OutputError::Changed => None,
    })
}

/// Whether a path means stdout.
pub(super) fn is_stdout(path: &Path) -> bool {
    path == Path::new(STDOUT)
}

#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod tests;
