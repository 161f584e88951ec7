//! Compresses blocks for links that are slower than the compressor.
//!
//! The first node that sends a block compresses it into a zstd *frame*. Receivers keep the frame and pass it on as it
//! is. Digests are always those of the plain bytes. A [delta](DeltaRequest) is a frame too. A small one is used on
//! any link, and large ones only while they save more time on the link than it takes to make them.
//!
//! # Compression
//!
//! Blocks are compressed with zstd at level 1. Digests, cache, output and rate limits use the plain bytes, so all nodes
//! share one copy.
//!
//! - **When.** A node compresses while its uploads together run below about 1.3 Gbit/s, counting only time on the wire.
//!   The first blocks travel plain, as does one that is under 32 KiB or shrinks by less than a tenth.
//! - **Sampling.** After six blocks of a file in a row do not shrink, only one in 24 is tried, until one does.
//! - **Passing on.** Receivers pass on the first sender's frame. A node keeps frames for its latest 64 MiB of plain
//!   bytes, under the digest of what they decode to, so a wrong one never spreads.
//! - **Cost.** Compressing and decoding each add a pooled buffer, a zstd context and a trip to a blocking thread, on up
//!   to half of the processors. The compressor copies its result once.
//! - **Always plain** are blocks over QUIC or `dfnode-lane/1`. A node with `--no-compression` still accepts compressed
//!   blocks, so set it everywhere.
//!
//! # Deltas
//!
//! A delta is made once, passed on without a read of either version, and checked against the signed digest of the plain
//! bytes. An unchanged block takes under 100 bytes.
//!
//! - **When.** A delta *pays* if it has at most a quarter of its block's length, or if the link would need longer for
//!   the saved bytes than one processor needed to make it. After six blocks in a row whose deltas do not pay, the
//!   sender tries only one in 24, and those that match the base at four short places. A delta of over a sixteenth of
//!   its block must be a tenth shorter than the compressed block. The first blocks wait for the lane. Whatever rules
//!   out compression rules out deltas.
//! - **A wrong base.** The sender verifies the old bytes; the receiver verifies only the result. After a mismatch of a
//!   delta that it asked for, it blames nobody and asks for the whole block, and after 32 it asks for no more deltas.
//! - **Memory.** A kept delta counts with twice its length, and at least 32 KiB, among the 64 MiB of frames.

pub(crate) mod delta;
mod delta_inputs;
mod frame_cache;
mod link_speed;
mod sampling;
pub(crate) mod search;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::buffers::Buffer;
use dfnode_tracker::{BlockDigest, MIN_BLOCK_BYTES, TaskId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

pub use self::delta::{Base, BaseSearchScope, DeltaRequest};
pub use self::delta_inputs::BlockAndBaseReader;
use self::delta_inputs::MatchFinderCache;
use self::frame_cache::{Frames, Key, Slot};
use self::link_speed::LinkSpeed;
use self::sampling::{FrameKind, Sampling};
use self::search::Segment;

/// The fastest level that also shortens data without repetitions, such as the weights of a model.
const LEVEL: i32 = 1;
/// A frame is used only if it saves at least one byte in this many.
const MIN_SAVING: usize = 10;
/// A delta is small if it has at most one byte in this many of its block.
const SMALL_DELTA: usize = 4;

/// What a block's delta depends on, besides its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeltaKey {
    /// The block's task.
    pub task: TaskId,
    /// The earlier version.
    pub base: Base,
    /// The block's offset. Equal blocks have different deltas in different places.
    pub offset: u64,
}

/// Why a block travels whole although a delta was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoDelta {
    /// The sender does not compress.
    Off,
    /// No lane to the receiver carries compressed blocks.
    NoLane,
    /// The sender cannot read the base.
    NoBase,
    /// The delta is not shorter, or the file is only sampled.
    NoGain,
    /// The receiver got a delta that did not give the signed digest.
    Mismatch,
}

/// A node's state for compression, shared by its uploads.
pub struct Compression {
    is_enabled: Box<dyn Fn() -> bool + Send + Sync>,
    processors: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    finders: MatchFinderCache,
    frames: Frames,
    link: LinkSpeed,
    sampling: Sampling,
}

impl Compression {
    /// Unless `is_enabled`, the node sends only plain blocks. It still accepts compressed ones.
    pub fn new(is_enabled: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        let processors = available_parallelism().map_or(1, usize::from);
        Self {
            is_enabled: Box::new(is_enabled),
            processors: Arc::new(Semaphore::new(processors.div_ceil(2))),
            state: Mutex::default(),
        }
    }

    /// Returns the frame to send instead of `block`, if there is one or making one pays off.
    pub async fn frame_for(
        &self,
        task: TaskId,
        digest: BlockDigest,
        block: &Bytes,
    ) -> Option<Bytes> {
        let slot = self.slot_for(task, digest, block.len())?;
        let make = || async {
            let block = block.clone();
            let frame = self.in_background(move || compress(&block, digest)).await;
            self.lock()
                .sampling
                .note((task, FrameKind::Compressed), frame.is_some());
            frame
        };
        slot.get_or_init(make).await.clone()
    }

