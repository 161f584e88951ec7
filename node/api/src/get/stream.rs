//! Reads a running download as an ordered stream of bytes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::memory_budget::BudgetShare;
use dfnode_store::whole_digest::Hasher;
use dfnode_tracker::{Digest, TaskId, VersionId, WaitReason};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use super::delivered_bytes::{DeliveredRanges, read_chunk};
use super::download::merge_runs;
use super::piped::PipeReader;
use super::{Download, GetError, GetEvent, GetProgress, Started, background_fill};

/// How many further stall timeouts a range request waits after a restart, so that its delivered bytes can be compared.
const STALLS_IN_DOUBT: u32 = 5;

/// Why a stream ended early. Except after [`Self::Untrue`], the delivered bytes were correct when delivered.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The download failed.
    #[error(transparent)]
    Get(#[from] GetError),
    /// The version changed at the source, so the stream cannot continue.
    #[error("the content changed while it was read")]
    Changed,
    /// After a restart, the delivered bytes differ from the node's or could not be compared with them. The stream must
    /// not be resumed from any source.
    #[error("bytes that were already delivered failed verification")]
    Untrue,
    /// No bytes arrived within the stall timeout. The download itself may continue.
    #[error("nothing came for {0:?}")]
    Stalled(Duration),
    /// The node's own file cannot be read.
    #[error("cannot read the node's file: {0}")]
    Read(#[from] io::Error),
}

/// Yields the verified bytes of a download in order, as they become available.
///
/// Dropping the stream leaves the download. If all bytes were delivered, the node still checks the whole file.
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent, not states of one machine"
)]
#[derive(Debug)]
pub struct ByteStream {
    download: Option<Download>,
    file: Option<Arc<File>>,
    /// Present if the file is a pipe.
    piped: Option<Box<PipeReader>>,
    task: Option<TaskId>,
    version: Option<VersionId>,
    length: Option<u64>,
    expected_length: Option<u64>,
    /// Whether another version may take over, if it has the length and the delivered bytes of this one.
    follows: bool,
    /// The first byte asked for.
    first: u64,
    /// The next byte to deliver.
    at: u64,
    /// The exclusive end of the requested range; `None` for the end of the file.
    stop: Option<u64>,
    /// The exclusive end of the readable range that starts at `at`.
    readable: u64,
    /// All readable ranges.
    runs: Vec<Range<u64>>,
    delivered: DeliveredRanges,
    /// What was delivered before the last chunk, once that has been read.
    front: Option<DeliveredRanges>,
    /// Whether the download restarted, so that the delivered bytes must be compared with the new file.
    in_doubt: bool,
    seen: GetProgress,
    stall_timeout: Duration,
    lingers: bool,
    is_done: bool,
    /// The digest with which the download has ended.
    digest: Option<Digest>,
    _share: BudgetShare,
}

impl ByteStream {
    /// Streams `range` of `download`, whose request must cover that range.
    ///
    /// `stall_timeout` is how long to wait without progress.
    pub fn new(
        download: Download,
        range: Option<(u64, Option<u64>)>,
        stall_timeout: Duration,
    ) -> Self {
        let (first, last) = range.unwrap_or((0, None));
        Self {
            download: Some(download),
            file: None,
            piped: None,
            task: None,
            version: None,
            length: None,
            expected_length: None,
            follows: false,
            first,
            at: first,
            stop: last.map(|last| last.saturating_add(1)),
            readable: first,
            runs: Vec::new(),
            delivered: DeliveredRanges::default(),
            front: None,
            in_doubt: false,
            seen: GetProgress::default(),
            stall_timeout,
            lingers: false,
            is_done: false,
            digest: None,
            _share: BudgetShare::take(),
        }
    }

    /// Lengthens the stall timeout by the time that the source has just needed for an answer.
    #[doc(hidden)]
    pub fn allow_for(&mut self, delay: Duration) {
        self.stall_timeout += delay;
    }

    /// Sets whether the download continues if the reader leaves early.
    pub const fn set_lingers(&mut self, lingers: bool) {
        self.lingers = lingers;
    }

