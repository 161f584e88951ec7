//! The steps of a history, which follow from its seed alone.

use dfnode_tracker::Rng;

/// The seeds from 1 to this one each begin with another kind of trouble, and never wait for a host to be replaced.
pub(super) const QUICK_SEEDS: u64 = 12;
/// The long form plays the seeds from 1 to this one.
pub(super) const LONG_SEEDS: u64 = 40;
/// The kind of trouble in which a host is only away.
const ABSENCE: u64 = QUICK_SEEDS - 1;
/// After this long, the others have replaced an absent host.
const LONG_ABSENCE_SECS: u64 = 45;
const DAY: i64 = 24 * 3600;

/// What a user shares, and how.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share {
    pub(super) host: usize,
    /// The number of the user's file or folder. Each share has its own.
    pub(super) path: u64,
    /// The seed of its bytes.
    pub(super) content: u64,
    pub(super) name: Option<u64>,
    pub(super) replicas: usize,
    /// The value of `--keep`.
    pub(super) keep: Option<usize>,
    /// Whether the command waits for the replicas. Otherwise it promises nothing.
    pub(super) is_awaited: bool,
    pub(super) is_copied: bool,
    /// Whether it expires within the history.
    pub(super) is_brief: bool,
}

impl Share {
    pub(super) const fn is_folder(&self) -> bool {
        self.content % 5 == 4
    }

    pub(super) fn name(&self) -> Option<String> {
        self.name.map(|number| format!("team/n{number}"))
    }
}

/// A pin of one of the source's folders.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pin {
    pub(super) host: usize,
    pub(super) folder: u64,
    /// The number of its hosts. With `None` it names the asking host.
    pub(super) copies: Option<usize>,
}

