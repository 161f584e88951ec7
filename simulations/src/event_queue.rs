//! The event queue, ordered by time and then by insertion.
//!
//! This is a calendar queue: near events wait unsorted in a ring of buckets, and only the current bucket is sorted. Ten
//! thousand hosts have a million pending events, so a single heap would move twenty entries per pop.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// Each bucket covers 64 µs.
const BUCKET_BITS: u32 = 6;
/// The ring covers about one second.
const BUCKETS: u64 = 1 << 14;

#[derive(Debug)]
struct Due<T> {
    time: u64,
    sequence: u64,
    what: T,
}

impl<T> Due<T> {
    const fn bucket(&self) -> u64 {
        self.time >> BUCKET_BITS
    }
}

impl<T> PartialEq for Due<T> {
    fn eq(&self, other: &Self) -> bool {
        (self.time, self.sequence) == (other.time, other.sequence)
    }
}

impl<T> Eq for Due<T> {}

impl<T> PartialOrd for Due<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Due<T> {
    /// Reversed, so that the max-heap returns the earliest event.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.time, other.sequence).cmp(&(self.time, self.sequence))
    }
}

/// Pending events, keyed by virtual time in µs.
#[derive(Debug)]
pub(crate) struct EventQueue<T> {
    sequence: u64,
    /// The number of the current bucket.
    open: u64,
    /// The events of the current bucket.
    now: BinaryHeap<Due<T>>,
    buckets: Vec<Vec<Due<T>>>,
    /// Number of events in the ring.
    near: usize,
    /// Events beyond the last bucket.
    far: BinaryHeap<Due<T>>,
}

impl<T> Default for EventQueue<T> {
    fn default() -> Self {
        Self {
            sequence: 0,
            open: 0,
            now: BinaryHeap::new(),
            buckets: (0..BUCKETS).map(|_| Vec::new()).collect(),
            near: 0,
            far: BinaryHeap::new(),
        }
    }
}

impl<T> EventQueue<T> {
    pub(crate) fn put(&mut self, time: u64, what: T) {
        self.sequence += 1;
        self.insert(Due {
            time,
            sequence: self.sequence,
            what,
        });
    }

    fn insert(&mut self, due: Due<T>) {
        let bucket = due.bucket();
        if bucket <= self.open {
            self.now.push(due);
        } else if bucket < self.open + BUCKETS {
            self.bucket(bucket).push(due);
            self.near += 1;
        } else {
            self.far.push(due);
        }
    }

    fn bucket(&mut self, number: u64) -> &mut Vec<Due<T>> {
        let at = (number % BUCKETS) as usize;
        &mut self.buckets[at]
    }

    /// Releases unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.now.shrink_to_fit();
        self.far.shrink_to_fit();
        for bucket in &mut self.buckets {
            bucket.shrink_to_fit();
        }
    }

    pub(crate) fn take(&mut self) -> Option<(u64, T)> {
        while self.now.is_empty() {
            if self.near == 0 {
                self.open = self.far.peek()?.bucket();
            } else {
                self.open += 1;
            }
            let open = self.open;
            let mut due = std::mem::take(self.bucket(open));
            self.near -= due.len();
            self.now.extend(due.drain(..));
            *self.bucket(open) = due;
            let is_near = |due: &Due<T>| due.bucket() < open + BUCKETS;
            while self.far.peek().is_some_and(is_near)
                && let Some(due) = self.far.pop()
            {
                self.insert(due);
            }
        }
        self.now.pop().map(|due| (due.time, due.what))
    }
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::Rng;

    use super::*;

    /// Covers immediate events and events in the current bucket, in later buckets and beyond the ring.
    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let (mut queue, mut rng) = (EventQueue::default(), Rng::new(1));
        let mut planned: Vec<(u64, u64)> = Vec::new();
        let (mut now, mut number) = (0, 0);
        let mut taken = Vec::new();
        for round in 0..20_000 {
            if round < 12_000 {
                for _ in 0..rng.draw() % 4 {
                    let reach = [1, 40, 5_000, 900_000, 40_000_000][(rng.draw() % 5) as usize];
                    let time = now + rng.draw() % reach;
                    queue.put(time, number);
                    planned.push((time, number));
                    number += 1;
                }
            }
            if let Some((time, what)) = queue.take() {
                assert!(time >= now, "time goes on");
                now = time;
                taken.push((time, what));
            }
        }
        while let Some(due) = queue.take() {
            taken.push(due);
        }
        planned.sort_unstable();
        assert_eq!(taken.len(), planned.len());
        assert!(taken == planned, "the order is that of time and planning");
    }
}