    fn slot_for(&self, task: TaskId, digest: BlockDigest, length: usize) -> Option<Slot> {
        if !(self.is_enabled)() || length < MIN_BLOCK_BYTES as usize {
            return None;
        }
        let (mut state, key) = (self.lock(), Key::Compressed(task, digest.0));
        state.frames.get(key).or_else(|| {
            let is_promising =
                state.link.is_slow() && state.sampling.is_due((task, FrameKind::Compressed));
            is_promising.then(|| state.frames.add(key, length))
        })
    }

    /// Returns the delta to send instead of a block of `length` bytes. Only if there is none yet, it reads `versions`.
    ///
    /// # Errors
    /// If the whole block must be sent.
    pub async fn delta_for(
        &self,
        of: DeltaKey,
        reach: BaseSearchScope,
        digest: BlockDigest,
        length: usize,
        versions: Option<impl BlockAndBaseReader>,
    ) -> Result<Bytes, NoDelta> {
        if !(self.is_enabled)() {
            return Err(NoDelta::Off);
        }
        let kind = match &versions {
            Some(versions) if of.offset >= versions.base_length() => FrameKind::Appended(of.base),
            _ => FrameKind::Delta(of.base, reach),
        };
        let (key, file) = (Key::Delta(of, reach, digest.0), (of.task, kind));
        let (slot, is_due) = {
            let mut state = self.lock();
            if let Some(delta) = state.frames.delta(of, reach, digest.0) {
                return Ok(delta);
            }
            match state.frames.get(key) {
                Some(slot) => (Some(slot), true),
                None if versions.is_none() => return Err(NoDelta::NoBase),
                None => (None, state.sampling.is_due(file)),
            }
        };
        if !is_due
            && let Some(versions) = versions.clone()
            && !self.is_similar(of, reach, length, versions).await
        {
            return Err(NoDelta::NoGain);
        }
        let slot = slot.unwrap_or_else(|| self.lock().frames.add(key, length));
        let make = move || async move {
            let versions = versions.ok_or(NoDelta::NoBase)?;
            let (delta, work) = self.make_delta(of, reach, versions).await?;
            let mut state = self.lock();
            let has_paid = delta.as_ref().is_some_and(|delta| {
                let saved = length.saturating_sub(delta.len());
                is_small(delta, length) || state.link.needs_longer(saved, work)
            });
            // The work is done, so even a delta that has not paid is sent.
            state.sampling.note(file, has_paid);
            state
                .frames
                .shrink(key, delta.as_ref().map_or(0, Bytes::len));
            Ok::<_, NoDelta>(delta)
        };
        let delta = slot.get_or_try_init(make).await?;
        delta.clone().ok_or(NoDelta::NoGain)
    }

    /// Whether a few bytes of the block promise a small delta. This finds the frozen layers between trained ones.
    async fn is_similar(
        &self,
        of: DeltaKey,
        reach: BaseSearchScope,
        length: usize,
        versions: impl BlockAndBaseReader,
    ) -> bool {
        let shifts = match reach {
            BaseSearchScope::InPlace => vec![0],
            BaseSearchScope::Anywhere => {
                let finder = self.lock().finders.get(of, versions.length());
                finder.likely_shifts(of.offset, versions.base_length())
            }
        };
        let probe = move || {
            shifts
                .into_iter()
                .find(|shift| delta_inputs::is_similar(&versions, of.offset, length, *shift))
        };
        self.in_background(probe).await.is_some()
    }

    /// Returns the delta unless it gains nothing, and the time for which it has occupied a processor.
    async fn make_delta(
        &self,
        of: DeltaKey,
        reach: BaseSearchScope,
        versions: impl BlockAndBaseReader,
    ) -> Result<(Option<Bytes>, Duration), NoDelta> {
        let block = versions.read_block().await.ok_or(NoDelta::NoBase)?;
        let mut work = Duration::ZERO;
        let found = match reach {
            BaseSearchScope::InPlace => Some(vec![Segment {
                length: block.len(),
                from: of.offset,
            }]),
            BaseSearchScope::Anywhere => {
                let finder = self.lock().finders.get(of, versions.length());
                let (versions, block) = (versions.clone(), block.clone());
                let search =
                    move || Some(delta_inputs::search(&versions, &finder, &block, of.offset));
                self.timed(&mut work, search).await.ok_or(NoDelta::Off)??
            }
        };
        let Some(segments) = found else {
            return Ok((None, work));
        };
        let old = delta_inputs::gather(&versions, &segments).await;
        let old = old.ok_or(NoDelta::NoBase)?;
        let make = move || delta::make(of.base, of.offset, &block, &segments, &old);
        let delta = self.timed(&mut work, make).await;
        Ok((delta, work))
    }

