//! Derives a task's transfer concurrency from this node's progress relative to its neighbours.
//!
//! A host that falls behind while its messages queue uploads four blocks at once, and requests twelve. Its uploads
//! would otherwise fill a deep outgoing queue, where its own requests wait.

use std::time::Duration;

use dfnode_gossip::Now;

/// The base number of concurrent transfers per direction. Few transfers keep the latency per block low, which is what
/// limits a small swarm.
pub(super) const FEW_TRANSFERS: usize = 4;
/// One transfer is added per this much offer latency, to keep the link busy.
const ANSWER_STEP: Duration = Duration::from_millis(1);
/// A node is behind if its rate is below this fraction of the fastest rate.
const BEHIND: f64 = 0.9;
/// A node that is behind and has at least this many partners uses all of its host's slots.
pub(super) const MANY_PARTNERS: usize = 8;
/// The transfer limit of a node that is waiting for the source. Fewer transfers deliver each new block sooner.
const SOURCE_BOUND_TRANSFERS: usize = 8;
/// With this many partners, [`SOURCE_BOUND_TRANSFERS`] does not apply: in a large swarm, other nodes always compete for
/// the links.
const LARGE_SWARM: usize = 16;
/// From this rate on, in bytes per second, a few blocks pass faster than a thread's time slice. Both ends stay busy
/// only with all slots.
const FAST_LINK_RATE: f64 = 250e6;
/// The lower bound on the fastest rate, in blocks per second.
const LEAST_RATE: f64 = 1.0;
/// A link is weak if the node both gains and holds less than this fraction of a partner's blocks.
const WEAK: f64 = 0.3;
/// Minimum observation time before a link counts as weak.
const WEAK_AFTER: Duration = Duration::from_millis(500);
/// Minimum number of blocks that the partner must have gained. Blocks arrive in bursts of about a dozen, so smaller
/// samples are noisy.
const MIN_SAMPLE_BLOCKS: u32 = 48;
/// Offers that take this much longer than the fastest one wait in a queue.
const QUEUE_DELAY: Duration = Duration::from_millis(10);
/// With faster answers, one open offer at a time moves even the smallest blocks at over 100 Mbit/s.
const NEAR_ANSWER: Duration = Duration::from_millis(2);
/// The initial estimate of the offer latency.
const FIRST_ANSWER: Duration = Duration::from_millis(4);

#[derive(Debug)]
pub(super) struct Concurrency {
    /// The peak number of partners since this node or one of them started downloading.
    pub(super) partners: usize,
    /// The best rate of a neighbour or this node when partners were last counted, in blocks a second.
    pub(super) fastest: f64,
    /// This node's rate, in blocks per second.
    rate: f64,
    /// Whether block rates show this host's link to be much slower than others'.
    pub(super) weak: bool,
    /// The size of the task's blocks, or 0 while it is unknown.
    pub(super) block_bytes: u32,
    /// The moving average of the time from an offer to its response.
    pub(super) answer: Duration,
    /// The shortest such time.
    least_answer: Duration,
    /// The transfers that are added for the [distance](super::round_trips) to the neighbours.
    pub(super) for_distance: usize,
}

impl Concurrency {
    pub(super) const fn new() -> Self {
        Self {
            partners: 0,
            fastest: LEAST_RATE,
            rate: LEAST_RATE,
            weak: false,
            block_bytes: 0,
            answer: FIRST_ANSWER,
            least_answer: Duration::MAX,
            for_distance: 0,
        }
    }

    /// Records this node's rate and the best of `all`, the rates of all downloading nodes including this one.
    pub(super) fn compare(&mut self, rate: f64, all: impl Iterator<Item = f64>) {
        self.rate = rate;
        self.fastest = all.fold(LEAST_RATE, f64::max);
    }

    pub(super) fn note_answer(&mut self, took: Duration) {
        self.answer = (self.answer * 7 + took) / 8;
        self.least_answer = self.least_answer.min(took);
    }

    /// Whether this node's messages wait in a queue. Distance alone delays all of them alike.
    pub(super) fn is_queued(&self) -> bool {
        self.answer.saturating_sub(self.least_answer) >= QUEUE_DELAY
    }

    /// Whether answers are late by distance alone, so that only several open offers fill a link. That is assumed until
    /// the first answer.
    pub(super) fn is_only_distant(&self) -> bool {
        self.least_answer >= NEAR_ANSWER && !self.is_queued()
    }

    /// The task's limit on concurrent transfers per direction. It grows with the number of partners.
    ///
    /// Losing neighbours does not lower the limit. The remaining ones divide their bandwidth among as many transfers as
    /// before, so fewer transfers would mean less throughput. For the same reason, a node that is behind has no limit:
    /// the last host to join a large swarm has only its eight initial neighbours.
    ///
    /// A small swarm that waits for the source uses few transfers, because a block that shares a link with a dozen
    /// others is delayed at every hop.
    ///
    /// Otherwise there is no limit once this node or a neighbour reaches [`FAST_LINK_RATE`].
    ///
    /// A host with a weak link uses few. A dozen parallel blocks would each take seconds, and the blocks that only
    /// this host has would not spread.
    ///
    /// Distance raises each of these limits. It adds little on a weak link, because it depends on the rate.
    pub(super) fn max_transfers(&self, wants: bool, caught_up: bool) -> usize {
        if wants && self.weak {
            return FEW_TRANSFERS + self.for_distance;
        }
        let is_behind = wants && self.rate < BEHIND * self.fastest;
        if is_behind && self.partners >= MANY_PARTNERS {
            return usize::MAX;
        }
        let most = if caught_up && self.partners < LARGE_SWARM {
            SOURCE_BOUND_TRANSFERS + self.for_distance
        } else {
            usize::MAX
        };
        if self.fastest * f64::from(self.block_bytes) >= FAST_LINK_RATE {
            return most;
        }
        let waiting = self.answer.as_micros() / ANSWER_STEP.as_micros();
        let few = FEW_TRANSFERS.saturating_add(usize::try_from(waiting).unwrap_or(usize::MAX));
        let near = few.max(self.partners * 2 / 3);
        near.saturating_add(self.for_distance).min(most)
    }
}

