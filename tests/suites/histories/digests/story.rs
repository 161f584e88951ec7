//! What happens to one digest. It follows from the seed and the file's number alone.
//!
//! Stories are short, because little can go wrong once a node has the whole content.

use std::time::Duration;

use dfnode_tracker::{MAX_SMALL_FILE_BYTES, MIN_BLOCK_BYTES, Rng};

use super::history::Authority::{self, First, Second};
use super::history::{Content, Pace, Part, User, Way};
use crate::listener::Outage;
use crate::nodes::NODES;

const PIECE_BYTES: u64 = 4 << 20;
/// One file in this many has two pieces.
const LARGE_EVERY: u64 = 67;
/// The most bytes that a lie alters, adds or leaves out.
pub(crate) const LIE_BYTES: usize = 7;

/// The kind of server that an authority is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Front {
    /// A repository of the hub behind the proxy's `/hf`.
    Repository,
    /// A hub of its own, which callers name as their endpoint.
    Hub,
    Registry,
}

#[derive(Debug, Clone)]
pub(crate) struct Setting {
    /// These arrays have one entry for each [`Authority`].
    pub(crate) fronts: [Front; 2],
    pub(crate) is_private: [bool; 2],
    pub(crate) length: usize,
    /// Where [`Content::Altered`] differs.
    pub(crate) altered_at: usize,
    /// How much [`Pace::HoldsEnd`] holds back.
    pub(crate) held_bytes: usize,
}