    /// Like [`Self::decode`], for a delta. `old` reads a span of the base, up to its end, and may block.
    pub async fn decode_delta(
        &self,
        of: DeltaKey,
        delta: Bytes,
        length: usize,
        old: impl Fn(Range<u64>) -> Option<Bytes> + Send + 'static,
    ) -> Option<(Bytes, BlockDigest)> {
        let (input, reach) = (delta.clone(), BaseSearchScope::of_delta(&delta)?);
        let apply = move || delta::apply(&input, of.offset, length, old);
        let (block, digest) = self.in_background(apply).await?;
        let (mut state, key) = (self.lock(), Key::Delta(of, reach, digest.0));
        if is_small(&delta, length) {
            for served in BaseSearchScope::ALL.into_iter().filter(|it| *it >= reach) {
                state
                    .sampling
                    .note((of.task, FrameKind::Delta(of.base, served)), true);
            }
        }
        let delta_bytes = delta.len();
        let _already_there = state.frames.add(key, length).set(Some(delta));
        state.frames.shrink(key, delta_bytes);
        Some((block, digest))
    }

    /// Decodes a peer's frame and keeps it for other peers. Returns the block and its digest, or `None` unless the
    /// frame holds exactly `length` bytes.
    pub async fn decode(
        &self,
        task: TaskId,
        frame: Bytes,
        length: usize,
    ) -> Option<(Bytes, BlockDigest)> {
        let input = frame.clone();
        let (block, digest) = self
            .in_background(move || decompress(&input, length))
            .await?;
        if (self.is_enabled)() {
            let mut state = self.lock();
            state.sampling.note((task, FrameKind::Compressed), true);
            // The key is the digest of what the frame really holds, so a wrong block is never passed on.
            let key = Key::Compressed(task, digest.0);
            let _already_there = state.frames.add(key, length).set(Some(frame));
        }
        Some((block, digest))
    }

    /// Starts to time an upload, which shows whether the link is slow.
    pub fn time_upload(&self) -> UploadTimer<'_> {
        self.lock().link.begin(Clock::now());
        UploadTimer {
            compression: self,
            delivered: 0,
        }
    }

    /// Like [`Self::time_upload`], for the delta of a block of `length` bytes. A small one would show only the latency.
    pub fn time_delta(&self, delta: &[u8], length: usize) -> Option<UploadTimer<'_>> {
        (!is_small(delta, length)).then(|| self.time_upload())
    }

    /// Frees the frames, and what searches have learnt, if none was used since the last call.
    pub fn release_idle(&self) {
        let mut state = self.lock();
        state.frames.release_idle();
        state.finders.release_idle();
    }

    /// Runs `work` in the background, and adds its time to `total`. Waiting for its turn does not count.
    async fn timed<T: Send + 'static>(
        &self,
        total: &mut Duration,
        work: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let measure = move || {
            let began = Clock::now();
            Some((work()?, Clock::now().saturating_since(began)))
        };
        let (result, took) = self.in_background(measure).await?;
        *total += took;
        Some(result)
    }

    async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let processor = Arc::clone(&self.processors).acquire_owned().await.ok()?;
        let done = spawn_blocking(move || {
            let _processor = processor;
            work()
        });
        match done.await {
            Ok(result) => result,
            // The runtime is shutting down. `None` would count against the peer.
            Err(_) => std::future::pending().await,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Counts the link as busy until it is dropped.
pub struct UploadTimer<'a> {
    compression: &'a Compression,
    delivered: usize,
}

impl UploadTimer<'_> {
    /// Ends an upload that put `bytes` on the wire.
    pub fn delivered(mut self, bytes: usize) {
        self.delivered = bytes;
    }
}

impl Drop for UploadTimer<'_> {
    fn drop(&mut self) {
        self.compression
            .lock()
            .link
            .end(Clock::now(), self.delivered);
    }
}

const fn is_small(delta: &[u8], block_bytes: usize) -> bool {
    delta.len() <= block_bytes / SMALL_DELTA
}

pub(crate) fn compress(block: &[u8], digest: BlockDigest) -> Option<Bytes> {
    let mut frame = Buffer::new(block.len() - block.len() / MIN_SAVING);
    let length = zstd::bulk::compress_to_buffer(block, &mut frame[..], LEVEL).ok()?;
    // The frame is kept under this digest, and the block may have been replaced since the digest was looked up.
    (BlockDigest::of(block) == digest).then(|| Bytes::copy_from_slice(&frame[..length]))
}

/// Decodes in one pass, so the output buffer is the only window, whatever size the frame asks for.
pub(crate) fn decompress(frame: &[u8], length: usize) -> Option<(Bytes, BlockDigest)> {
    let mut block = Buffer::new(length);
    let decoded = zstd::bulk::decompress_to_buffer(frame, &mut block[..]).ok()?;
    let digest = (decoded == length).then(|| BlockDigest::of(&block))?;
    Some((block.freeze(length), digest))
}
