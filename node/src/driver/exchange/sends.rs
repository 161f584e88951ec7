//! Uploads blocks from the store to peers. The blocks of a run share one background task, so that they reach the lane
//! together.
//!
//! A block that waits to be written is sent from memory. The page cache is read in place, because a hand-over costs
//! more; a read that must open the file, wait for the disk, look up a digest or hash over 1 MiB goes to a blocking
//! thread.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dfnode_base::limits::{Limiter, TransferLimiter};
use dfnode_gossip::{Now, PeerId};
use dfnode_store::ReadError;
use dfnode_tracker::{BlockDigest, BlockIndex, LocalTracker, TaskId, VersionId, WHOLE_FILE};
use dfnode_transport::{BlockHeader, Link, SendBlockError, Throttle};
use futures::StreamExt as _;
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use rustix::io::Errno;
use tracing::{debug, trace};

use super::{Context, Exchange, Report};
use crate::driver::tasks::Tasks;
use crate::traces::ByteRoute;

/// No block joins a run of this length, because its task reads all blocks before the lane gets the first.
const FULL_RUN_BYTES: u32 = 1024 * 1024;

/// One block on its way to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::driver) struct SendKey {
    pub(in crate::driver) to: PeerId,
    pub(in crate::driver) task: TaskId,
    pub(in crate::driver) block: BlockIndex,
}

/// The uploads under way.
#[derive(Default)]
pub(in crate::driver) struct Sends {
    running: BTreeMap<SendKey, RunningUpload>,
    next: u64,
    /// The uploads that have no task yet.
    gathered: Option<UploadBatch>,
}

/// Uploads of one file to one peer.
struct UploadBatch {
    of: (PeerId, TaskId),
    bytes: u32,
    uploads: FuturesUnordered<Abortable<BoxFuture<'static, EndedUpload>>>,
}

/// An upload that has ended.
pub(in crate::driver) struct EndedUpload {
    pub(super) key: SendKey,
    pub(super) turn: u64,
    pub(super) sent: UploadOutcome,
}

struct RunningUpload {
    /// Distinguishes this upload from an earlier one of the same block, whose report may still be queued.
    turn: u64,
    abort: AbortHandle,
    limited: Option<ThrottledUpload>,
}

/// An upload's state under the upload limit.
struct ThrottledUpload {
    /// The share of the limit, which the blocks of one task for one peer have together.
    meter: Arc<TransferLimiter>,
    /// The bytes that the host's statistics already include.
    counted: Arc<AtomicU64>,
}

impl ThrottledUpload {
    /// A block may take many seconds under a limit, so its throttle counts the bytes as they leave. That excludes a whole
    /// file, whose trailer does not count.
    fn throttle(&self, context: Context, block: BlockIndex) -> Throttle {
        let counted = Arc::clone(&self.counted);
        Throttle::new(Arc::clone(&self.meter), move |bytes| {
            if block != WHOLE_FILE {
                counted.fetch_add(bytes, Ordering::Relaxed);
                context.stats.to_peers.add(bytes);
            }
        })
    }
}

impl Sends {
    /// How many uploads are under way.
    pub(in crate::driver) fn len(&self) -> usize {
        self.running.len()
    }

    /// Removes an upload that has ended. Returns its bytes that are already counted, or `None` if it was cancelled or
    /// replaced.
    pub(super) fn end(&mut self, key: SendKey, turn: u64) -> Option<u64> {
        if self.running.get(&key)?.turn != turn {
            return None;
        }
        let limited = self.running.remove(&key)?.limited;
        Some(limited.map_or(0, |it| it.counted.load(Ordering::Relaxed)))
    }

    /// The state of a new upload, if there is a limit.
    fn limit(&self, key: SendKey, limiter: &Limiter) -> Option<ThrottledUpload> {
        if limiter.is_unlimited() {
            return None;
        }
        let [first, last] = [BlockIndex(0), WHOLE_FILE].map(|block| SendKey { block, ..key });
        let mut others = self.running.range(first..=last);
        let meter = match others.find_map(|(_, other)| other.limited.as_ref()) {
            Some(other) => Arc::clone(&other.meter),
            None => Arc::new(TransferLimiter::new(limiter.clone())),
        };
        Some(ThrottledUpload {
            meter,
            counted: Arc::default(),
        })
    }

