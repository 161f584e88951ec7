//! What a seed stands for: a caller, what the cluster has, and what is slow.

use std::time::Duration;

use dfnode_tracker::Rng;

use crate::strictness::{Rule, Strictness};

pub(crate) const KIB: usize = 1024;
/// From this seed on, stories have strict servers.
pub(crate) const FIRST_STRICT_SEED: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub(crate) struct Story {
    pub(crate) client: Client,
    /// Whether a pin takes the client's place on dfnode's side.
    pub(crate) is_pin: bool,
    /// The number of hosts that call at once.
    pub(crate) callers: usize,
    /// The length of the file, the layer or the weights.
    pub(crate) bytes: usize,
    pub(crate) past: Past,
    /// The time between an earlier download and the call.
    pub(crate) idle: Duration,
    /// How long the registry's tokens last, if it wants any.
    pub(crate) token_life: Option<Duration>,
    /// Whether layers and weights come from another server.
    pub(crate) has_cdn: bool,
    /// Every host's `total-limit`, in bytes per second.
    pub(crate) limit: Option<usize>,
    pub(crate) peer: Option<Peer>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) strictness: Option<Strictness>,
}

/// The plain client. `get` takes curl's place, and the others use the node's proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    Curl,
    Containerd,
    Docker,
    Hf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Past {
    Cold,
    /// The first caller has the current version.
    Cached,
    /// It has the previous version.
    Moved,
    /// The previous version is pinned on it.
    PinnedAndMoved,
    /// It asks every 20 s. Two minutes ago the source's name moved away from a server that keeps the previous version.
    ServerMoved,
}

/// A further host. Rates are in bytes per second.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Peer {
    /// It has the current version.
    Holder,
    HolderWithLimit(usize),
    HolderBehindLink(usize),
    /// It begins to read the source a second before the call.
    ReaderWithLimit(usize),
    /// It has nothing and wants nothing.
    Idle,
}

/// Faults begin with the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The stage takes this long each time.
    Slow(Stage, Duration),
    /// The stage ends for everybody this long after it was first reached, as in a cache that fills.
    SlowOnce(Stage, Duration),
    /// No packet passes to or from the source and the name server, from the stage on.
    LinkDown(Stage, Duration),
    /// The source closes its connections at the stage, and refuses new ones.
    Restart(Stage, Duration),
    /// The name has so many IPv6 addresses that drop all packets.
    DeadAddresses(u16),
    /// Another caller has been waiting this long for a response that never comes.
    StuckRequest(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Call,
    Name,
    Connection,
    Handshake,
    /// The head of any response.
    Head,
    /// The head of a response that resolves a tag, a branch or a file's URL.
    VersionHead,
    /// The head of a response with the file, the layer or the weights.
    ContentHead,
    Token,
    /// This percentage of those bytes.
    Body(usize),
}

impl Story {
    pub(crate) fn of(seed: u64) -> Self {
        use Client::{Containerd, Curl, Docker, Hf};
        use Past::{Cached, Cold, Moved, PinnedAndMoved, ServerMoved};

        let rng = &mut Rng::new(seed);
        let client = *rng.pick(&[Curl, Curl, Containerd, Docker, Hf, Hf]);
        let has_tokens = matches!(client, Containerd | Docker) && rng.below(3) > 0;
        let mut story = Self {
            client,
            is_pin: rng.below(4) == 0,
            callers: if rng.below(12) == 0 { 2 } else { 1 },
            bytes: *rng.pick(&[50, 150, 400]) * KIB + rng.index(KIB),
            past: *rng.pick(&[
                Cold,
                Cold,
                Cold,
                Cached,
                Moved,
                Moved,
                Moved,
                PinnedAndMoved,
            ]),
            idle: Duration::from_secs(*rng.pick(&[1, 3, 3, 20, 70])),
            token_life: has_tokens.then(|| Duration::from_mins(*rng.pick(&[1, 5]))),
            has_cdn: client != Curl && rng.below(2) == 0,
            limit: None,
            peer: None,
            faults: Vec::new(),
            strictness: None,
        };
        if seed >= FIRST_STRICT_SEED {
            return story.with_strict_servers(rng);
        }
        let rate = *rng.pick(&[32, 32, 64, 128]) * KIB;
        let faults = match rng.below(24) {
            0 => {
                story.past = ServerMoved;
                0
            }
            1..=3 => {
                story.limit = Some(rate);
                story.bytes += rate * rng.index(15);
                story.peer = *rng.pick(&[None, Some(Peer::Holder)]);
                story.callers = 1 + rng.index(2);
                rng.below(2)
            }
            4 | 5 => {
                // A slow link slows all lanes, and a pin's second host has no other way to the content.
                let needs_fast_lane = story.is_pin && story.callers > 1;
                let peers = [
                    Peer::HolderWithLimit(rate),
                    if needs_fast_lane {
                        Peer::HolderWithLimit(rate)
                    } else {
                        Peer::HolderBehindLink(rate)
                    },
                    Peer::ReaderWithLimit(rate),
                ];
                story.peer = rng.choose(&peers);
                story.bytes += rate * (10 + rng.index(20));
                rng.below(2)
            }
            _ => 1 + rng.below(3),
        };
        for _ in 0..faults {
            let fault = fault(rng, has_tokens);
            if !story.faults.iter().any(|it| it.stage() == fault.stage()) {
                story.faults.push(fault);
            }
        }
        story
    }