/// A plain number in a step is that of a host.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Share(Share),
    Unshare(usize, Share),
    Edit(Share),
    Delete(Share),
    Get(usize, Share),
    Pin(Pin),
    /// Pins a folder again while the source lists a file that it does not have.
    BrokenPin(Pin),
    Unpin(usize, Pin),
    /// On each host, a user whom the source refuses asks for a pinned file.
    RefusedGet(Pin),
    RemoveAll(usize),
    CacheSize(usize, &'static str),
    /// Gives one host this `share-space`.
    ShareSpace(usize, &'static str),
    /// If this version was acknowledged, its host must still list it, because no later one can have been.
    ExpectListed(Share),
    Start(usize),
    Stop(usize),
    Kill(usize),
    CutOff(usize),
    Reconnect(usize),
    BackUp(usize),
    /// Kills the daemon, and puts the last backup in the place of its folder.
    Restore(usize),
    TruncateRecord(usize),
    FillDisk(usize),
    /// Sets this host's clock wrong by so many seconds, and all others right.
    Clock(usize, i64),
    /// Lets so many seconds pass, in which a fault can do harm. No verdict depends on it.
    Pause(u64),
    /// Ends all faults, and waits until the hosts agree.
    Heal,
}

pub(super) struct Story {
    pub(super) hosts: usize,
    pub(super) steps: Vec<Step>,
    rng: Rng,
    shares: Vec<Share>,
    pins: Vec<Pin>,
    /// Whether hosts stay away until they are replaced, and commands wait for that.
    is_slow: bool,
    is_host_away: bool,
}

impl Story {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut story = Self {
            hosts: *rng.pick(&[3, 3, 4]),
            steps: Vec::new(),
            is_slow: seed > QUICK_SEEDS && (seed % QUICK_SEEDS == ABSENCE || rng.below(12) == 0),
            is_host_away: false,
            rng,
            shares: Vec::new(),
            pins: Vec::new(),
        };
        story.share(|_| {});
        story.work();
        story.trouble(seed % QUICK_SEEDS);
        story.work();
        let second = story.rng.below(QUICK_SEEDS);
        story.trouble(second);
        story.add([Step::Heal]);
        story
    }

    fn add(&mut self, steps: impl IntoIterator<Item = Step>) {
        self.steps.extend(steps);
    }

    fn host(&mut self) -> usize {
        self.rng.index(self.hosts)
    }

    const fn may_ask_others(&self) -> bool {
        self.is_slow || !self.is_host_away
    }

    /// Adds a random share, as `adjust` changes it.
    fn share(&mut self, adjust: impl FnOnce(&mut Share)) -> Share {
        let path = self.shares.len() as u64;
        let mut share = Share {
            host: self.host(),
            path,
            content: path * 5 + self.rng.below(5),
            name: (self.rng.below(4) > 0).then_some(path),
            replicas: self.rng.index(3),
            is_copied: self.rng.below(3) == 0,
            keep: None,
            is_awaited: true,
            is_brief: false,
        };
        adjust(&mut share);
        if share.is_awaited && !self.may_ask_others() {
            share.replicas = 0;
        }
        self.shares.push(share);
        self.add([Step::Share(share)]);
        share
    }

    fn pin(&mut self) -> Pin {
        let pin = Pin {
            host: self.host(),
            folder: self.rng.below(2),
            copies: self.may_ask_others().then(|| 1 + self.rng.index(2)),
        };
        self.pins.push(pin);
        self.add([Step::Pin(pin)]);
        pin
    }

    /// Adds something that users do every day.
    fn work(&mut self) {
        let (host, old) = (self.host(), *self.rng.pick(&self.shares));
        match (self.rng.below(12), self.rng.choose(&self.pins)) {
            (0, _) => self.add([Step::Unshare(host, old)]),
            (1, _) => self.add([Step::Edit(old)]),
            (2, _) => self.add([Step::Delete(old)]),
            (3 | 4, _) => self.add([Step::Get(host, old)]),
            (5, _) => self.add([Step::RemoveAll(host)]),
            (6, Some(pin)) => self.add([Step::Unpin(host, pin)]),
            (6 | 7, _) => _ = self.pin(),
            (8, _) => _ = self.share(|it| (it.is_brief, it.name, it.replicas) = (true, None, 0)),
            (9, _) => _ = self.share(|it| it.content = old.content),
            _ => {
                for _ in 0..*self.rng.pick(&[1, 1, 3]) {
                    self.share(|it| (it.host, it.name) = (old.host, old.name));
                }
            }
        }
    }

    /// Adds a fault with work around it. A full disk and a wrong clock may last into the next one.
    fn trouble(&mut self, kind: u64) {
        let host = self.rng.pick(&self.shares).host;
        match kind {
            0 => {
                let size = *self.rng.pick(&["20K", "20K", "200K"]);
                self.share(|it| it.is_copied = true);
                self.add([Step::CacheSize(host, size), Step::Pause(3)]);
                self.work();
                self.add([Step::CacheSize(host, "10G")]);
            }
            1 => {
                self.add([Step::Stop(host), Step::BackUp(host), Step::Start(host)]);
                self.share(|it| (it.host, it.replicas) = (host, 2));
                self.partition(host, &[Step::Restore(host), Step::Start(host)]);
            }
            2 => {
                let offset = *self.rng.pick(&[8 * DAY, 400 * DAY, 8 * DAY, -2 * DAY]);
                self.share(|it| (it.host, it.replicas) = (host, 0));
                self.add([Step::Clock(host, offset)]);
                if self.rng.below(3) == 0 {
                    self.add([Step::Kill(host), Step::Start(host)]);
                }
                self.add([Step::Pause(6)]);
                self.work();
                if self.rng.below(3) > 0 {
                    self.add([Step::Clock(host, 0)]);
                }
            }
            3 => {
                let first = self.share(|it| it.replicas = 0);
                let twin = self.share(|it| {
                    (it.host, it.content) = (first.host, first.content);
                    (it.replicas, it.is_copied) = (0, false);
                });
                let spoilt = *self.rng.pick(&[twin, twin, first]);
                self.add([Step::Edit(spoilt)]);
            }
            4 => {
                let share = self.share(|it| (it.host, it.replicas) = (host, 0));
                self.add([Step::Delete(share), Step::Stop(host), Step::Start(host)]);
            }
            5 => {
                self.share(|it| (it.host, it.replicas) = (host, 0));
                // The others have saved all entries, so the fault destroys none for good.
                self.add([Step::Heal]);
                self.add((0..self.hosts).map(Step::Stop));
                self.add([Step::TruncateRecord(host), Step::Start(host)]);
                self.add([Step::Pause(5), Step::RemoveAll(host)]);
                self.add((0..self.hosts).map(Step::Start));
            }
            6 => {
                let pin = self.pin();
                let step = *self
                    .rng
                    .pick(&[Step::BrokenPin(pin), Step::RefusedGet(pin)]);
                self.add([step]);
            }
            7 => {
                self.add([Step::FillDisk(host)]);
                self.share(|_| {});
                self.work();
            }
            8 => {
                self.add([Step::Stop(host), Step::BackUp(host), Step::Start(host)]);
                self.work();
                self.share(|it| (it.host, it.replicas) = (host, 2));
                self.add((0..self.hosts).filter(|it| *it != host).map(Step::Kill));
                self.add([Step::Restore(host)]);
                self.add((0..self.hosts).map(Step::Start));
            }
            9 => self.crowded_checkpoints(),
            10 => self.unacknowledged_checkpoints(),
            _ if self.rng.below(2) == 0 => self.partition(host, &[]),
            _ => {
                self.add([Step::Kill(host)]);
                self.absence(host);
                self.add([Step::Start(host)]);
            }
        }
    }

    /// Adds the first version of a name that all hosts hold.
    fn first_checkpoint(&mut self) -> Share {
        let keep = *self.rng.pick(&[None, None, Some(1), Some(2)]);
        let replicas = self.hosts - 1;
        self.share(|it| {
            it.name = Some(it.path);
            it.keep = keep;
            it.replicas = replicas;
            it.is_copied = true;
        })
    }

    fn next_checkpoint(&mut self, first: Share, is_awaited: bool) {
        self.share(|it| {
            *it = Share {
                path: it.path,
                content: it.content,
                is_awaited,
                ..first
            }
        });
    }

    /// Adds versions for which the publisher or a replica has too little room.
    fn crowded_checkpoints(&mut self) {
        let small = self.host();
        let space = *self.rng.pick(&["150K", "220K"]);
        self.add([Step::ShareSpace(small, space)]);
        let first = self.first_checkpoint();
        for _ in 0..3 {
            self.next_checkpoint(first, true);
            if self.rng.below(4) == 0 {
                let host = self.host();
                self.add([Step::Kill(host), Step::Start(host)]);
            }
        }
        self.add([Step::ShareSpace(small, "50%")]);
    }

    /// Adds more versions than a name keeps, while one of its replicas is away.
    fn unacknowledged_checkpoints(&mut self) {
        self.add([Step::Heal]);
        let first = self.first_checkpoint();
        let away = (first.host + 1) % self.hosts;
        self.add([Step::Stop(away)]);
        if self.rng.below(2) == 0 {
            self.add([Step::Kill(first.host), Step::Start(first.host)]);
        }
        for _ in 0..3 {
            self.next_checkpoint(first, false);
        }
        self.add([Step::ExpectListed(first), Step::Start(away)]);
    }

    fn partition(&mut self, host: usize, meanwhile: &[Step]) {
        self.add([Step::CutOff(host)]);
        self.add(meanwhile.iter().copied());
        self.absence(host);
        self.add([Step::Reconnect(host)]);
        if !self.is_slow {
            // A starting daemon looks for the others at once.
            self.add([Step::Kill(host), Step::Start(host)]);
        }
    }

    /// Adds work on both sides while a host is away.
    fn absence(&mut self, host: usize) {
        self.is_host_away = true;
        self.share(|it| it.host = host);
        self.work();
        if self.is_slow {
            self.add([Step::Pause(LONG_ABSENCE_SECS)]);
        }
        self.is_host_away = false;
    }
}

#[test]
fn the_long_form_has_both_long_absences() {
    let steps: Vec<_> = (1..=LONG_SEEDS)
        .flat_map(|seed| Story::new(seed).steps)
        .collect();
    let has = |end: fn(&Step) -> bool| {
        let mut pairs = steps.windows(2);
        pairs.any(|it| matches!(it[0], Step::Pause(LONG_ABSENCE_SECS)) && end(&it[1]))
    };
    assert!(has(|it| matches!(it, Step::Start(_))), "of a killed host");
    assert!(has(|it| matches!(it, Step::Reconnect(_))), "in a partition");
}
