//! The one way in which a caller gets bytes that do not go into the cache: in order, at its pace, and hashed on the way.
//!
//! `direct` supplies a stream from the source, `from_peers` from peers, and `sharer_file` from a sharer's file.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dfnode_api::get::{
    DownloadSender, Fetch, GetError, GetEvent, GetProgress, GetSummary, SourcePolicy, Started,
};
use dfnode_api::wanted_range::wanted;
use dfnode_base::ambient::Clock;
use dfnode_gossip::Now;
use dfnode_source::hubs::{Expected, FileHasher};
use dfnode_store::whole_digest::{Algorithm, Hasher};
use dfnode_tracker::{BlockIndex, Digest, Extent, Meta, Part, TaskId};
use tokio::time::sleep;

use super::sink::Sink;
use crate::driver::context::SharedHandles;

/// Where bytes have come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteOrigin {
    Cache,
    Peers,
    Source,
}

/// The caller of a stream.
#[derive(Clone, Copy)]
pub(super) struct Recipient<'a> {
    pub(super) context: &'a SharedHandles,
    pub(super) request: &'a Fetch,
    pub(super) sender: &'a DownloadSender,
    pub(super) task: TaskId,
    pub(super) began: Now,
}

/// One version on its way to one caller.
pub(super) struct Stream<'a> {
    to: Recipient<'a>,
    pub(super) meta: Meta,
    range: Option<Part>,
    sink: Sink,
    /// The digests that the whole file must have, the caller's first.
    expected: Vec<Digest>,
    hasher: Hasher,
    /// Set if the caller wants all of a file with a git digest.
    git: Option<FileHasher>,
    progress: GetProgress,
}

/// Takes the bytes that a pack's reader has found in the cluster out of those from the source.
pub(super) fn credit_reused(request: &Fetch, summary: &mut GetSummary) {
    let Some(pack) = request.pack() else {
        return;
    };
    for (reused, count) in [
        (&pack.reused.from_cache, &mut summary.from_cache),
        (&pack.reused.from_peers, &mut summary.from_peers),
    ] {
        let bytes = reused.load(Ordering::Relaxed).min(summary.from_source);
        (*count, summary.from_source) = (*count + bytes, summary.from_source - bytes);
    }
}

impl<'a> Recipient<'a> {
    /// Runs `work` until the caller leaves or its time is up.
    pub(super) async fn attend<T, E: From<GetError>>(
        self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let timeout = self.request.timeout.unwrap_or(Duration::MAX);
        tokio::select! {
            biased;
            () = self.sender.gone() => Err(GetError::Cancelled.into()),
            () = sleep(timeout.saturating_sub(Clock::now() - self.began)) => Err(GetError::Timeout.into()),
            ended = work => ended,
        }
    }

    pub(super) fn tell(self, event: GetEvent) -> Result<(), GetError> {
        self.sender.send(event).map_err(|_| GetError::Cancelled)
    }

    /// Counts bytes of a read of the source. The reader of a pack has counted those that the source has sent.
    pub(super) fn count_from_source(self, bytes: u64) {
        if self.request.pack().is_none() {
            self.context.stats.from_source.add(bytes);
        }
    }

    /// A pipe if the caller accepts one, because the content may be larger than this host's disk.
    pub(super) async fn sink(self) -> Result<Sink, GetError> {
        if self.request.pipe {
            return Sink::pipe();
        }
        Sink::file(&self.context.data).await
    }

    /// The digests that the caller names.
    pub(super) fn named_digests(self) -> Vec<Digest> {
        let content = self.request.content.as_ref().map(|content| &content.digest);
        let mut named: Vec<Digest> = self.request.digest.iter().chain(content).cloned().collect();
        named.dedup();
        named
    }

    /// Starts a stream of `range`. A whole file is compared with the caller's digests, or else with the version's own.
    pub(super) fn start(
        self,
        meta: Meta,
        range: Option<Part>,
        sink: Sink,
    ) -> Result<Stream<'a>, GetError> {
        let mut expected = Vec::new();
        let mut git = None;
        let length = meta.layout.length();
        if wanted(range, length) == wanted(None, length) {
            expected = self.named_digests();
            if expected.is_empty() {
                expected.extend(meta.digest.clone());
            }
            let in_git = self.request.expected().filter(|file| file.is_in_git());
            git = in_git.map(Expected::hasher);
        }
        let algorithms: Vec<Algorithm> = expected.iter().map(Algorithm::of).collect();
        let stream = Stream {
            to: self,
            meta,
            range,
            sink,
            expected,
            hasher: Hasher::new(&algorithms),
            git,
            progress: GetProgress::default(),
        };
        self.tell(GetEvent::Started(stream.started()))?;
        Ok(stream)
    }
}

