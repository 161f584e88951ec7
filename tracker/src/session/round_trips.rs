//! Measures the round trip to the neighbours, and adds transfers for the time that blocks and messages spend on the way.
//!
//! A host has twelve slots for each direction, and a task uses four to twelve of them
//! (`tracker/src/session/concurrency.rs`). An upload holds its slot from the `Offer` until the lane's answer, which
//! takes two round trips besides its bytes, and more while TCP's window opens.
//!
//! If the round trip is 8 ms or more, a node therefore adds as many transfers as hold what it moves in four round
//! trips, up to 36 in all. At 100 Mbit/s and 40 ms, that is about eight blocks of 256 KiB. The round trip is the
//! shortest time from an `Offer` to its `Want`, or from a `Want` to its block, so queues do not count. A node that has
//! not uploaded yet also times its `Hello`. The nearest neighbour decides, and the limit on a gateway's transfers
//! between zones does not grow.

use std::time::Duration;

/// A shorter round trip adds no transfers. A busy host takes a few milliseconds to answer at any distance.
const NEAR: Duration = Duration::from_millis(8);
/// Enough transfers are added to carry what the host moves in this many round trips. An upload's slot waits one round
/// trip for `Want`, one for the lane's answer, and up to four more while TCP's window opens. More transfers would only
/// delay each block.
const ROUND_TRIPS: u32 = 4;

/// What this node knows of the round trip to its nearest neighbour.
///
/// Only the shortest times count. All others include queues, which more transfers would lengthen.
#[derive(Debug)]
pub(super) struct MinRoundTrip {
    /// The shortest time from an offer to its `Want`, or from a `Want` to its block.
    least: Duration,
    /// The shortest time from this node's `Hello` to the neighbour's. It is too short if both greet at once, so it
    /// serves only a node that has not uploaded.
    greeting: Duration,
    has_uploaded: bool,
}

impl MinRoundTrip {
    pub(super) const fn new() -> Self {
        Self {
            least: Duration::MAX,
            greeting: Duration::MAX,
            has_uploaded: false,
        }
    }

    pub(super) fn note_greeting(&mut self, took: Duration) {
        self.greeting = self.greeting.min(took);
    }

    pub(super) fn note_answer(&mut self, took: Duration) {
        self.least = self.least.min(took);
        self.has_uploaded = true;
    }

    pub(super) fn note_block(&mut self, took: Duration) {
        self.least = self.least.min(took);
    }

    fn round_trip(&self) -> Option<Duration> {
        if self.has_uploaded {
            Some(self.least)
        } else {
            (self.greeting < Duration::MAX).then(|| self.least.min(self.greeting))
        }
    }

    /// The transfers of `run_bytes` each to add for a host that moves `rate` bytes per second.
    pub(super) fn transfers(&self, rate: u64, run_bytes: u64) -> usize {
        let Some(round_trip) = self.round_trip().filter(|time| *time >= NEAR) else {
            return 0;
        };
        let bytes = u128::from(rate) * round_trip.as_micros() * u128::from(ROUND_TRIPS) / 1_000_000;
        let transfers = bytes.checked_div(run_bytes.into()).unwrap_or(0);
        usize::try_from(transfers).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u64 = 250_000;
    const MBIT: u64 = 125_000;

    fn answered_after(millis: &[u64]) -> MinRoundTrip {
        let mut distance = MinRoundTrip::new();
        for millis in millis {
            distance.note_answer(Duration::from_millis(*millis));
        }
        distance
    }

    #[test]
    fn transfers_grow_with_round_trip_and_rate() {
        let at = |millis, mbit| answered_after(&[millis]).transfers(mbit * MBIT, BLOCK);
        assert_eq!([10, 40, 100].map(|millis| at(millis, 100)), [2, 8, 20]);
        assert_eq!([0, 10, 200].map(|mbit| at(40, mbit)), [0, 0, 16]);
    }

    #[test]
    fn queues_and_busy_hosts_add_nothing() {
        let distance = answered_after(&[90, 5, 120]);
        assert_eq!(distance.transfers(10_000 * MBIT, BLOCK), 0);
    }

    #[test]
    fn a_greeting_counts_until_an_offer_is_answered() {
        let millis = Duration::from_millis;
        let mut distance = MinRoundTrip::new();
        distance.note_block(millis(60));
        assert_eq!(distance.round_trip(), None, "the link may just be slow");
        distance.note_greeting(millis(1));
        assert_eq!(distance.round_trip(), Some(millis(1)));
        distance.note_answer(millis(40));
        assert_eq!(distance.round_trip(), Some(millis(40)));
    }
}
