//! What happens to one file. It follows from the seed and the file's number alone.

use std::time::Duration;

use dfnode_tracker::Rng;

use super::history::Way;
use crate::listener::Outage;
use crate::nodes::NODES;

/// The size of a piece. A longer file takes several requests.
const PIECE_BYTES: u64 = 4 << 20;
/// One file in this many has several pieces. It has no common factor with the number of validators.
const LARGE_EVERY: u64 = 37;
const SCENES: usize = 4;

/// How a source identifies versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validator {
    /// A counter as the `ETag`.
    Strong,
    /// nginx's `ETag` of time and length, with `Last-Modified`.
    Nginx,
    /// Only `Last-Modified`, which a 304 does not repeat.
    Date,
    /// A hash of the content as the `ETag`, with `Last-Modified`.
    S3,
    /// Only `Repr-Digest`.
    Digest,
    Weak,
    WeakAndDate,
    None,
}

pub(crate) const VALIDATORS: [Validator; 8] = [
    Validator::Strong,
    Validator::Nginx,
    Validator::Date,
    Validator::S3,
    Validator::Digest,
    Validator::Weak,
    Validator::WeakAndDate,
    Validator::None,
];

/// What a response says about its lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    Unstated,
    NoCache,
    NoStore,
    /// `max-age`, in seconds.
    MaxAge(u64),
    /// An hour's `max-age`, of which `Age` leaves one second.
    Aged,
}

/// The properties of a file's server.
#[derive(Debug, Clone)]
pub(crate) struct Setting {
    pub(crate) validator: Validator,
    pub(crate) freshness: Freshness,
    /// The freshness of each redirect before the content: none, one or two.
    pub(crate) hops: Vec<Freshness>,
    /// Which of the redirects moves.
    pub(crate) moving_hop: usize,
    /// Without ranges, bodies are chunked and have no length.
    pub(crate) has_ranges: bool,
    /// The length of most versions.
    pub(crate) length: usize,
    /// The delay of each response.
    pub(crate) latency: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// Starts a download, without waiting for it.
    Call(Call),
    /// Waits for all downloads.
    Join,
    Wait(Duration),
    Edit(Edit),
    /// Sets whether bodies that start from here on take more than a second.
    Slow(bool),
    Down(Outage),
    Up,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Edit {
    /// A new version, dated now unless `is_backdated`.
    Publish {
        is_backdated: bool,
        keeps_length: bool,
    },
    /// The previous version again, with its own validators if `keeps_date`.
    RollBack { keeps_date: bool },
    /// The redirect moves to the other target. With `as_twin`, that has new content under the present validators.
    Move { as_twin: bool },
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) node: usize,
    pub(crate) way: Way,
    pub(crate) max_age: Option<Duration>,
    /// When the caller leaves.
    pub(crate) patience: Option<Duration>,
    /// Whether a proxy client loses its connection after the first bytes, and how long it then waits to resume.
    pub(crate) resumes_after: Option<Duration>,
    pub(crate) sends_if_range: bool,
}

#[derive(Debug)]
pub(crate) struct Story {
    pub(crate) setting: Setting,
    pub(crate) steps: Vec<Step>,
}

impl Story {
    pub(crate) fn new(seed: u64, file: u64) -> Self {
        let mut rng = Rng::new(Rng::new(seed).draw() ^ Rng::new(!file).draw());
        let setting = setting(&mut rng, file);
        let mut author = Author {
            rng,
            has_redirect: !setting.hops.is_empty(),
            steps: Vec::new(),
        };
        author.wait(0, 1000);
        for scene in 0..SCENES {
            match author.rng.below(if scene == 0 { 3 } else { 5 }) {
                0 => author.change_between_downloads(),
                1 => author.change_during_download(),
                2 => author.two_changes_in_a_second(),
                _ => author.outage(),
            }
            author.steps.push(Step::Join);
        }
        let steps = author.steps;
        Self { setting, steps }
    }

    pub(crate) fn downloads(&self) -> usize {
        let steps = self.steps.iter();
        steps.filter(|step| matches!(step, Step::Call(_))).count()
    }
}