impl Stream<'_> {
    pub(super) fn started(&self) -> Started {
        Started {
            id: self.to.task.short(),
            task: self.to.task,
            version: self.meta.version,
            length: self.meta.layout.length(),
            file: self.sink.shown(),
        }
    }

    /// The bytes that the caller wants.
    pub(super) fn wanted(&self) -> Range<u64> {
        wanted(self.range, self.meta.layout.length())
    }

    /// Those that it has yet to get.
    pub(super) fn rest(&self) -> Range<u64> {
        let wanted = self.wanted();
        wanted.start + self.progress.done_bytes..wanted.end
    }

    /// The block of the next byte, or `None` at the end.
    pub(super) fn next_block(&self) -> Option<BlockIndex> {
        let rest = self.rest();
        if rest.is_empty() {
            return None;
        }
        self.meta.layout.block_at(rest.start)
    }

    /// Sets a length that only the end of the content has shown.
    pub(super) fn end_at(&mut self, length: u64) -> Result<(), GetError> {
        self.meta.layout = self.meta.layout.ended_at(length);
        if self.sink.may_be_shown_again() {
            self.to.tell(GetEvent::Started(self.started()))?;
        }
        Ok(())
    }

    /// Hashes and returns those of the `bytes` at offset `at` that come next. They must be [sent](Self::send) before any
    /// others are taken, and must leave no gap.
    pub(super) fn take(&mut self, at: u64, bytes: &Bytes, origin: ByteOrigin) -> Bytes {
        let rest = self.rest();
        let index = |offset: u64| {
            let index = usize::try_from(offset.saturating_sub(at));
            index.map_or(bytes.len(), |index| index.min(bytes.len()))
        };
        let next = bytes.slice(index(rest.start)..index(rest.end));
        self.hasher.update(&next);
        if let Some(git) = &mut self.git {
            git.update(&next);
        }
        let count = next.len() as u64;
        self.progress.done_bytes += count;
        match origin {
            ByteOrigin::Cache => self.progress.from_cache += count,
            ByteOrigin::Peers => self.progress.from_peers += count,
            ByteOrigin::Source => self.progress.from_source += count,
        }
        next
    }

    /// Delivers the bytes that were taken last.
    pub(super) async fn send(&mut self, bytes: Bytes) -> Result<(), GetError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = self.rest().start;
        let fresh = end - bytes.len() as u64..end;
        let progress = self.progress(vec![fresh.clone()]);
        let to = self.to;
        self.sink
            .write(fresh.start, bytes, || to.tell(progress))
            .await
    }

    /// Tells the caller that the download goes on, although its next byte is missing.
    pub(super) fn keep_alive(&self) -> Result<(), GetError> {
        self.to.tell(self.progress(Vec::new()))
    }

    fn progress(&self, runs: Vec<Range<u64>>) -> GetEvent {
        let wanted = self.wanted();
        GetEvent::Progress(GetProgress {
            length: self.meta.layout.length().map(|_| wanted.end - wanted.start),
            contiguous: self.rest().start,
            runs,
            ..self.progress.clone()
        })
    }

    /// The digest of the bytes so far, if one is expected.
    pub(super) fn digest(&self) -> Option<Digest> {
        self.hasher.clone().finish().into_iter().next()
    }

    /// Compares all bytes with the hub's git digest, if there is one.
    pub(super) async fn verify_git(&self) -> Result<(), GetError> {
        if let Some(git) = &self.git {
            let read = self.to.request.for_source(Extent::Probe, Vec::new());
            let may_ask = self.to.request.source != SourcePolicy::Never;
            self.to.context.source.verify(&read, git, may_ask).await?;
        }
        Ok(())
    }

    /// Compares all bytes with the expected digests.
    pub(super) fn verify(&self) -> Result<(), GetError> {
        for (expected, got) in self.expected.iter().zip(self.hasher.clone().finish()) {
            if got != *expected {
                let (expected, got) = (expected.to_string(), got.to_string());
                return Err(GetError::DigestMismatch { expected, got });
            }
        }
        Ok(())
    }

    pub(super) fn summary(&self) -> GetSummary {
        let digest = self.digest();
        GetSummary {
            bytes: self.progress.done_bytes,
            seconds: (Clock::now() - self.to.began).as_secs_f64(),
            from_peers: self.progress.from_peers,
            from_source: self.progress.from_source,
            from_cache: self.progress.from_cache,
            digest_checked: digest.is_some() && self.verify().is_ok(),
            digest,
            ..GetSummary::default()
        }
    }
}
