//! Draws a repository, its readers over time, and what its users do.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_tests::files::noise;
use dfnode_tracker::Rng;

use crate::fixture::{Permissions, Readers};

pub(super) const HOSTS: usize = 2;
/// The value of `--keep-access`.
pub(super) const KEPT: Duration = Duration::from_hours(1);
/// How far the hosts' clocks advance at once.
pub(super) const LEAP: Duration = Duration::from_mins(35);
const ROUNDS: u32 = 3;
const STEPS_PER_ROUND: usize = 9;
const GETS_PER_OUTAGE: usize = 2;
const FILES: usize = 4;
/// A file's name, length and readers are drawn independently.
const PATHS: [&str; 8] = [
    "README.md",
    "LICENSE",
    "card.png",
    "policy/weights.bin",
    "CITATION.cff",
    "config.json",
    "model.safetensors",
    "onnx/weights",
];
/// Two are in git, and two in LFS.
const LENGTHS: [usize; 4] = [30, 3000, 10_000, 40_000];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    Hangup,
    Status(u16),
}

/// The end of a round, which is the same for all histories of a cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub(super) outage: Outage,
    pub(super) restarts: [bool; HOSTS],
    /// How often the clocks have leapt by the time of this outage.
    pub(super) leaps: u32,
}

impl Round {
    pub(super) fn all(cluster: u64) -> Vec<Self> {
        let mut rng = Rng::new(!cluster);
        let round = |number: u32| Self {
            outage: match rng.index(8) {
                0 => Outage::Status(429),
                1 => Outage::Status(404),
                2 | 3 => Outage::Hangup,
                _ => Outage::Status(503),
            },
            restarts: [(); HOSTS].map(|()| rng.index(2) == 0),
            leaps: if cluster.is_multiple_of(2) { number } else { 0 },
        };
        (0..ROUNDS).map(round).collect()
    }
}

/// How the hub treats the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// It says nothing about gates.
    Silent,
    Gated,
    /// It wants a login for everything, and says nothing about gates.
    Login,
    /// It says `gated: false`, and all files have the same readers.
    Ungated,
    /// The owner sets and removes the gate.
    Changing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    GetFile,
    GetFiltered,
    GetWhole,
    /// A GET through the proxy.
    Proxy,
    /// A HEAD and then a GET, as the hub's client sends them.
    ProxyAfterHead,
    /// The proxy is asked only for the files' names.
    Listing,
}

impl Way {
    pub(super) const fn needs_listing(self) -> bool {
        matches!(self, Self::GetFiltered | Self::GetWhole)
    }

    pub(super) const fn is_get(self) -> bool {
        matches!(self, Self::GetFile | Self::GetFiltered | Self::GetWhole)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) host: usize,
    /// It is empty without a credential.
    pub(super) token: &'static str,
    pub(super) way: Way,
    pub(super) files: Vec<&'static str>,
    /// Whether it has `--max-age 0`.
    pub(super) is_fresh: bool,
    pub(super) names_commit: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Pin {
    pub(super) host: usize,
    pub(super) token: &'static str,
    pub(super) files: Vec<&'static str>,
    pub(super) keeps_access: bool,
}

#[derive(Debug)]
pub(super) enum Step {
    Permit(Permissions),
    Call(Call),
    Pin(Pin),
    Unpin,
}

pub(super) struct Story {
    pub(super) kind: Kind,
    pub(super) repository: String,
    pub(super) files: BTreeMap<&'static str, Vec<u8>>,
    /// The owner, two other tokens, and no credential.
    callers: [&'static str; 4],
    permissions: Permissions,
    has_begun: bool,
    is_pinned: bool,
    /// Half of the calls come from the host and caller of the one before, where a remembered answer could mislead.
    last: Option<Call>,
    rng: Rng,
}

impl Story {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let mut files = BTreeMap::new();
        while files.len() < FILES {
            files.insert(*rng.pick(&PATHS), noise(rng.draw(), *rng.pick(&LENGTHS)));
        }
        // A refusal has effects on a token's other repositories, so histories share no token.
        let token = |name: &str| -> &'static str { format!("{name}-{seed}").leak() };
        let kinds = [
            Kind::Silent,
            Kind::Gated,
            Kind::Login,
            Kind::Ungated,
            Kind::Changing,
        ];
        Self {
            kind: kinds[usize::try_from(seed).unwrap() % kinds.len()],
            repository: format!("{}team/{seed}-of-many", rng.pick(&["", "", "datasets/"])),
            files,
            callers: [token("owner"), token("second"), token("third"), ""],
            permissions: Permissions::default(),
            has_begun: false,
            is_pinned: false,
            last: None,
            rng,
        }
    }

