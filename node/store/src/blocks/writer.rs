//! The write queue and the threads that copy blocks from memory to files.

use std::collections::{BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dfnode_base::ambient::Clock;
use dfnode_base::disk::is_full;
use dfnode_base::simulated;
use dfnode_tracker::{BlockIndex, DiskLimit};
use tokio::sync::{oneshot, watch};

use super::disk_rate::FullQueuePeriod;
use super::progress::WriteFailure;
use crate::entry::{BlockLocation, Entry, FileStamp, WriteOutcome};
use crate::inner::Inner;

/// Something to write to a task's file.
pub(crate) struct WriteJob {
    pub(crate) entry: Arc<Entry>,
    pub(crate) block: BlockIndex,
    pub(crate) part: BlockPart,
}

impl WriteJob {
    /// The generation of the file that it writes.
    fn generation(&self) -> Option<u64> {
        (!matches!(self.part, BlockPart::Subtrees)).then_some(self.entry.generation)
    }
}

/// The part of a block to write.
pub(crate) enum BlockPart {
    /// All of it; the entry has the bytes. Pending blocks that follow it share its write.
    Whole,
    /// Nothing; the block is only hashed for the file's digest, which any number of threads can do at once.
    Subtrees,
    /// A partial block, which readers do not see.
    Beginning {
        bytes: Bytes,
        /// Dropped when it is done.
        _done: oneshot::Sender<()>,
    },
}

/// The queue of write jobs. Producers bound its length by watching [`WriteQueue::waiting`].
pub(crate) struct WriteQueue {
    state: Mutex<State>,
    wake: Condvar,
    /// Every job with a lower ticket is done.
    low_water: watch::Sender<u64>,
    /// Bytes in memory that are in no file yet. It is negative while a writer has counted a block before its producer.
    waiting: watch::Sender<i64>,
    congestion: Mutex<FullQueuePeriod>,
}

struct State {
    jobs: VecDeque<(u64, WriteJob)>,
    in_flight: BTreeSet<u64>,
    /// Generations of the files being written. The kernel serializes writes to one file, so a second thread would only
    /// contend for its lock.
    busy: BTreeSet<u64>,
    /// While jobs are [gathered](WriteQueue::gather), the number of writers to wake afterwards.
    to_wake: Option<usize>,
    next: u64,
    stop: bool,
}

impl State {
    /// Takes the first job whose file is not being written, or that does not need its file.
    fn take(&mut self) -> Option<(u64, WriteJob)> {
        let is_free =
            |(_, job): &(u64, WriteJob)| job.generation().is_none_or(|it| !self.busy.contains(&it));
        let place = self.jobs.iter().position(is_free)?;
        let (ticket, job) = self.jobs.remove(place)?;
        self.in_flight.insert(ticket);
        self.busy.extend(job.generation());
        Some((ticket, job))
    }

    /// Whether the last job that waits is one for `file`.
    fn ends_with(&self, file: u64) -> bool {
        self.jobs
            .back()
            .is_some_and(|(_, last)| last.generation() == Some(file))
    }
}

impl WriteQueue {
    pub(crate) fn new() -> Self {
        let state = State {
            jobs: VecDeque::new(),
            in_flight: BTreeSet::new(),
            busy: BTreeSet::new(),
            to_wake: None,
            next: 0,
            stop: false,
        };
        Self {
            state: Mutex::new(state),
            wake: Condvar::new(),
            low_water: watch::Sender::new(0),
            waiting: watch::Sender::new(0),
            congestion: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues jobs of one file.
    pub(crate) fn push(&self, jobs: impl IntoIterator<Item = WriteJob>) {
        let mut state = self.lock();
        let mut needs_writer = false;
        for job in jobs {
            let ticket = state.next;
            state.next += 1;
            // A file's writer takes its further jobs without being woken.
            needs_writer |= job
                .generation()
                .is_none_or(|it| !state.ends_with(it) && !state.busy.contains(&it));
            state.jobs.push_back((ticket, job));
        }
        if let Some(to_wake) = &mut state.to_wake {
            *to_wake += usize::from(needs_writer);
        } else if needs_writer {
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Wakes no writer until the result is dropped.
    pub(crate) fn gather(&self) -> DeferredWakeGuard<'_> {
        self.lock().to_wake.get_or_insert(0);
        DeferredWakeGuard(self)
    }

    /// Whether blocks of this file wait for its writer, so that another thread has time to hash a new one.
    pub(crate) fn is_behind(&self, entry: &Entry) -> bool {
        let state = self.lock();
        state.busy.contains(&entry.generation) && state.ends_with(entry.generation)
    }

    /// The next job's ticket. When the low-water mark reaches it, all jobs pushed so far are done.
    pub(crate) fn next_ticket(&self) -> u64 {
        self.lock().next
    }

    pub(crate) fn low_water(&self) -> watch::Receiver<u64> {
        self.low_water.subscribe()
    }

    pub(crate) fn waiting(&self) -> watch::Receiver<i64> {
        self.waiting.subscribe()
    }

    pub(crate) fn count_waiting(&self, added: u64, freed: u64) {
        self.waiting.send_modify(|bytes| {
            *bytes += added.cast_signed() - freed.cast_signed();
            self.congestion().note(Clock::now(), *bytes, freed);
        });
    }

    pub(crate) fn disk_limit(&self) -> Option<DiskLimit> {
        self.congestion().limit(Clock::now())
    }

    fn congestion(&self) -> MutexGuard<'_, FullQueuePeriod> {
        (self.congestion.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Writers end once everything is written.
    pub(crate) fn stop(&self) {
        self.lock().stop = true;
        self.wake.notify_all();
    }

    fn take(&self) -> Option<(u64, WriteJob)> {
        let mut state = self.lock();
        loop {
            if let Some(taken) = state.take() {
                return Some(taken);
            }
            if state.stop && state.jobs.is_empty() {
                return None;
            }
            state = self
                .wake
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    fn done(&self, ticket: u64, file: Option<u64>) {
        let mut state = self.lock();
        state.in_flight.remove(&ticket);
        if let Some(file) = file {
            state.busy.remove(&file);
        }
        // This thread takes the file's next job itself, so the others need waking only at shutdown.
        if state.stop {
            self.wake.notify_all();
        }
        let queued = state.jobs.front().map_or(state.next, |(ticket, _)| *ticket);
        let low = state
            .in_flight
            .first()
            .map_or(queued, |first| queued.min(*first));
        self.low_water
            .send_if_modified(|water| std::mem::replace(water, low) != low);
    }
}

/// See [`WriteQueue::gather`].
pub(crate) struct DeferredWakeGuard<'a>(&'a WriteQueue);

impl Drop for DeferredWakeGuard<'_> {
    fn drop(&mut self) {
        let to_wake = self.0.lock().to_wake.take();
        match to_wake {
            None | Some(0) => {}
            Some(1) => self.0.wake.notify_one(),
            Some(_) => self.0.wake.notify_all(),
        }
    }
}

/// Writes until the queue is stopped and empty. One of several threads.
pub(crate) fn run(inner: &Inner) {
    while let Some((ticket, job)) = inner.queue.take() {
        match job.part {
            BlockPart::Subtrees => job.entry.hash_subtrees(job.block),
            BlockPart::Whole => write(inner, &job),
            BlockPart::Beginning { ref bytes, .. } => {
                check_before_write(&job.entry);
                if job.entry.write_begun(job.block, bytes) {
                    inner.committer.touch(&job.entry, bytes.len() as u64);
                }
            }
        }
        inner.queue.done(ticket, job.generation());
    }
}

/// Looks for an external modification, which the write would mask. The write reports any I/O error.
fn check_before_write(entry: &Entry) {
    let _ = entry.check(Clock::now());
}

fn write(inner: &Inner, job: &WriteJob) {
    let is_pending = matches!(job.entry.locate(job.block), BlockLocation::Memory(_));
    if !is_pending || job.entry.awaits_draft() {
        return;
    }
    job.entry.hash_subtrees(job.block);
    if let Some(count) = job.entry.write_outside(job.block) {
        return inner.written(&job.entry, count);
    }
    inner.reserve_late(&job.entry, job.block);
    check_before_write(&job.entry);
    while let Some(run) = job.entry.begin_write(job.block) {
        let outcome = job.entry.file().and_then(|file| {
            simulated::check_write(run.bytes)?;
            run.write_to(&file)?;
            FileStamp::of(&file)
        });
        let stamp = outcome.as_ref().ok().copied();
        let (mut done, mut is_left) = (0, false);
        for (block, bytes) in &run.blocks {
            match job
                .entry
                .end_write_if(*block, bytes, stamp.is_some(), stamp)
            {
                WriteOutcome::Done(count) => done += count,
                WriteOutcome::Again => is_left = true,
                WriteOutcome::Dropped => {}
            }
        }
        if done > 0 {
            inner.written(&job.entry, done);
        }
        match outcome {
            _ if !is_left => return,
            Ok(_) => {}
            Err(error) if is_full(error.kind()) && inner.evict_one() => {}
            Err(error) => {
                let is_no_room = is_full(error.kind()) || error.kind() == ErrorKind::FileTooLarge;
                let failure = if is_no_room {
                    WriteFailure::NoSpace
                } else {
                    WriteFailure::Io(error.to_string())
                };
                inner.fail(&job.entry, failure);
                return;
            }
        }
    }
}
