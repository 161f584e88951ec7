//! Finds addresses of members in the configuration, in the last run's member list, and by mDNS.
//!
//! This module only proposes addresses. The node dials them, reports the outcome, and learns the rest of the cluster
//! from any member that responds.

mod candidates;
mod file;
mod join;
mod mdns;
mod outcomes;
pub mod remembered;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::Warning;
use dfnode_base::ambient::{self, Clock};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

pub use self::candidates::{Candidate, FoundBy, Tried};
use self::candidates::{Candidates, MAX_ADDRS};
pub use self::file::JoinFile;
pub use self::file::{JoinLine, read_join_file};
pub use self::join::{JoinTarget, ParseTargetError};
use self::outcomes::Outcomes;
use crate::ConnectError;

/// How often the join file is checked and, while the node is alone, names are resolved.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// How often names are resolved once the node has joined.
const JOINED_LOOKUP_INTERVAL: Duration = Duration::from_mins(5);
/// The limit on concurrent lookups. Each occupies a blocking thread, which disk I/O needs too.
const MAX_LOOKUPS: usize = 32;

/// The next step in the search for a member.
#[derive(Debug)]
pub enum Search {
    /// Dial an address and report the outcome with [`Discovery::tried`].
    Dial(Candidate),
    /// Ping these addresses to find out which are alive.
    Ping(Vec<SocketAddr>),
}

/// The ways to find members.
#[derive(Default)]
pub struct DiscoveryConfig {
    /// `--join`.
    pub join: Vec<JoinTarget>,
    /// `--join-file`.
    pub join_file: Option<PathBuf>,
    /// Members of the last run.
    pub remembered: Vec<SocketAddr>,
    /// How to announce this node by mDNS and find others; `None` with `--no-mdns`.
    pub mdns: Option<MdnsConfig>,
}

/// The identity and addresses that mDNS announces.
pub struct MdnsConfig {
    /// The node's libp2p name.
    pub me: libp2p::PeerId,
    /// Returns the node's addresses. Called periodically.
    pub advertised: Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>,
}

/// Proposes addresses to dial.
#[derive(Debug)]
pub struct Discovery {
    candidates: Candidates,
    alone: bool,
    targets: BTreeSet<JoinTarget>,
    file: Option<JoinFile>,
    file_targets: BTreeSet<JoinTarget>,
    outcomes: Outcomes,
    lookups: JoinSet<ResolvedTarget>,
    lookup_permits: Arc<Semaphore>,
    /// Whether the warning about too many addresses has been logged.
    is_full: bool,
    looked_up: Option<Instant>,
    ticks: tokio::time::Interval,
    mdns: Option<mpsc::Receiver<SocketAddr>>,
}

/// The result of resolving a target.
#[derive(Debug)]
struct ResolvedTarget {
    target: JoinTarget,
    found_by: FoundBy,
    addrs: io::Result<BTreeSet<SocketAddr>>,
}

impl Discovery {
    /// Starts discovery. Requires a tokio runtime.
    pub fn start(config: DiscoveryConfig) -> Self {
        let DiscoveryConfig {
            join,
            join_file,
            remembered,
            mdns,
        } = config;
        let mut candidates = Candidates::new(ambient::seed());
        let now = Clock::now();
        for addr in remembered {
            candidates.found(now, addr, FoundBy::Remembered);
        }
        let mut ticks = interval(LOOKUP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            candidates,
            alone: true,
            targets: join.into_iter().collect(),
            file: join_file.map(JoinFile::new),
            file_targets: BTreeSet::new(),
            outcomes: Outcomes::default(),
            lookups: JoinSet::new(),
            lookup_permits: Arc::new(Semaphore::new(MAX_LOOKUPS)),
            is_full: false,
            looked_up: None,
            ticks,
            mdns: mdns.map(|mdns| mdns::start(mdns.me, mdns.advertised)),
        }
    }

