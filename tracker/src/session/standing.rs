//! How this node does beside its neighbours, and how many transfers a task therefore makes at once.

use std::time::Duration;

use dfnode_gossip::Now;

/// Uploads, and downloads, of one task at once with few neighbours whose answers come at once: each block then takes
/// less time on its way, which is what a small swarm waits for.
const FEW_TRANSFERS: usize = 4;
/// One more for each such time that an offer waits for its answer: the link must not wait with it.
const ANSWER_STEP: Duration = Duration::from_millis(1);
/// Whoever is slower than this share of the fastest is behind, …
const BEHIND: f64 = 0.9;
/// … and with so many partners, which have many others, makes as many transfers as its host has slots.
const MANY_PARTNERS: usize = 8;
/// Who has what was read so far waits for the source, and each new block comes the sooner of no more transfers than this, …
const WAITING: usize = 8;
/// … if there are fewer partners than this. In greater crowds others are never through, and take their share of all links.
const GREAT_CROWD: usize = 16;
/// The fastest is taken to get so many blocks a second at least.
const LEAST_RATE: f64 = 1.0;
/// Whose link is weak gets less than this share of what a partner gets, and has less than this share of what that one has, …
const WEAK: f64 = 0.3;
/// … when they have been acquainted for this long, …
const WEAK_AFTER: Duration = Duration::from_millis(500);
/// … and the partner got so many blocks meanwhile: they come a dozen together, and a few such rounds tell little.
const TELLING: u32 = 48;
/// How long an offer is taken to wait before the first was answered.
const FIRST_ANSWER: Duration = Duration::from_millis(4);

#[derive(Debug)]
pub(super) struct Standing {
    /// How many partners there were at most since somebody of them or this node began to want blocks.
    pub(super) partners: usize,
    /// The best rate of a neighbour or this node when partners were last counted, in blocks a second.
    pub(super) fastest: f64,
    /// And this node's own.
    rate: f64,
    /// Whether this host's link is much slower than those of others, as far as blocks tell.
    pub(super) weak: bool,
    /// How long offers wait for their answers.
    pub(super) answer: Duration,
}

impl Standing {
    pub(super) const fn new() -> Self {
        Self {
            partners: 0,
            fastest: LEAST_RATE,
            rate: LEAST_RATE,
            weak: false,
            answer: FIRST_ANSWER,
        }
    }

    /// Notes this node's rate, and those of everybody who wants blocks, itself included.
    pub(super) fn compare(&mut self, rate: f64, all: impl Iterator<Item = f64>) {
        self.rate = rate;
        self.fastest = all.fold(LEAST_RATE, f64::max);
    }

    pub(super) fn note_answer(&mut self, took: Duration) {
        self.answer = (self.answer * 7 + took) / 8;
    }

    /// Uploads, and downloads, of the task at once. With many neighbours more transfers find each other.
    ///
    /// Who lost neighbours has no fewer: those who are left share their links among as many as before, so that of few
    /// transfers too little would come. Nor has who fell behind, for the same reason: a host that came last to a great
    /// crowd has the eight neighbours that it was named, and nobody is named it.
    ///
    /// A small crowd that waits for the source needs few: a block that shares links with a dozen is late at every hop.
    ///
    /// A weak host makes few: of a dozen blocks that come together none would be there for seconds, and what it alone has
    /// would reach nobody.
    pub(super) fn max_transfers(&self, wants: bool, caught_up: bool) -> usize {
        if wants && self.weak {
            return FEW_TRANSFERS;
        }
        let is_behind = wants && self.rate < BEHIND * self.fastest;
        if is_behind && self.partners >= MANY_PARTNERS {
            return usize::MAX;
        }
        let most = if caught_up && self.partners < GREAT_CROWD {
            WAITING
        } else {
            usize::MAX
        };
        let waiting = self.answer.as_micros() / ANSWER_STEP.as_micros();
        let few = FEW_TRANSFERS.saturating_add(usize::try_from(waiting).unwrap_or(usize::MAX));
        few.max(self.partners * 2 / 3).min(most)
    }
}

/// How many blocks a partner and this node had when they got to know each other.
///
/// What each has got since tells of their links; how long each has been at it does not: whoever came first to a slow source has
/// waited for it, and whoever resumes brings much along.
#[derive(Debug, Clone, Copy)]
pub(super) struct Start {
    pub(super) at: Now,
    pub(super) theirs: u32,
    pub(super) ours: u32,
}

impl Start {
    /// Whether the partner, who has so many blocks now, shows that the link of this node, which has `ours`, is weak.
    pub(super) fn shows_weakness(&self, now: Now, theirs: u32, ours: u32) -> bool {
        let got = theirs.saturating_sub(self.theirs);
        let is_less = |ours: u32, theirs: u32| f64::from(ours) < WEAK * f64::from(theirs);
        got >= TELLING
            && now.saturating_since(self.at) >= WEAK_AFTER
            && is_less(ours.saturating_sub(self.ours), got)
            && is_less(ours, theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(partners: usize, rate: f64, fastest: f64) -> Standing {
        let mut standing = Standing::new();
        standing.partners = partners;
        standing.compare(rate, [fastest, rate].into_iter());
        standing
    }

    #[test]
    fn a_task_makes_the_more_transfers_the_longer_its_offers_wait() {
        let mut standing = Standing::new();
        let limits = [0, 3, 20].map(|millis| {
            for _ in 0..200 {
                standing.note_answer(Duration::from_millis(millis));
            }
            standing.max_transfers(false, false)
        });
        assert_eq!(
            limits,
            [4, 6, 23],
            "the mean comes near what is measured from below"
        );
    }

    #[test]
    fn who_falls_behind_many_partners_makes_all_transfers_that_it_can() {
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
    fn a_small_crowd_that_waits_for_the_source_makes_few_transfers_at_once() {
        let limits =
            [15, 16].map(|partners| among(partners, 100.0, 100.0).max_transfers(true, true));
        assert_eq!(limits, [WAITING, 10]);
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
    fn a_link_is_weak_that_brings_much_less_than_a_partner_gets() {
        let start = Start {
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
    fn who_came_first_to_a_slow_source_is_not_weak_nor_is_who_meets_one_that_resumes() {
        let at = Now::from_micros(0);
        let later = Now::from_micros(1_000_000);
        let first = Start {
            at,
            theirs: 0,
            ours: 500,
        };
        assert!(
            !first.shows_weakness(later, 400, 520),
            "the other catches up"
        );
        let beside_one_that_resumes = Start {
            at,
            theirs: 500,
            ours: 0,
        };
        assert!(!beside_one_that_resumes.shows_weakness(later, 540, 30));
    }
}