    fn with_strict_servers(mut self, rng: &mut Rng) -> Self {
        // A pull needs up to three renewals of the tightest quota, because the node asks whether the image is public.
        let is_pull = matches!(self.client, Client::Containerd | Client::Docker);
        let window = Duration::from_secs(*rng.pick(&[1, 2, if is_pull { 3 } else { 5 }]));
        let rule = match rng.below(3) {
            0 => Rule::Connections(*rng.pick(&[1, 1, 2, 4]), *rng.pick(&[429, 503])),
            1 => Rule::Quota(window, rng.index(3)),
            _ => Rule::ColdCache,
        };
        let has_files = self.client == Client::Curl && !self.is_pin;
        let files = if has_files { *rng.pick(&[1, 3, 8]) } else { 1 };
        let megabytes = *rng.pick(&[1, 6, if files > 3 { 1 } else { 32 }]);
        self.bytes += megabytes * KIB * KIB;
        let rate = self.bytes / *rng.pick(&[2, 15, 40]);
        self.strictness = Some(Strictness { rule, rate, files });
        (self.callers, self.past) = (1, Past::Cold);
        self.peer = *rng.pick(&[None, Some(Peer::Idle)]);
        self
    }

    /// The names of the files, the image or the model.
    pub(crate) fn names(&self, first: &str) -> Vec<String> {
        let further = 1..self.strictness.map_or(1, |it| it.files);
        let further = further.map(|index| format!("{first}{index}"));
        [first.to_owned()].into_iter().chain(further).collect()
    }

    /// How long `stage` takes each time.
    pub(crate) fn delay(&self, stage: Stage) -> Duration {
        for fault in &self.faults {
            if let Fault::Slow(slow, delay) = *fault
                && slow == stage
            {
                return delay;
            }
        }
        Duration::ZERO
    }
}

impl Fault {
    pub(crate) const fn stage(self) -> Option<Stage> {
        match self {
            Self::Slow(stage, _)
            | Self::SlowOnce(stage, _)
            | Self::LinkDown(stage, _)
            | Self::Restart(stage, _) => Some(stage),
            Self::DeadAddresses(_) | Self::StuckRequest(_) => None,
        }
    }
}

fn fault(rng: &mut Rng, has_tokens: bool) -> Fault {
    // No duration is a whole number of seconds, so that none ends together with a timeout.
    let mut up_to = |most: &[u64]| {
        let seconds = *rng.pick(most);
        Duration::from_millis(rng.below(seconds) * 1000 + 370)
    };
    let (delay, outage) = (up_to(&[10, 25]), up_to(&[30, 120, 120]));
    let body = Stage::Body(5 + rng.index(90));
    let head = *rng.pick(&[Stage::VersionHead, Stage::ContentHead]);
    let start = *rng.pick(&[Stage::Call, body, body]);
    match rng.below(14) {
        0 => Fault::Slow(Stage::Name, delay),
        1 => Fault::Slow(Stage::Connection, delay),
        2 => Fault::Slow(Stage::Handshake, delay),
        3 => Fault::Slow(Stage::Head, delay),
        4 => Fault::Slow(head, delay),
        5 => Fault::SlowOnce(head, delay),
        6 | 7 => Fault::LinkDown(start, outage),
        8 => Fault::Restart(start, *rng.pick(&[Duration::ZERO, delay, outage])),
        9 => Fault::DeadAddresses(*rng.pick(&[1, 8, 12])),
        10 => Fault::StuckRequest(delay),
        11 | 12 if has_tokens => Fault::Slow(Stage::Token, delay),
        _ => Fault::SlowOnce(body, delay),
    }
}
