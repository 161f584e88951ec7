//! The verified blocks of files that the store has no room for. They stay in memory while a reader is near them.
//!
//! Each reader has a [`Cursor`]. The loop divides one budget among the cursors, and tells the tracker what to fetch.
//!
//! All windows share 64 MiB, half of it for blocks that the callers have passed. Hosts that stream the same part divide
//! its blocks by a hash, and pass them to each other; they stop waiting for one that lags. A host with a window returns
//! its leases, and tells the coordinator only of stored blocks (`tracker/src/session/memory_window.rs`).

mod inherited_read;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::Now;
use dfnode_store::{Progress, ReadError, Store};
use dfnode_tracker::{
    BlockIndex, BlockSet, LocalTracker, Meta, PeerAvailability, TaskId, VersionId, WaitReason,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use self::inherited_read::InheritedSourceRead;

/// The memory of all windows. Half is for blocks ahead of the readers, and half keeps passed ones for neighbours.
const MAX_WINDOW_BYTES: u64 = 64 * 1024 * 1024;
/// A reader has its window moved after this many bytes.
const STEP_BYTES: u64 = 512 * 1024;
/// How often a waiting reader asks whether its block will come. The period grows by an eighth with each question.
const POLL_PERIOD: Duration = Duration::from_millis(25);
const MAX_POLL_PERIOD: Duration = Duration::from_millis(500);
/// Maximum number of remembered versions that have not matched their digest. The oldest goes first.
const MAX_SPOILT: usize = 256;

type Key = (TaskId, VersionId);

/// All windows and cursors of a node.
#[derive(Default)]
pub(crate) struct Windows {
    state: Mutex<State>,
    moved: Notify,
    /// Wakes the reads that wait for the cursors.
    followed: Notify,
}

#[derive(Default)]
struct State {
    open: BTreeMap<Key, BTreeMap<BlockIndex, Bytes>>,
    brought: BTreeMap<Key, InheritedSourceRead>,
    places: BTreeMap<u64, CursorPosition>,
    last_number: u64,
    spoilt: VecDeque<Key>,
}

/// Where a cursor is.
struct CursorPosition {
    key: Key,
    block_bytes: u64,
    /// The blocks that it has yet to read.
    rest: Range<u32>,
    /// The block at which its window must move again.
    moves_at: u32,
    availability: PeerAvailability,
    /// Whether one of its blocks has arrived since it last asked.
    has_gained: bool,
    /// Its place in the line for memory, while it lacks its block.
    turn: Option<u64>,
    changed: Arc<Notify>,
}

/// All cursors of one window.
#[derive(Default)]
pub(super) struct Readers {
    /// The sum of their offsets.
    pub(super) passed_bytes: u64,
    /// `None` if they wait only for their callers.
    pub(super) wait_reason: Option<WaitReason>,
}

/// Keeps a window open.
pub(super) struct WindowGuard {
    windows: Arc<Windows>,
    key: Key,
}

/// Reads the blocks of one version in order, from the store or from its window.
pub(super) struct Cursor {
    windows: Arc<Windows>,
    store: Store,
    key: Key,
    number: u64,
    changed: Arc<Notify>,
    written: Option<watch::Receiver<Progress>>,
    /// Whether the store has gained a block since [`Self::take_gain`].
    has_stored: bool,
    /// Whether the last block came from a read that [feeds the window](inherited_read).
    pub(super) was_brought: bool,
    poll_period: Duration,
}

impl Windows {
    /// Opens the window of a version, which must have none.
    pub(super) fn open(self: &Arc<Self>, task: TaskId, version: VersionId) -> WindowGuard {
        let key = (task, version);
        self.state.lock().open.insert(key, BTreeMap::new());
        self.moved.notify_one();
        WindowGuard {
            windows: Arc::clone(self),
            key,
        }
    }

    /// A cursor for these `blocks`. The version need not have a window.
    pub(super) fn cursor(
        self: &Arc<Self>,
        store: &Store,
        task: TaskId,
        meta: &Meta,
        blocks: Range<u32>,
    ) -> Cursor {
        let key = (task, meta.version);
        let changed = Arc::<Notify>::default();
        let place = CursorPosition {
            key,
            block_bytes: meta.layout.block_bytes().into(),
            moves_at: blocks.start,
            rest: blocks,
            availability: PeerAvailability::Unknown,
            has_gained: false,
            turn: None,
            changed: Arc::clone(&changed),
        };
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.places.insert(number, place);
        Cursor {
            windows: Arc::clone(self),
            store: store.clone(),
            key,
            number,
            changed,
            written: None,
            has_stored: false,
            was_brought: false,
            poll_period: POLL_PERIOD,
        }
    }

    /// Reads a block from its window or from the store.
    pub(super) async fn read(
        &self,
        store: &Store,
        key: Key,
        block: BlockIndex,
    ) -> Result<Bytes, ReadError> {
        match self.get(key, block) {
            Some(bytes) => Ok(bytes),
            None => store.read(key.0, key.1, block).await,
        }
    }

    fn get(&self, key: Key, block: BlockIndex) -> Option<Bytes> {
        self.state.lock().open.get(&key)?.get(&block).cloned()
    }

    fn get_brought(&self, key: Key, block: BlockIndex) -> Option<Bytes> {
        let state = self.state.lock();
        state.brought.get(&key)?.blocks.get(&block).cloned()
    }

    /// Notes that the peers' blocks of a version have not matched its digest. Finding the wrong one takes the whole file.
    pub(super) fn spoil(&self, task: TaskId, version: VersionId) {
        let spoilt = &mut self.state.lock().spoilt;
        spoilt.truncate(MAX_SPOILT - 1);
        spoilt.push_front((task, version));
    }

    pub(super) fn is_spoilt(&self, task: TaskId, version: VersionId) -> bool {
        self.state.lock().spoilt.contains(&(task, version))
    }

    /// How the readers of a task's window are doing, if it has any.
    pub(super) fn readers_of(&self, task: TaskId) -> Option<Readers> {
        let state = self.state.lock();
        let mut found: Option<Readers> = None;
        for place in state.places.values() {
            if place.key.0 != task || !state.open.contains_key(&place.key) {
                continue;
            }
            let readers = found.get_or_insert_default();
            readers.passed_bytes += u64::from(place.rest.start) * place.block_bytes;
            if place.turn.is_some() {
                let brought = state.brought.get(&place.key);
                let is_fed = brought.is_some_and(|it| it.rest.contains(&place.rest.start));
                let is_absent = place.availability == PeerAvailability::Absent;
                readers.wait_reason = Some(if is_fed || is_absent {
                    WaitReason::Source
                } else {
                    WaitReason::Peers
                });
            }
        }
        found
    }

    /// Waits until [`Self::follow_cursors`] is due.
    pub(super) async fn moved(&self) {
        self.moved.notified().await;
    }

    /// Moves every window to its cursors, and tells those whether their next block will come.
    pub(super) fn follow_cursors(&self, now: Now, tracker: &mut LocalTracker) {
        let mut state = self.state.lock();
        for (task, wanted, dropped) in state.divide() {
            tracker.move_window(now, &task, wanted, &dropped);
        }
        self.followed.notify_waiters();
        let State {
            brought, places, ..
        } = &mut *state;
        for place in places.values_mut() {
            let (task, next) = (place.key.0, place.rest.start);
            let of = |block| tracker.availability(now, &task, BlockIndex(block));
            let mut found = of(next);
            // If no host has taken the lease that the read returned, none reads the blocks after it.
            if found == PeerAvailability::Unknown
                && brought
                    .get(&place.key)
                    .is_some_and(|it| it.rest.end == next)
                && next.checked_sub(1).map(of) == Some(PeerAvailability::Absent)
            {
                found = PeerAvailability::Absent;
            }
            if std::mem::replace(&mut place.availability, found) != found {
                place.changed.notify_one();
            }
        }
    }
}

impl State {
    /// Gives each cursor an equal share of the memory. If that is less than a block, those that wait take turns. Returns the
    /// wanted and the dropped blocks of each window.
    fn divide(&mut self) -> Vec<(TaskId, BlockSet, BlockSet)> {
        let places = self.places.values();
        let readers = places.filter(|place| self.open.contains_key(&place.key));
        let share = MAX_WINDOW_BYTES / readers.count().max(1) as u64;
        let mut left = MAX_WINDOW_BYTES;
        let mut plans: BTreeMap<Key, (BlockSet, BlockSet)> = BTreeMap::new();
        let mut nearby: BTreeMap<Key, (u32, BlockSet)> = BTreeMap::new();
        let mut line: Vec<&mut CursorPosition> = self.places.values_mut().collect();
        line.sort_by_key(|place| place.turn.unwrap_or(u64::MAX));
        for place in line {
            let Some(blocks) = self.open.get(&place.key) else {
                continue;
            };
            let count = share.max(place.block_bytes).min(left) / place.block_bytes;
            left -= count * place.block_bytes;
            let count = u32::try_from(count).unwrap_or(0);
            let next = place.rest.start;
            let (wanted, kept) = plans.entry(place.key).or_default();
            wanted.insert_run(next..place.rest.end.min(next + count.div_ceil(2)));
            // A window that has just shrunk gives up passed blocks first.
            let near = BlockIndex(next.saturating_sub(count / 2))..BlockIndex(next + count);
            let (front, all_near) = nearby.entry(place.key).or_default();
            *front = next.max(*front);
            all_near.insert_run(near.start.0..near.end.0);
            for (block, _) in blocks.range(near).rev().take(count as usize) {
                kept.insert(*block);
            }
            let step = u32::try_from(STEP_BYTES / place.block_bytes).unwrap_or(0);
            place.moves_at = next + step.min(count / 8).max(1);
        }
        for (key, (front, near)) in nearby {
            if let Some(brought) = self.brought.get_mut(&key) {
                brought.follow(front, &near);
            }
        }
        let moves = self.open.iter_mut().map(|(key, blocks)| {
            let (wanted, kept) = plans.remove(key).unwrap_or_default();
            let dropped = blocks.extract_if(.., |block, _| !kept.contains(*block));
            let dropped: BlockSet = dropped.map(|(block, _)| block).collect();
            (key.0, wanted, dropped)
        });
        moves.collect()
    }
}

impl WindowGuard {
    /// Adds a verified block. The tracker accepts only those that the window wants.
    pub(super) fn put(&self, block: BlockIndex, bytes: Bytes) {
        let mut state = self.windows.state.lock();
        if let Some(blocks) = state.open.get_mut(&self.key) {
            blocks.insert(block, bytes);
        }
        for place in state.places.values_mut() {
            place.has_gained |= place.key == self.key && place.rest.contains(&block.0);
            if place.key == self.key && place.rest.start == block.0 {
                place.changed.notify_one();
            }
        }
    }
}

impl Drop for WindowGuard {
    fn drop(&mut self) {
        let mut state = self.windows.state.lock();
        state.open.remove(&self.key);
        state.brought.remove(&self.key);
    }
}

impl Cursor {
    /// Moves forward to `block`, and returns it if it is here.
    pub(super) async fn read(&mut self, block: BlockIndex) -> Result<Bytes, ReadError> {
        self.move_to(block, false);
        self.written = self.store.progress(self.key.0);
        let brought = self.windows.get_brought(self.key, block);
        self.was_brought = brought.is_some();
        let read = match brought {
            Some(bytes) => Ok(bytes),
            None => self.windows.read(&self.store, self.key, block).await,
        };
        if read.is_ok() {
            self.poll_period = POLL_PERIOD;
            self.move_to(block, true);
        }
        read
    }

    fn move_to(&self, block: BlockIndex, has_it: bool) {
        let state = &mut *self.windows.state.lock();
        state.last_number += 1;
        if let Some(place) = state.places.get_mut(&self.number) {
            place.rest.start = block.0;
            place.turn = if has_it {
                None
            } else {
                place.turn.or(Some(state.last_number))
            };
            if block.0 >= place.moves_at {
                self.windows.moved.notify_one();
            }
        }
    }

    /// Whether the next block will come without a read of the caller's own.
    pub(super) fn availability(&self) -> PeerAvailability {
        let state = self.windows.state.lock();
        let Some(place) = state.places.get(&self.number) else {
            return PeerAvailability::Unknown;
        };
        let brought = state.brought.get(&self.key);
        if brought.is_some_and(|it| it.has_or_expects(BlockIndex(place.rest.start))) {
            return PeerAvailability::Certain;
        }
        place.availability
    }

    /// Whether one of its blocks has arrived since the last call.
    pub(super) fn take_gain(&mut self) -> bool {
        let has_stored = std::mem::take(&mut self.has_stored);
        let mut state = self.windows.state.lock();
        let place = state.places.get_mut(&self.number);
        place.is_some_and(|place| std::mem::take(&mut place.has_gained)) || has_stored
    }

    /// The longest time that [`Self::changed`] will wait.
    pub(super) const fn poll_period(&self) -> Duration {
        self.poll_period
    }

    /// Waits briefly for the next block, or for news of it. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let written = self.written.take();
        tokio::select! {
            () = self.changed.notified() => {}
            Some(()) = async move { written?.changed().await.ok() } => self.has_stored = true,
            () = sleep(self.poll_period) => {
                self.poll_period = MAX_POLL_PERIOD.min(self.poll_period * 9 / 8);
                self.windows.moved.notify_one();
            }
        }
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.windows.state.lock().places.remove(&self.number);
        self.windows.moved.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_readers_stays_within_the_budget() {
        let key = (TaskId::from_bytes([1; 32]), VersionId::from_bytes([2; 32]));
        let block_bytes = 4 << 20;
        for readers in [1, 3, 16, 100] {
            let mut state = State::default();
            for number in 0..readers {
                let place = CursorPosition {
                    key,
                    block_bytes,
                    rest: number * 100..10_000,
                    moves_at: 0,
                    availability: PeerAvailability::Near,
                    has_gained: false,
                    turn: (number == readers - 1).then_some(1),
                    changed: Arc::default(),
                };
                state.places.insert(number.into(), place);
            }
            state.open.insert(key, BTreeMap::new());
            for next in 0..50 {
                let (_, wanted, _) = state.divide().remove(0);
                assert!(wanted.contains(BlockIndex((readers - 1) * 100 + next)));
                let blocks = state.open.get_mut(&key).unwrap();
                blocks.extend(wanted.iter().map(|block| (block, Bytes::new())));
                assert!(blocks.len() as u64 * block_bytes <= MAX_WINDOW_BYTES);
                for place in state.places.values_mut() {
                    place.rest.start += 1;
                }
            }
        }
    }
}