    /// The peers that are receiving uploads.
    pub(in crate::driver) fn receivers(&self) -> BTreeSet<PeerId> {
        self.running.keys().map(|key| key.to).collect()
    }
}

impl Exchange {
    /// Tells the tracker the current upload limit.
    pub(in crate::driver) fn report_upload_limit(&self, tracker: &mut LocalTracker) {
        let rate = self.context.limits.upload.rate();
        tracker.set_upload_limit(rate.and_then(|rate| NonZeroU64::new(rate.get())));
    }

    /// Prepares an upload, if there is a link to the receiver. It begins with [`Self::start_uploads`] at the latest.
    pub(in crate::driver) fn send_block(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &mut Tasks,
        link: Option<Link>,
        key: SendKey,
        version: VersionId,
    ) {
        let Some(link) = link else {
            tracker.handle_send_broken_off(now, key.to, &key.task, key.block);
            return;
        };
        self.context
            .traces
            .note(now, key.task, ByteRoute::To(key.to), 0);
        let context = self.context.clone();
        // Protect the task from eviction during the upload.
        let in_use = self.context.store.hold(key.task);
        let digest = tracker.digest(&key.task, key.block);
        let file = (key.block == WHOLE_FILE).then(|| tracker.file_trailer(&key.task, version));
        let delta = self.plan_delta(now, tasks, key, version).zip(digest);
        let limited = self.sends.limit(key, &context.limits.upload);
        let throttle = limited
            .as_ref()
            .map(|it| it.throttle(context.clone(), key.block));
        let turn = self.sends.next;
        self.sends.next += 1;
        let sending: BoxFuture<'static, EndedUpload> = Box::pin(async move {
            let _in_use = in_use;
            let throttle = throttle.as_ref();
            let sent = if let Some((delta, digest)) = delta
                && let Some(sent) = Box::pin(delta.send(&context, &link, throttle, digest)).await
            {
                sent
            } else {
                upload(
                    &context,
                    &link,
                    throttle,
                    key,
                    version,
                    digest,
                    file.flatten(),
                )
                .await
            };
            EndedUpload { key, turn, sent }
        });
        let (sending, abort) = abortable(sending);
        let of = (key.to, key.task);
        let is_closed = |run: &UploadBatch| run.of != of || run.bytes >= FULL_RUN_BYTES;
        if self.sends.gathered.as_ref().is_some_and(is_closed) {
            self.start_uploads();
        }
        let run = self.sends.gathered.get_or_insert_with(|| UploadBatch {
            of,
            bytes: 0,
            uploads: FuturesUnordered::new(),
        });
        run.bytes += tasks
            .meta(key.task)
            .map_or(FULL_RUN_BYTES, |meta| meta.layout.block_bytes());
        run.uploads.push(sending);
        let running = RunningUpload {
            turn,
            abort,
            limited,
        };
        if let Some(older) = self.sends.running.insert(key, running) {
            older.abort.abort();
        }
    }

    /// Starts the uploads that were prepared.
    pub(in crate::driver) fn start_uploads(&mut self) {
        let Some(UploadBatch { uploads, .. }) = self.sends.gathered.take() else {
            return;
        };
        let (context, count) = (self.context.clone(), uploads.len());
        self.context.spawn(async move {
            let uploads = uploads.filter_map(|ended| std::future::ready(ended.ok()));
            let mut uploads = uploads.ready_chunks(count);
            while let Some(ended) = uploads.next().await {
                context.report(Report::Sent(ended)).await;
            }
        });
    }

    /// Cancels an upload and resets its stream.
    pub(in crate::driver) fn stop_send(&mut self, key: SendKey) {
        if let Some(running) = self.sends.running.remove(&key) {
            running.abort.abort();
        }
    }

    /// An upload ended, of which `counted` bytes are already in the statistics.
    pub(super) fn handle_sent(
        &mut self,
        now: Now,
        tracker: &mut LocalTracker,
        tasks: &mut Tasks,
        key: SendKey,
        sent: UploadOutcome,
        counted: u64,
    ) {
        tasks.note_upload(key.task);
        if let UploadOutcome::All { bytes, saved } = sent {
            self.context.stats.saved_sending.add(saved);
            tasks.count_saved(&key.task, saved);
            self.context
                .stats
                .to_peers
                .add(bytes.saturating_sub(counted));
            self.peers.sent(key.to, bytes);
            self.context
                .traces
                .note(now, key.task, ByteRoute::To(key.to), bytes);
        }
        let SendKey { to, task, block } = key;
        match sent {
            UploadOutcome::All { .. } => tracker.handle_block_sent(now, to, &task, block, true),
            UploadOutcome::BrokenOff => tracker.handle_send_broken_off(now, to, &task, block),
            UploadOutcome::Unreadable => tracker.handle_block_sent(now, to, &task, block, false),
        }
    }
}