    /// Waits until the download has started. Returns the length of the whole content, if known.
    ///
    /// # Errors
    ///
    /// If the download fails or stalls first. No bytes have been delivered.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    pub async fn started(&mut self) -> Result<Option<u64>, StreamError> {
        let deadline = Instant::now() + self.stall_timeout;
        while self.file.is_none() {
            self.wait(deadline).await?;
        }
        Ok(self.length)
    }

    /// The task, once known.
    pub const fn task(&self) -> Option<TaskId> {
        self.task
    }

    /// The version, once known.
    pub const fn version(&self) -> Option<VersionId> {
        self.version
    }

    /// Accepts only this version and total length, because the reader got the preceding bytes elsewhere.
    pub const fn expect(&mut self, version: Option<VersionId>, length: u64) {
        self.version = version;
        self.expected_length = Some(length);
    }

    /// Lets another version take over if it has the same length and begins with the delivered bytes. Every response
    /// without a validator is a version of its own, even if nothing has changed.
    pub const fn follow_equal_versions(&mut self) {
        self.follows = true;
    }

    /// The offset of the next byte in the whole content.
    pub const fn position(&self) -> u64 {
        self.at
    }

    /// Skips to offset `at`, for a reader that got the preceding bytes elsewhere.
    pub fn skip_to(&mut self, at: u64) {
        self.at = self.at.max(at);
        self.readable = self.readable.max(self.at);
        self.update_readable();
    }

    /// Updates the end of the readable range.
    fn update_readable(&mut self) {
        let here = self.runs.iter().find(|run| run.contains(&self.at));
        self.readable = self.readable.max(here.map_or(self.at, |run| run.end));
    }

    /// Processes pending events. Returns whether the download has the next byte or has begun fetching.
    ///
    /// # Errors
    /// If no more will come.
    pub async fn goes_on(&mut self) -> Result<bool, StreamError> {
        while !self.is_done {
            match self.wait(Instant::now()).await {
                Ok(()) => {}
                Err(StreamError::Stalled(_)) => break,
                Err(error) => return Err(error),
            }
        }
        let fetches = self.seen.from_peers + self.seen.from_source > 0;
        Ok(self.file.is_some() && (self.readable > self.at || fetches))
    }

    /// Waits until the download [goes on](Self::goes_on), is done, or stalls.
    ///
    /// # Errors
    /// If it fails first.
    #[doc(hidden)]
    pub async fn wait_for_content(&mut self) -> Result<(), StreamError> {
        let deadline = Instant::now() + self.stall_timeout;
        while !self.goes_on().await? && !self.is_done && !self.is_piped() {
            match self.wait(deadline).await {
                Err(StreamError::Stalled(_)) => break,
                waited => waited?,
            }
        }
        Ok(())
    }

    /// As [`Download::parent_bytes`], or zero once the stream has left its download.
    #[doc(hidden)]
    pub fn parent_bytes(&self) -> u64 {
        self.download.as_ref().map_or(0, Download::parent_bytes)
    }

    /// The latest progress of the download.
    pub const fn progress(&self) -> &GetProgress {
        &self.seen
    }

    /// The next bytes; `None` after the last.
    ///
    /// # Errors
    /// If no more will come. See [`StreamError`].
    pub async fn next(&mut self) -> Result<Option<Bytes>, StreamError> {
        self.next_within(self.stall_timeout).await
    }

    /// Like [`Self::next`], but stalls after `limit` unless the download makes progress or restarts.
    #[doc(hidden)]
    pub async fn next_within(&mut self, limit: Duration) -> Result<Option<Bytes>, StreamError> {
        let began = Instant::now();
        let mut deadline = began + limit;
        loop {
            if self.can_read_pipe() {
                if let Some(bytes) = self.read_pipe().await? {
                    return Ok(Some(bytes));
                }
                deadline = Instant::now() + self.stall_timeout;
                continue;
            }
            if self.in_doubt && self.can_compare() {
                self.compare().await?;
            }
            if !self.in_doubt {
                let end = self.end();
                if end.is_some_and(|end| self.at >= end) {
                    return Ok(None);
                }
                let readable = end.map_or(self.readable, |end| self.readable.min(end));
                if let Some(file) = &self.file
                    && readable > self.at
                    && !self.is_piped()
                {
                    let bytes = read_chunk(Arc::clone(file), self.at..readable).await?;
                    if end == Some(self.at + bytes.len() as u64) {
                        self.front = Some(self.delivered.clone());
                    }
                    self.delivered.add(file, self.at, &bytes);
                    self.at += bytes.len() as u64;
                    return Ok(Some(bytes));
                }
            }
            if self.is_done {
                return if self.in_doubt {
                    Err(StreamError::Untrue)
                } else {
                    Ok(None)
                };
            }
            if self.in_doubt {
                deadline = deadline.max(began + self.stall_timeout);
            }
            let before = self.seen.done_bytes;
            // A range cannot be checked against a digest, so a stall before the comparison would end the stream for
            // good. It therefore waits longer.
            let is_range = self.first > 0 || self.stop.is_some();
            let needs_node = self.in_doubt && self.follows && is_range && !self.awaits_digest();
            let grace = self.stall_timeout * if needs_node { STALLS_IN_DOUBT } else { 0 };
            let waited = self.wait(deadline + grace).await;
            waited.map_err(|error| {
                let has_other_version = matches!(error, StreamError::Changed)
                    || matches!(error, StreamError::Stalled(_)) && self.awaits_digest();
                if self.in_doubt && !has_other_version {
                    StreamError::Untrue
                } else {
                    error
                }
            })?;
            if self.seen.done_bytes > before || self.is_piped() {
                // The download is making progress in other ranges.
                deadline = Instant::now() + self.stall_timeout;
            }
        }
    }

    /// Whether the bytes come through a pipe, because the node has no room for them. [`Self::replay`] omits those.
    #[doc(hidden)]
    pub const fn is_piped(&self) -> bool {
        self.piped.is_some()
    }

    /// Whether the bytes from the source go past the cluster, because the node has no room for them.
    #[doc(hidden)]
    pub fn lacks_space(&self) -> bool {
        self.is_piped() && self.download.as_ref().is_some_and(Download::lacks_space)
    }

    /// The end of the wanted bytes that the node has announced.
    fn announced(&self) -> u64 {
        self.seen.contiguous.min(self.stop.unwrap_or(u64::MAX))
    }

    fn can_read_pipe(&self) -> bool {
        let piped = self.piped.as_ref();
        piped.is_some_and(|piped| !piped.is_closed && piped.at < self.announced())
    }

    /// Reads a chunk from the pipe, and returns it unless the reader is past it. Cancel safe.
    async fn read_pipe(&mut self) -> Result<Option<Bytes>, StreamError> {
        let announced = self.announced();
        let Some(piped) = &mut self.piped else {
            return Ok(None);
        };
        let from = piped.at;
        if from < self.at {
            let bytes = piped.read(announced.min(self.at)).await?;
            self.delivered.hash_again(&mut piped.repeated, from, &bytes);
            if self.in_doubt && piped.at == self.at {
                if !self.delivered.has_hash(&piped.repeated) {
                    piped.is_closed = true;
                    return Err(StreamError::Untrue);
                }
                self.in_doubt = false;
            }
            return Ok(None);
        }
        let bytes = piped.read(announced).await?;
        piped.has_delivered |= !bytes.is_empty();
        self.at = piped.at;
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }

    /// Whether the node withholds another authority's bytes until they have matched the digest.
    #[doc(hidden)]
    pub fn awaits_digest(&self) -> bool {
        let reason = self.download.as_ref().and_then(|it| it.wait_reason().get());
        self.file.is_none() && reason == Some(WaitReason::Digest)
    }

    /// Waits, after the last byte of a whole file, until the node has checked the file. Returns the digest that the
    /// delivered bytes have, or `None` if the node has not compared them with any.
    ///
    /// # Errors
    /// If the download fails, takes longer than `limit`, or ends with other bytes than the delivered ones.
    #[doc(hidden)]
    pub async fn checked(&mut self, limit: Duration) -> Result<Option<Digest>, StreamError> {
        if !self.download.as_ref().is_some_and(Download::has_digest) {
            return Ok(None);
        }
        let deadline = Instant::now() + limit;
        self.follows = true;
        while !self.is_done || self.can_read_pipe() {
            if self.can_read_pipe() {
                self.read_pipe().await?;
            } else {
                self.wait(deadline).await?;
            }
        }
        if self.in_doubt {
            self.compare().await?;
        }
        Ok(self.digest.clone())
    }

    /// The number and the hash of the bytes that were delivered from the node's file.
    #[doc(hidden)]
    pub fn delivered(&self) -> (u64, blake3::Hash) {
        (self.delivered.bytes(), self.delivered.hash())
    }

    /// Feeds the delivered bytes to `hasher` in the background. The result is `None` if the node's file has lost them.
    #[doc(hidden)]
    pub fn replay(&self, hasher: Hasher) -> JoinHandle<Option<Hasher>> {
        let delivered = self.delivered.clone();
        spawn_blocking(move || delivered.replay(hasher))
    }

    /// Like [`Self::replay`] for a stream that has ended, without its last chunk.
    #[doc(hidden)]
    pub fn replay_front(&mut self, hasher: Hasher) -> JoinHandle<Option<Hasher>> {
        let front = self.front.take();
        spawn_blocking(move || front?.replay(hasher))
    }

    /// Whether all delivered ranges are readable again.
    fn can_compare(&self) -> bool {
        self.file.is_some() && !self.is_piped() && self.delivered.is_covered_by(&self.runs)
    }

    /// Fails unless the delivered bytes match the current file.
    async fn compare(&mut self) -> Result<(), StreamError> {
        let file = self.file.clone().ok_or(StreamError::Untrue)?;
        if !self.delivered.matches_file(file).await {
            return Err(StreamError::Untrue);
        }
        self.in_doubt = false;
        Ok(())
    }

    fn end(&self) -> Option<u64> {
        let length = self.length.or(self.expected_length)?;
        Some(self.stop.map_or(length, |stop| stop.min(length)))
    }

    async fn wait(&mut self, deadline: Instant) -> Result<(), StreamError> {
        let Some(download) = &mut self.download else {
            return Err(GetError::Cancelled.into());
        };
        let event = timeout_at(deadline, download.next()).await;
        let event = event.map_err(|_| StreamError::Stalled(self.stall_timeout))?;
        match event.unwrap_or(Err(GetError::Cancelled))? {
            GetEvent::Started(Started {
                task,
                version,
                length,
                file,
                ..
            }) => {
                let is_expected = self.expected_length.is_none() || self.expected_length == length;
                if self.follows && is_expected && self.delivered.bytes() == self.at {
                    self.version = Some(version);
                }
                if *self.version.get_or_insert(version) != version || !is_expected {
                    return Err(StreamError::Changed);
                }
                self.task = Some(task);
                self.length = length;
                if file.is_pipe() {
                    self.piped = Some(Box::new(PipeReader::new(&file.0, self.first)?));
                }
                self.file = Some(file.0);
            }
            GetEvent::Progress(mut progress) => {
                self.readable = self.readable.max(progress.contiguous);
                self.runs.append(&mut progress.runs);
                self.runs
                    .push(self.first..progress.contiguous.max(self.first));
                self.runs = merge_runs(std::mem::take(&mut self.runs));
                self.update_readable();
                self.seen = progress;
            }
            GetEvent::Restarted => {
                if self.piped.as_ref().is_some_and(|piped| piped.has_delivered) {
                    self.download = None;
                    return Err(GetError::NoSpace.into());
                }
                self.piped = None;
                self.seen.contiguous = 0;
                self.file = None;
                self.readable = self.at;
                self.runs.clear();
                self.in_doubt = !self.delivered.is_empty();
                self.seen.done_bytes = 0;
            }
            GetEvent::Done(summary) => {
                (self.is_done, self.digest) = (true, summary.digest);
                self.seen.from_peers = summary.from_peers;
                self.seen.from_source = summary.from_source;
                self.seen.from_cache = summary.from_cache;
            }
        }
        Ok(())
    }
}

impl Drop for ByteStream {
    fn drop(&mut self) {
        let was_all = self.end().is_some_and(|end| self.at >= end);
        // The node would wait for ever for a pipe to be read.
        let is_unread = self
            .piped
            .as_ref()
            .is_some_and(|piped| Some(piped.at) < self.end());
        if self.is_done || is_unread || !(was_all || self.lingers) {
            return;
        }
        if let Some(download) = self.download.take() {
            let begun = self.file.is_some();
            background_fill::finish_in_background(
                download,
                begun,
                self.version,
                self.expected_length,
            );
        }
    }
}

#[cfg(test)]
mod tests;