    /// Waits until a dial or a round of pings is due.
    ///
    /// # Cancel safety
    ///
    /// Nothing is lost when the future is dropped.
    pub async fn next(&mut self) -> Search {
        loop {
            let now = Clock::now();
            if let Some(candidate) = self.candidates.next(now) {
                return Search::Dial(candidate);
            }
            let pings = self.candidates.pings(now);
            if !pings.is_empty() {
                return Search::Ping(pings);
            }
            let due = self.candidates.poll_timeout();
            tokio::select! {
                () = sleep_until(due.map_or_else(Instant::now, Clock::instant)), if due.is_some() => {}
                _ = self.ticks.tick() => self.look(),
                Some(lookup) = self.lookups.join_next() => {
                    if let Ok(lookup) = lookup {
                        self.resolved(lookup);
                    }
                }
                found = from_mdns(&mut self.mdns) => {
                    self.found(found, FoundBy::Mdns);
                }
            }
        }
    }

    /// Records the outcome for a candidate. Report a known member's address as [`Tried::Member`] without dialling it.
    pub fn tried(&mut self, candidate: Candidate, tried: Tried) {
        self.candidates.tried(Clock::now(), candidate.addr, tried);
        if tried == Tried::Member {
            self.outcomes.reached(candidate.addr);
        }
    }

    /// Records and logs why a candidate gave no link.
    #[doc(hidden)]
    pub fn failed(&mut self, candidate: Candidate, error: &ConnectError) {
        let addr = candidate.addr;
        let is_target = self.outcomes.failed(addr, error);
        if !is_target && matches!(error, ConnectError::WrongClusterKey(_)) {
            tracing::warn!(%addr, %error, "cannot join through this address");
        } else {
            tracing::debug!(%addr, %error, "cannot join through this address");
        }
        let is_myself = matches!(error, ConnectError::Myself(_));
        self.tried(
            candidate,
            if is_myself {
                Tried::Myself
            } else {
                Tried::Failed
            },
        );
    }

    /// Explains why no target has led to one of `members`. A node that `is_ready` has stopped waiting for answers.
    #[doc(hidden)]
    pub fn warnings(&self, members: &BTreeSet<SocketAddr>, is_ready: bool) -> Vec<Warning> {
        self.outcomes
            .warnings(members, is_ready && members.is_empty())
    }

    /// Records whether this node is alone because the last other member has said goodbye.
    #[doc(hidden)]
    pub const fn set_left_behind(&mut self, is_left_behind: bool) {
        self.outcomes.is_left_behind = is_left_behind;
    }

    /// Records whether this node has no other member. A node starts alone.
    pub fn set_alone(&mut self, alone: bool) {
        if alone && !self.alone {
            self.looked_up = None;
            self.outcomes.lost_members();
        }
        self.alone = alone;
        self.candidates.set_alone(Clock::now(), alone);
    }

    /// Replaces `--join` and `--join-file`. Former targets are dialled only if they are still named.
    pub fn set_targets(&mut self, join: Vec<JoinTarget>, join_file: Option<PathBuf>) {
        self.targets = join.into_iter().collect();
        self.file = join_file.map(JoinFile::new);
        self.file_targets.clear();
        self.outcomes = Outcomes::default();
        self.candidates.forget_targets();
        (self.lookups, self.looked_up) = (JoinSet::new(), None);
        self.look();
    }

    /// Whether `--join` or `--join-file` was given.
    pub fn has_targets(&self) -> bool {
        !self.targets.is_empty() || self.file.is_some()
    }

    /// Whether names of members are being looked up.
    pub fn is_looking_up(&self) -> bool {
        !self.lookups.is_empty()
    }

    fn resolved(&mut self, lookup: ResolvedTarget) {
        for addr in lookup.addrs.iter().flatten() {
            self.found(*addr, lookup.found_by);
        }
        self.outcomes.resolved(&lookup.target, lookup.addrs);
    }

    fn found(&mut self, addr: SocketAddr, found_by: FoundBy) {
        let is_kept = self.candidates.found(Clock::now(), addr, found_by);
        if !is_kept && !self.is_full {
            self.is_full = true;
            tracing::warn!(
                %addr,
                "more than {MAX_ADDRS} addresses of members to join: this one and others are left out"
            );
        }
    }