/// How an upload ended.
#[derive(Debug, Clone, Copy)]
pub(in crate::driver) enum UploadOutcome {
    /// The whole block was acknowledged. Compression `saved` so many of its `bytes`.
    All { bytes: u64, saved: u64 },
    /// The receiver did not want it any more, the link is gone, or this node has no descriptor left.
    BrokenOff,
    /// This node cannot send it.
    Unreadable,
}

/// Sends a block, or a whole `file` of so many blocks with its trailer.
async fn upload(
    context: &Context,
    link: &Link,
    throttle: Option<&Throttle>,
    key: SendKey,
    version: VersionId,
    digest: Option<BlockDigest>,
    file: Option<(u32, Vec<u8>)>,
) -> UploadOutcome {
    let SendKey { task, block, .. } = key;
    let read = match &file {
        Some(file) => context.store.read_all(task, version, file).await,
        None => {
            context
                .windows
                .read(&context.store, (task, version), block)
                .await
        }
    };
    let body = match read {
        Ok(bytes) => bytes,
        // A peer that is refused never asks for the block again. Without a refusal, its request times out.
        Err(ReadError::Io(error))
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::MFILE | Errno::NFILE)
            ) =>
        {
            debug!(task = %task.short(), %block, %error, "a block to upload cannot be read yet");
            return UploadOutcome::BrokenOff;
        }
        Err(error) => {
            debug!(task = %task.short(), %block, %error, "a block to upload cannot be read");
            if let ReadError::Damaged(block) = error {
                context.report(Report::Damaged { task, block }).await;
            }
            return UploadOutcome::Unreadable;
        }
    };
    let digest = digest.or_else(|| file.as_ref().map(|_| BlockDigest::of(&body)));
    let body = context.faults.on_upload(body);
    let bytes = body.len() as u64;
    let Ok(length) = u32::try_from(bytes) else {
        return UploadOutcome::Unreadable;
    };
    let frame = match digest.filter(|_| link.carries_compressed()) {
        Some(digest) => context.compression.frame_for(task, digest, &body).await,
        None => None,
    };
    let frame = frame.map(|frame| context.faults.on_upload(frame));
    let header = BlockHeader {
        task,
        version,
        block,
        length,
    };
    let timer = context.compression.time_upload();
    match transmit(link, throttle, header, body, frame).await {
        Ok(on_wire) => {
            timer.delivered(on_wire);
            UploadOutcome::All {
                bytes: bytes - file.map_or(0, |(_, trailer)| trailer.len() as u64),
                saved: bytes - on_wire as u64,
            }
        }
        Err(error) => {
            trace!(task = %task.short(), %block, %error, "upload ended early");
            UploadOutcome::BrokenOff
        }
    }
}

/// Sends the block's `frame` if possible, and else its `body`. Returns the length of what was sent.
async fn transmit(
    link: &Link,
    throttle: Option<&Throttle>,
    header: BlockHeader,
    body: Bytes,
    frame: Option<Bytes>,
) -> Result<usize, SendBlockError> {
    if let Some(frame) = frame
        && !link.overtakes(&header, throttle)
        && let Some(outcome) = link.send_compressed(header, &frame, throttle).await
    {
        return outcome.map(|()| frame.len());
    }
    link.send_plain(header, body, throttle).await?;
    Ok(header.length as usize)
}