fn setting(rng: &mut Rng, file: u64) -> Setting {
    let freshness = |rng: &mut Rng| match rng.below(12) {
        0..3 => Freshness::Unstated,
        3..6 => Freshness::NoCache,
        6..8 => Freshness::MaxAge(1 + rng.below(2)),
        8..10 => Freshness::MaxAge(3600),
        10 => Freshness::Aged,
        _ => Freshness::NoStore,
    };
    let length = if file % LARGE_EVERY == 1 {
        PIECE_BYTES + rng.between(100_000, PIECE_BYTES + 500_000)
    } else {
        rng.between(1000, 300_000)
    };
    let hops = *rng.pick(&[0, 0, 0, 1, 1, 2]);
    Setting {
        validator: VALIDATORS[usize::try_from(file).unwrap() % VALIDATORS.len()],
        freshness: freshness(rng),
        hops: (0..hops).map(|_| freshness(rng)).collect(),
        moving_hop: rng.index(hops),
        has_ranges: rng.below(10) > 0,
        length: usize::try_from(length).unwrap(),
        latency: Duration::from_millis(*rng.pick(&[0, 0, 5, 40])),
    }
}

/// Writes the steps of a story.
struct Author {
    rng: Rng,
    has_redirect: bool,
    steps: Vec<Step>,
}

impl Author {
    fn change_between_downloads(&mut self) {
        self.calls(3, 10);
        self.steps.push(Step::Join);
        self.change();
        self.wait(0, 2500);
        self.calls(4, 10);
    }

    /// The first callers often leave, so that part of the old version stays cached.
    fn change_during_download(&mut self) {
        self.change();
        self.steps.push(Step::Slow(true));
        self.calls(2, 50);
        self.wait(50, 900);
        self.change();
        self.steps.push(Step::Slow(false));
        self.wait(0, 1500);
        self.calls(3, 10);
    }

    /// Both versions often get the same date and length, so a validator made from those is equal.
    fn two_changes_in_a_second(&mut self) {
        let publish = Step::Edit(Edit::Publish {
            is_backdated: false,
            keeps_length: true,
        });
        let is_slow = self.one_in(2);
        self.steps.extend([publish, Step::Slow(is_slow)]);
        self.calls(2, 10);
        self.wait(20, 400);
        self.steps.extend([publish, Step::Slow(false)]);
        self.wait(0, 3500);
        self.calls(3, 10);
    }

    /// Only some nodes learn of the last change before the source fails.
    fn outage(&mut self) {
        self.wait(0, 1200);
        self.change();
        self.calls(2, 0);
        if !self.one_in(4) {
            self.steps.push(Step::Join);
        }
        let kinds = [Outage::Refuses, Outage::Answers503, Outage::HangsUp];
        self.steps.push(Step::Down(*self.rng.pick(&kinds)));
        self.wait(0, 2000);
        self.calls(4, 5);
        if self.one_in(3) {
            self.steps.push(Step::Join);
        } else {
            self.wait(100, 1500);
        }
        self.steps.push(Step::Up);
    }

    fn change(&mut self) {
        let edit = if self.has_redirect && self.one_in(2) {
            Edit::Move {
                as_twin: self.one_in(2),
            }
        } else if self.one_in(3) {
            Edit::RollBack {
                keeps_date: !self.one_in(3),
            }
        } else {
            Edit::Publish {
                is_backdated: self.one_in(2),
                keeps_length: !self.one_in(3),
            }
        };
        self.steps.push(Step::Edit(edit));
    }

    /// Adds one to `most` callers, of whom `leaving_percent` cancel.
    fn calls(&mut self, most: u64, leaving_percent: u64) {
        for _ in 0..=self.rng.below(most) {
            // A process costs as much as several downloads over the socket.
            let way = match self.rng.below(100) {
                0..32 => Way::File,
                32..64 => Way::Stream,
                64..67 => Way::GetFile,
                67..70 => Way::GetStream,
                _ => Way::Proxy,
            };
            let max_ages = [None, None, Some(0), Some(0), Some(0), Some(1), Some(3600)];
            let max_age = self.rng.pick(&max_ages).map(Duration::from_secs);
            let leaves = self.rng.below(100) < leaving_percent;
            let call = Call {
                node: self.rng.index(NODES),
                way,
                max_age: max_age.filter(|_| way != Way::Proxy),
                patience: leaves.then(|| Duration::from_millis(self.rng.between(2, 1000))),
                resumes_after: self.one_in(2).then(|| self.millis(0, 1000)),
                sends_if_range: self.one_in(3),
            };
            self.steps.push(Step::Call(call));
            if self.one_in(3) {
                self.wait(0, 200);
            }
        }
    }

    fn wait(&mut self, least_millis: u64, most_millis: u64) {
        let time = self.millis(least_millis, most_millis);
        self.steps.push(Step::Wait(time));
    }

    const fn millis(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(least + self.rng.below(most - least))
    }

    const fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }
}