    fn look(&mut self) {
        if let Some(changed) = self.file.as_mut().and_then(JoinFile::read_if_changed) {
            self.file_targets = changed;
            self.looked_up = None;
        }
        let pause = if self.alone {
            LOOKUP_INTERVAL
        } else {
            JOINED_LOOKUP_INTERVAL
        };
        let is_due = self
            .looked_up
            .is_none_or(|last| last.elapsed() + LOOKUP_INTERVAL / 2 >= pause);
        if !is_due || !self.lookups.is_empty() {
            return;
        }
        self.looked_up = Some(Instant::now());
        self.outcomes
            .set_targets(self.targets.union(&self.file_targets));
        if let Some(file) = &self.file {
            self.outcomes
                .file_read(file.path(), !self.file_targets.is_empty());
        }
        let joined = self.targets.iter().map(|target| (target, FoundBy::Join));
        let listed = self
            .file_targets
            .iter()
            .map(|target| (target, FoundBy::JoinFile));
        for (target, found_by) in joined.chain(listed) {
            let permits = Arc::clone(&self.lookup_permits);
            self.lookups
                .spawn(look_up(target.clone(), found_by, permits));
        }
    }
}

async fn look_up(target: JoinTarget, found_by: FoundBy, permits: Arc<Semaphore>) -> ResolvedTarget {
    let _permit = permits.acquire().await;
    let addrs = target.resolve().await;
    ResolvedTarget {
        target,
        found_by,
        addrs,
    }
}

async fn from_mdns(mdns: &mut Option<mpsc::Receiver<SocketAddr>>) -> SocketAddr {
    if let Some(receiver) = mdns
        && let Some(addr) = receiver.recv().await
    {
        return addr;
    }
    std::future::pending().await
}

impl fmt::Debug for MdnsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MdnsConfig")
            .field("me", &self.me)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for DiscoveryConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiscoveryConfig")
            .field("join", &self.join)
            .field("join_file", &self.join_file)
            .field("remembered", &self.remembered.len())
            .field("mdns", &self.mdns)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn next_dial(discovery: &mut Discovery) -> Candidate {
        loop {
            if let Search::Dial(candidate) = discovery.next().await {
                return candidate;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn remembered_members_are_dialled_first() {
        let remembered: SocketAddr = "10.0.0.9:65000".parse().unwrap();
        let mut discovery = Discovery::start(DiscoveryConfig {
            join: vec!["10.0.0.1".parse().unwrap(), "10.0.0.2:7".parse().unwrap()],
            remembered: vec![remembered],
            ..DiscoveryConfig::default()
        });
        let mut order = Vec::new();
        for _ in 0..3 {
            let candidate = next_dial(&mut discovery).await;
            order.push(candidate.addr.to_string());
            discovery.tried(candidate, Tried::Member);
        }
        assert_eq!(order, ["10.0.0.9:65000", "10.0.0.1:65000", "10.0.0.2:7"]);
        discovery.set_alone(false);
        let more = tokio::time::timeout(Duration::from_hours(1), discovery.next()).await;
        assert!(more.is_err());
        discovery.set_alone(true);
        assert_eq!(next_dial(&mut discovery).await.addr, remembered);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_current_targets_are_dialled() {
        let mut discovery = Discovery::start(DiscoveryConfig {
            join: vec!["10.0.0.1".parse().unwrap()],
            ..DiscoveryConfig::default()
        });
        let first = next_dial(&mut discovery).await;
        discovery.tried(first, Tried::Failed);
        discovery.set_targets(vec!["10.0.0.2:7".parse().unwrap()], None);
        for _ in 0..3 {
            let candidate = next_dial(&mut discovery).await;
            assert_eq!(candidate.addr.to_string(), "10.0.0.2:7");
            discovery.tried(candidate, Tried::Failed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_join_file_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("peers");
        let mut discovery = Discovery::start(DiscoveryConfig {
            join_file: Some(path.clone()),
            ..DiscoveryConfig::default()
        });
        let early = tokio::time::timeout(Duration::from_mins(1), discovery.next()).await;
        assert!(early.is_err());
        std::fs::write(&path, "10.0.0.1\n").unwrap();
        let candidate = next_dial(&mut discovery).await;
        assert_eq!(candidate.found_by, FoundBy::JoinFile);
    }
}
