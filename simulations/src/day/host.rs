//! A simulated host: its persistent key and disk, and its running process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use dfnode_gossip::{Gossip, Labels, Member, Now, PeerId};
use dfnode_tracker::{Config, LocalTracker, Meta, Part, TaskId};
use ed25519_dalek::SigningKey;

use super::plan::DayParams;
use super::store::Store;
use crate::signature_cache;

/// The Unix time in ms at which the simulation starts. Generations are derived from it.
const EPOCH_MS: u64 = 1_764_000_000_000;

/// A caller's pending request.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) part: Option<Part>,
    pub(super) since: u64,
    /// Whether the stored version matches the source.
    pub(super) current: bool,
}

/// A source read in progress.
#[derive(Debug)]
pub(super) struct Read {
    /// The requested version, and whether its blocks are requested too.
    pub(super) named: Option<(Meta, bool)>,
    pub(super) next: u32,
    pub(super) end: u32,
}

/// The state of a running node, which a restart discards.
pub(super) struct Process {
    pub(super) tracker: LocalTracker,
    pub(super) gossip: Gossip,
    pub(super) ready: bool,
    pub(super) timer: Option<u64>,
    /// Open links, each with the time of its last activity.
    pub(super) links: BTreeMap<PeerId, u64>,
    pub(super) dialling: BTreeSet<PeerId>,
    pub(super) reads: BTreeMap<(TaskId, u64), Read>,
    pub(super) wishes: BTreeMap<TaskId, Request>,
}

impl Process {
    /// The earliest deadline of its machines.
    pub(super) fn deadline(&self) -> Option<Now> {
        [self.tracker.poll_timeout(), self.gossip.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }
}

pub(super) struct Host {
    pub(super) key: SigningKey,
    pub(super) peer: PeerId,
    /// How often the node has started.
    pub(super) boots: u64,
    pub(super) process: Option<Box<Process>>,
    pub(super) store: Store,
}

impl Host {
    pub(super) fn new(seed: u64, number: usize) -> Self {
        let secret = blake3::hash(format!("day {seed}/{number}").as_bytes());
        let key = SigningKey::from_bytes(secret.as_bytes());
        Self {
            peer: PeerId::from_bytes(*key.verifying_key().as_bytes()),
            key,
            boots: 0,
            process: None,
            store: Store::default(),
        }
    }

    /// Starts the node with fresh state machines and restores the stored tasks.
    pub(super) fn begin(&mut self, day: &DayParams, number: usize, now: u64, seeds: [u64; 2]) {
        let clock = Now::from_micros(now);
        let [_, _, high, low] = u32::try_from(number).unwrap_or(0).to_be_bytes();
        let addr = SocketAddr::from((Ipv4Addr::new(10, 1, high, low), 7400));
        let member = Member {
            peer: self.peer,
            addrs: vec![addr],
            generation: EPOCH_MS + now / 1000,
            labels: Labels::default(),
        };
        let gossip = dfnode_gossip::Config {
            remember_down: day.remember,
            keep_tombstones: day.remember,
            ..dfnode_gossip::Config::default()
        };
        let tracker = Config {
            verify: signature_cache::verify,
            ..Config::default()
        };
        let mut tracker = LocalTracker::new(&tracker, self.peer, seeds[0]);
        for (task, stored) in self.store.all() {
            let batches = stored.batches.clone();
            tracker.restore(
                clock,
                *task,
                stored.meta.clone(),
                stored.have.clone(),
                batches,
            );
        }
        self.boots += 1;
        self.process = Some(Box::new(Process {
            gossip: Gossip::new(gossip, member, seeds[1], clock),
            tracker,
            ready: false,
            timer: None,
            links: BTreeMap::new(),
            dialling: BTreeSet::new(),
            reads: BTreeMap::new(),
            wishes: BTreeMap::new(),
        }));
    }
}