    /// The steps of the next round while the hub answers.
    pub(super) fn steps(&mut self) -> Vec<Step> {
        let mut steps = Vec::new();
        if !self.has_begun {
            steps.push(self.permit());
            self.has_begun = true;
        }
        for _ in 0..STEPS_PER_ROUND {
            match self.rng.index(20) {
                0..8 if !self.is_pinned => steps.extend(self.pin().map(Step::Pin)),
                0 => {
                    self.is_pinned = false;
                    steps.push(Step::Unpin);
                }
                16.. => steps.push(self.permit()),
                _ => {
                    let ways = [
                        Way::GetFile,
                        Way::GetFiltered,
                        Way::GetFiltered,
                        Way::GetWhole,
                        Way::Proxy,
                        Way::ProxyAfterHead,
                        Way::Listing,
                    ];
                    steps.push(Step::Call(self.call(&ways)));
                }
            }
        }
        steps
    }

    /// The calls of an outage. Every caller asks a proxy for every file, one for the names, and a few run `get`.
    pub(super) fn probes(&mut self) -> Vec<Call> {
        let mut calls = Vec::new();
        for token in self.callers {
            calls.push(Call {
                token,
                files: self.paths(),
                ..self.call(&[Way::Proxy, Way::Proxy, Way::ProxyAfterHead])
            });
        }
        calls.push(self.call(&[Way::Listing]));
        for _ in 0..GETS_PER_OUTAGE {
            calls.push(self.call(&[Way::GetFile, Way::GetFiltered, Way::GetWhole]));
        }
        calls
    }

    fn paths(&self) -> Vec<&'static str> {
        self.files.keys().copied().collect()
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.rng.index(count) == 0
    }

    fn readers(&mut self) -> Readers {
        if self.rng.index(5) < 2 {
            return Readers::Anybody;
        }
        let tokens = self.callers.into_iter().zip([7, 4, 2]);
        Readers::Tokens(
            tokens
                .filter(|(_, eighths)| self.rng.index(8) < *eighths)
                .map(|it| it.0)
                .collect(),
        )
    }

    fn permit(&mut self) -> Step {
        let gated = match self.kind {
            Kind::Silent | Kind::Login => None,
            Kind::Gated => Some(true),
            Kind::Ungated => Some(false),
            Kind::Changing => Some(self.permissions.gated == Some(false)),
        };
        self.permissions.gated = gated;
        self.permissions.repository = if self.kind == Kind::Login {
            Readers::Tokens(self.callers[..3].to_vec())
        } else if gated == Some(false) || self.one_in(6) {
            self.readers()
        } else {
            Readers::Anybody
        };
        for path in self.paths() {
            if gated == Some(false) {
                self.permissions.files.remove(path);
            } else if !self.has_begun || self.one_in(2) {
                let readers = self.readers();
                self.permissions.files.insert(path, readers);
            }
        }
        Step::Permit(self.permissions.clone())
    }

    /// Returns `None` if the chosen caller may read nothing.
    fn pin(&mut self) -> Option<Pin> {
        let token = self.callers[*self.rng.pick(&[0_usize, 0, 0, 0, 1, 3])];
        let mut files = self.paths();
        files.retain(|it| self.permissions.allow(token, Some(*it)) && !self.one_in(10));
        self.is_pinned = !files.is_empty();
        let pin = Pin {
            host: self.rng.index(HOSTS),
            token,
            files,
            keeps_access: !token.is_empty() && !self.one_in(3),
        };
        self.is_pinned.then_some(pin)
    }

    fn call(&mut self, ways: &[Way]) -> Call {
        let (way, mut files) = (*self.rng.pick(ways), self.paths());
        let count = match way {
            Way::GetFile => 1,
            Way::GetFiltered | Way::Proxy | Way::ProxyAfterHead => 1 + self.rng.index(FILES - 1),
            Way::GetWhole | Way::Listing => FILES,
        };
        while files.len() > count {
            files.swap_remove(self.rng.index(files.len()));
        }
        let mut call = Call {
            host: self.rng.index(HOSTS),
            token: self.callers[self.rng.index(self.callers.len())],
            way,
            files,
            is_fresh: way.is_get() && self.one_in(3),
            names_commit: self.one_in(4),
        };
        if self.one_in(2)
            && let Some(last) = &self.last
        {
            (call.host, call.token) = (last.host, last.token);
        }
        self.last = Some(call.clone());
        call
    }
}
