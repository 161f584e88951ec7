//! The steps of a history, which follow from its seed alone.

use dfnode_tracker::Rng;

use super::content::{EXTRA, Files, PATHS, Part, WEIGHTS};

pub(super) const HOSTS: usize = 3;
/// The number of [plots](Story::plot). It has no factor in common with the number of kinds.
const PLOTS: u64 = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Tag,
    Branch,
    Folder,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    Get,
    /// An engine or a hub's tool. Of a part of an image it reads only the manifest.
    Proxy,
}

impl Kind {
    pub(super) const fn clients(self) -> &'static [Client] {
        match self {
            Self::Tag => &[Client::Proxy],
            Self::Branch => &[Client::Get, Client::Proxy],
            Self::Folder => &[Client::Get],
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Call {
    pub(super) host: usize,
    pub(super) client: Client,
    pub(super) part: Part,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Job {
    pub(super) asker: usize,
    /// `None` stands for all hosts.
    pub(super) holder: Option<usize>,
    pub(super) part: Part,
}

/// A plain number in a step is that of a host.
#[derive(Debug, Clone)]
pub(super) enum Step {
    /// The source names these files. If it has named them before, this is a rollback.
    Move(Files),
    Load(Call),
    Pin(Job),
    Preheat(Job),
    /// A pin whose source stalls within the weights, and whose asking host then restarts.
    BrokenPin(Job),
    /// Ends the oldest pin.
    Unpin(usize),
    Remove(usize),
    RemoveEverywhere(usize),
    Restart(usize),
    Crash(usize),
    /// A new host with an empty disk takes this one's place.
    Replace(usize),
    /// Sets this host's clock wrong by so many seconds.
    Clock(usize, i64),
    Stop(usize),
    CutOff(usize),
    /// The host that is stopped or cut off comes back.
    Return,
    /// The source answers with this status, or closes its connections.
    Fail(Option<u16>),
    /// Each host is asked for all files and for this part. Then the source recovers.
    Judge(Part),
}

pub(super) struct Story {
    pub(super) kind: Kind,
    /// Whether it is a folder with so many small files that `get` uses packs.
    pub(super) has_packs: bool,
    pub(super) steps: Vec<Step>,
    rng: Rng,
    named: Vec<Files>,
    away: Option<usize>,
    last_pin: Option<Job>,
    /// The part that most of its filters select.
    part: Part,
}

impl Story {
    /// Each story has a plot and an outage, and then random work and another outage.
    pub(super) fn new(seed: u64, has_packs: bool) -> Self {
        let mut rng = Rng::new(seed);
        let kind = [Kind::Tag, Kind::Branch, Kind::Folder][(seed % 3) as usize];
        let mut story = Self {
            kind: if has_packs { Kind::Folder } else { kind },
            has_packs,
            steps: Vec::new(),
            part: *rng.pick(&[Part::Config, Part::Weights]),
            rng,
            named: Vec::new(),
            away: None,
            last_pin: None,
        };
        story.change(&PATHS[..2]);
        if has_packs {
            let host = story.host();
            story.load(host, Part::All);
            let path = *story.rng.pick(&PATHS);
            story.change(&[path]);
        } else if story.one_in(2) {
            story.work();
            story.change(&PATHS[..2]);
        }
        story.plot(seed % PLOTS);
        story.outage();
        for _ in 0..story.rng.between(3, 5) {
            story.trouble();
            story.work();
        }
        story.outage();
        story
    }

    /// Adds steps whose order matters, and which chance would seldom bring together.
    fn plot(&mut self, number: u64) {
        let job = self.job(Part::All);
        let other = (job.asker + 1 + self.rng.index(HOSTS - 1)) % HOSTS;
        match number {
            0 => {
                let earlier = self.named.last().unwrap().clone();
                self.load(other, Part::All);
                self.change(&PATHS[..2]);
                self.load(job.asker, Part::All);
                self.name(earlier);
                self.load(job.asker, Part::All);
            }
            1 => {
                self.pin(job);
                self.change(&PATHS[..2]);
                self.steps.push(Step::Load(Call {
                    host: other,
                    client: self.kind.clients()[0],
                    part: self.part,
                }));
            }
            2 => {
                let job = Job {
                    holder: Some(job.asker),
                    ..job
                };
                self.pin(job);
                self.change(&PATHS[..2]);
                self.steps.push(Step::BrokenPin(job));
            }
            3 => {
                let (host, seconds) = *self.rng.pick(&[(other, 600), (job.asker, -600)]);
                self.steps.push(Step::Clock(host, seconds));
                self.load(other, Part::All);
                self.change(&PATHS[..2]);
                self.pin(job);
            }
            4 => {
                self.pin(job);
                let part = self.job(self.part).part;
                self.pin(Job { part, ..job });
                self.steps.push(Step::RemoveEverywhere(other));
            }
            5 => {
                self.load(other, Part::All);
                self.steps
                    .extend([Step::RemoveEverywhere(other), Step::Preheat(job)]);
            }
            _ => {
                self.away = Some(other);
                self.steps.push(Step::CutOff(other));
                for _ in 0..2 {
                    self.load(other, Part::All);
                    self.change(&PATHS[..2]);
                }
                let job = self.job(Part::All);
                self.pin(job);
                self.come_back();
            }
        }
    }

    fn work(&mut self) {
        match self.rng.below(7) {
            0 | 1 => self.change(&PATHS[..2]),
            2 => self.change(&[WEIGHTS, EXTRA]),
            3 => {
                let path = *self.rng.pick(&PATHS);
                self.change(&[path]);
            }
            4 => {
                let earlier = self.rng.pick(&self.named).clone();
                self.name(earlier);
            }
            _ => {}
        }
        let parts = [
            Part::All,
            Part::All,
            Part::All,
            Part::All,
            self.part,
            Part::Config,
        ];
        let part = *self.rng.pick(&parts);
        let job = self.job(part);
        match (self.rng.below(14), self.last_pin) {
            (0 | 1, Some(last)) if self.away.is_none() => self.pin(Job {
                asker: job.asker,
                ..last
            }),
            (0..=3, _) => self.pin(job),
            (4, _) => self.steps.push(Step::Preheat(job)),
            (5, Some(_)) => self.steps.push(Step::Unpin(job.asker)),
            (6, _) => self.steps.push(Step::Remove(job.asker)),
            (7, _) if self.away.is_none() => self.steps.push(Step::RemoveEverywhere(job.asker)),
            _ => {
                let host = self.rng.index(HOSTS);
                self.load(host, part);
            }
        }
    }

    fn trouble(&mut self) {
        if self.away.is_some() {
            if self.one_in(3) {
                self.come_back();
            }
            return;
        }
        let host = self.host();
        let step = match self.rng.below(16) {
            0 | 1 => Step::Restart(host),
            2 => Step::Crash(host),
            3..=5 => Step::Clock(host, *self.rng.pick(&[-7200, -600, 0, 600, 7200])),
            6 => Step::Stop(host),
            7 => Step::CutOff(host),
            // The others join the first host.
            8..=12 if self.has_packs && host != 0 => Step::Replace(host),
            8..=12 if self.has_packs => Step::Restart(host),
            _ => return,
        };
        if matches!(step, Step::Stop(_) | Step::CutOff(_)) {
            self.away = Some(host);
        }
        self.steps.push(step);
    }

    fn outage(&mut self) {
        let status = *self.rng.pick(&[None, Some(429), Some(503)]);
        self.steps.push(Step::Fail(status));
        if self.one_in(2) {
            self.come_back();
        } else {
            self.trouble();
        }
        self.steps.push(Step::Judge(self.part));
    }

    fn come_back(&mut self) {
        if self.away.take().is_some() {
            self.steps.push(Step::Return);
        }
    }

    /// Gives these files new content, except that [`EXTRA`] comes and goes.
    fn change(&mut self, paths: &[&'static str]) {
        let mut files = self.named.last().cloned().unwrap_or_default();
        for &path in paths {
            if files.insert(path, self.named.len()).is_some() && path == EXTRA {
                files.remove(EXTRA);
            }
        }
        self.name(files);
    }

    fn name(&mut self, files: Files) {
        if self.named.last() != Some(&files) {
            self.named.push(files.clone());
            self.steps.push(Step::Move(files));
        }
    }

    fn load(&mut self, host: usize, part: Part) {
        let client = *self.rng.pick(self.kind.clients());
        self.steps.push(Step::Load(Call { host, client, part }));
    }

    fn pin(&mut self, job: Job) {
        self.last_pin = Some(job);
        self.steps.push(Step::Pin(job));
    }

    fn job(&mut self, part: Part) -> Job {
        let is_on_all = self.away.is_none() && self.one_in(3);
        Job {
            asker: self.host(),
            holder: (!is_on_all).then(|| self.host()),
            part: if self.kind == Kind::Tag {
                Part::All
            } else {
                part
            },
        }
    }

    /// A host that is not away.
    fn host(&mut self) -> usize {
        let present: Vec<_> = (0..HOSTS).filter(|it| Some(*it) != self.away).collect();
        *self.rng.pick(&present)
    }

    const fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }
}