/// The block counts of a partner and this node at their handshake.
///
/// Only blocks gained since then indicate link speed. Overall averages do not: an early node may have waited for a slow
/// source, and a resuming node starts with many blocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlockCountsAtHandshake {
    pub(super) at: Now,
    pub(super) theirs: u32,
    pub(super) ours: u32,
}

impl BlockCountsAtHandshake {
    /// Whether the current block counts show that this node's link is weak.
    pub(super) fn shows_weakness(&self, now: Now, theirs: u32, ours: u32) -> bool {
        let got = theirs.saturating_sub(self.theirs);
        let is_less = |ours: u32, theirs: u32| f64::from(ours) < WEAK * f64::from(theirs);
        got >= MIN_SAMPLE_BLOCKS
            && now.saturating_since(self.at) >= WEAK_AFTER
            && is_less(ours.saturating_sub(self.ours), got)
            && is_less(ours, theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(partners: usize, rate: f64, fastest: f64) -> Concurrency {
        let mut concurrency = Concurrency::new();
        concurrency.partners = partners;
        concurrency.compare(rate, [fastest, rate].into_iter());
        concurrency
    }

    #[test]
    fn concurrency_grows_with_offer_latency() {
        let mut concurrency = Concurrency::new();
        let limits = [0, 3, 20].map(|millis| {
            for _ in 0..200 {
                concurrency.note_answer(Duration::from_millis(millis));
            }
            concurrency.max_transfers(false, false)
        });
        assert_eq!(
            limits,
            [4, 6, 23],
            "the mean comes near what is measured from below"
        );
    }

    #[test]
    fn a_queue_is_told_from_distance() {
        let mut concurrency = Concurrency::new();
        let queued = [40, 45, 90, 40].map(|millis| {
            for _ in 0..50 {
                concurrency.note_answer(Duration::from_millis(millis));
            }
            concurrency.is_queued()
        });
        assert_eq!(queued, [false, false, true, false]);
    }

    #[test]
    fn a_lagging_node_uses_all_slots() {
        let slower = among(8, 80.0, 100.0);
        assert_eq!(
            [false, true].map(|wants| slower.max_transfers(wants, false)),
            [8, usize::MAX]
        );
        assert_eq!(
            among(8, 95.0, 100.0).max_transfers(true, false),
            8,
            "it is as fast as others"
        );
        assert_eq!(
            among(7, 80.0, 100.0).max_transfers(true, false),
            8,
            "a small crowd waits for each block"
        );
    }

    #[test]
    fn fast_links_use_all_slots() {
        let limits = [200.0, 2000.0].map(|rate| {
            let mut pair = among(1, rate, rate);
            pair.block_bytes = 512 * 1024;
            pair.max_transfers(true, false)
        });
        assert_eq!(limits, [8, usize::MAX]);
    }

    #[test]
    fn small_source_bound_swarms_use_few_transfers() {
        let limits =
            [15, 16].map(|partners| among(partners, 100.0, 100.0).max_transfers(true, true));
        assert_eq!(limits, [SOURCE_BOUND_TRANSFERS, 10]);
    }

    #[test]
    fn a_weak_host_makes_few_transfers_at_once() {
        let mut weak = among(30, 10.0, 100.0);
        weak.weak = true;
        assert_eq!(
            [false, true].map(|wants| weak.max_transfers(wants, false)),
            [20, FEW_TRANSFERS]
        );
    }

    #[test]
    fn distance_raises_every_limit() {
        let mut far = among(7, 100.0, 100.0);
        far.for_distance = 8;
        let limits = [false, true].map(|caught_up| far.max_transfers(true, caught_up));
        assert_eq!(limits, [16, 16]);
        far.weak = true;
        assert_eq!(far.max_transfers(true, false), 12);
    }

    #[test]
    fn a_much_slower_link_counts_as_weak() {
        let start = BlockCountsAtHandshake {
            at: Now::from_micros(0),
            theirs: 0,
            ours: 0,
        };
        let later = Now::from_micros(1_000_000);
        assert!(start.shows_weakness(later, 100, 10));
        assert!(!start.shows_weakness(later, 100, 50));
        assert!(!start.shows_weakness(Now::from_micros(400_000), 100, 10));
        assert!(
            !start.shows_weakness(later, 40, 0),
            "these are too few to tell"
        );
    }

    #[test]
    fn head_starts_do_not_imply_a_weak_link() {
        let at = Now::from_micros(0);
        let later = Now::from_micros(1_000_000);
        let first = BlockCountsAtHandshake {
            at,
            theirs: 0,
            ours: 500,
        };
        assert!(
            !first.shows_weakness(later, 400, 520),
            "the other catches up"
        );
        let beside_one_that_resumes = BlockCountsAtHandshake {
            at,
            theirs: 500,
            ours: 0,
        };
        assert!(!beside_one_that_resumes.shows_weakness(later, 540, 30));
    }
}