impl Setting {
    pub(crate) const fn admits(&self, authority: Authority, user: User) -> bool {
        !self.is_private[authority as usize]
            || matches!(
                (authority, user),
                (First, User::Alice) | (_, User::Bob) | (Second, User::Carol)
            )
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Step {
    /// Starts a download, without waiting for it.
    Call(Call),
    /// Waits for the downloads of this authority's callers.
    Join(Authority),
    /// Waits until this authority has begun to send content, or has no callers.
    AwaitRead(Authority),
    Wait(Duration),
    Pace(Authority, Pace),
    /// Sets what the second authority serves. Running responses keep their content.
    Serve(Content),
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Call {
    pub(crate) node: usize,
    pub(crate) user: User,
    pub(crate) authority: Authority,
    pub(crate) way: Way,
    pub(crate) part: Part,
    /// When the caller leaves.
    pub(crate) patience: Option<Duration>,
    /// After how many bytes a proxy client loses its connection, and how long it then waits to resume.
    pub(crate) resumes: Option<(usize, Duration)>,
    /// Whether a client of `/hf` sends a HEAD first, and whether an engine uses the proxy as its mirror.
    pub(crate) is_usual_client: bool,
}

pub(crate) struct Story {
    pub(crate) setting: Setting,
    pub(crate) steps: Vec<Step>,
    rng: Rng,
}

impl Story {
    pub(crate) fn new(seed: u64, file: u64) -> Self {
        let mut rng = Rng::new(Rng::new(seed).draw() ^ Rng::new(!file).draw());
        let mut story = Self {
            setting: setting(&mut rng, file),
            steps: Vec::new(),
            rng,
        };
        story.wait(1000);
        let content = match story.rng.below(12) {
            0..3 => Content::Right,
            3..8 => Content::Altered,
            8 => Content::Shorter,
            9 => Content::Longer,
            _ => Content::Unrelated,
        };
        story.steps.push(Step::Serve(content));
        match story.rng.below(10) {
            0..6 => story.one_begins(Second, First),
            6..8 => story.one_begins(First, Second),
            8 => story.race(),
            _ => story.outage_of_the_first(),
        }
        story.aftermath();
        story
    }

    pub(crate) fn downloads(&self) -> usize {
        let steps = self.steps.iter();
        steps.filter(|step| matches!(step, Step::Call(_))).count()
    }

    /// The callers of `late` find a download from `early` that runs, is stuck, or was abandoned.
    fn one_begins(&mut self, early: Authority, late: Authority) {
        self.begin(early);
        if self.one_in(6) {
            self.go_down(early);
        }
        if self.one_in(4) {
            self.steps.push(Step::Pace(late, Pace::Slow));
        }
        self.calls(late, 4, 10);
        self.wait(1500);
        if self.one_in(6) {
            self.go_down(early);
        }
        if self.one_in(2) {
            // They must finish although the other authority never does.
            self.steps.push(Step::Join(late));
        }
    }

    fn race(&mut self) {
        self.slow_down(Second);
        for authority in [Second, First, Second, First] {
            self.calls(authority, 2, 10);
        }
        self.steps.push(Step::Join(First));
    }

    /// The cluster stands in for the first authority while it may hold only the second's bytes.
    fn outage_of_the_first(&mut self) {
        self.begin(Second);
        self.calls(First, 2, 100);
        self.steps.push(Step::Join(First));
        self.go_down(First);
        self.calls(First, 4, 10);
        self.wait(3000);
    }

    /// Both authorities are quick again, a liar may turn honest, and callers find what the others have left.
    fn aftermath(&mut self) {
        for _ in 0..2 {
            if self.one_in(3) {
                self.steps.push(Step::Serve(Content::Right));
            }
            self.steps
                .extend([First, Second].map(|it| Step::Pace(it, Pace::Quick)));
            self.wait(1200);
            let order = *self.rng.pick(&[[First, Second], [Second, First]]);
            for authority in order {
                self.calls(authority, 3, 5);
            }
            self.steps.extend(order.map(Step::Join));
        }
    }

    fn begin(&mut self, authority: Authority) {
        self.slow_down(authority);
        self.calls(authority, 3, 30);
        self.steps.push(Step::AwaitRead(authority));
        self.wait(900);
    }

    fn slow_down(&mut self, authority: Authority) {
        let pace = match self.rng.below(8) {
            0 => Pace::Quick,
            1..3 => Pace::Slow,
            3 => Pace::Trickles,
            _ => Pace::HoldsEnd,
        };
        self.steps.push(Step::Pace(authority, pace));
    }

    fn go_down(&mut self, authority: Authority) {
        let kinds = [Outage::Refuses, Outage::Answers503, Outage::HangsUp];
        let pace = Pace::Down(*self.rng.pick(&kinds));
        self.steps.push(Step::Pace(authority, pace));
    }

    /// Adds one to `most` callers, of whom `leaving_percent` cancel.
    fn calls(&mut self, authority: Authority, most: u64, leaving_percent: u64) {
        for _ in 0..=self.rng.below(most) {
            // A process costs as much as several downloads over the socket.
            let way = match (self.setting.fronts[authority as usize], self.rng.below(100)) {
                (Front::Registry, _) => Way::Blob,
                (_, 0..4) => Way::GetFile,
                (_, 4..8) => Way::GetStream,
                (Front::Repository, 50..) => Way::Hub,
                (_, number) if number % 2 == 0 => Way::File,
                _ => Way::Stream,
            };
            let part = self.part();
            let resumes =
                matches!((way, part), (Way::Hub | Way::Blob, Part::Whole)) && self.one_in(4);
            let kept = 1 + self.rng.index(self.setting.length / 2);
            let leaves = self.rng.below(100) < leaving_percent;
            let call = Call {
                node: self.rng.index(NODES),
                user: self.user(authority),
                authority,
                way,
                part,
                patience: leaves.then(|| Duration::from_millis(self.rng.between(10, 2000))),
                resumes: resumes.then(|| (kept, Duration::from_millis(self.rng.below(1000)))),
                is_usual_client: self.one_in(2),
            };
            self.steps.push(Step::Call(call));
            if self.one_in(3) {
                self.wait(200);
            }
        }
    }

    /// A private authority refuses one caller in four.
    fn user(&mut self, authority: Authority) -> User {
        let all = [User::Alice, User::Bob, User::Carol, User::Anonymous];
        let user = *self.rng.pick(&all);
        if self.setting.admits(authority, user) {
            user
        } else {
            *self.rng.pick(&all)
        }
    }

    /// Most ranges include an altered byte.
    fn part(&mut self) -> Part {
        let Setting {
            length, altered_at, ..
        } = self.setting;
        let within = match self.rng.below(12) {
            0..2 => altered_at,
            2 => self.rng.index(length),
            _ => return Part::Whole,
        };
        Part::Range(
            self.rng.index(within + 1),
            within + self.rng.index(length - within),
        )
    }

    fn wait(&mut self, most_millis: u64) {
        let time = Duration::from_millis(self.rng.below(most_millis));
        self.steps.push(Step::Wait(time));
    }

    const fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }
}

fn setting(rng: &mut Rng, file: u64) -> Setting {
    let (block, small) = (u64::from(MIN_BLOCK_BYTES), MAX_SMALL_FILE_BYTES);
    let length = match rng.below(4) {
        _ if file % LARGE_EVERY == 1 => PIECE_BYTES + rng.between(1000, small),
        0 => rng.between(1000, block),
        1 => rng.between(block + 1, small),
        _ => rng.between(small + 1, 2 * small),
    };
    let length = usize::try_from(length).unwrap();
    let fronts = [Front::Repository, Front::Registry, Front::Hub];
    Setting {
        fronts: [*rng.pick(&fronts[..2]), *rng.pick(&fronts)],
        is_private: [rng.below(3) == 0, rng.below(6) == 0],
        length,
        altered_at: rng.index(length - LIE_BYTES),
        held_bytes: *rng.pick(&[1, 100, 100, length / 2]),
    }
}
