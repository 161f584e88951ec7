//! A pull beside a preheat: many files on shaped links, without faults.
//!
//! Links, latencies and the source are those of the usual flash crowd.

mod callers;
mod machines;
mod plan;
mod transfers;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::{Labels, Member, Now, PeerId};
use dfnode_tracker::{
    BlockIndex, Config, Confirmation, Layout, LocalTracker, MemberChange, Message, Priority, Rng,
    TaskId, VersionId,
};
use ed25519_dalek::SigningKey;

pub use self::plan::{Preheat, PreheatReport};
use crate::event_queue::EventQueue;
use crate::links::{FlowId, Links};
use crate::signatures;
use crate::world::micros;

/// The bytes per second of a host's link and of the source's: 200 Mbit/s and 4 Gbit/s.
const HOST_RATE: f64 = 25e6;
const SOURCE_RATE: f64 = 500e6;
/// One-way latency.
const LATENCY: Duration = Duration::from_micros(250);
/// The other hosts learn of the preheat after this long.
const JOB_DELAY: Duration = Duration::from_millis(50);
/// The pull begins when the preheat is at full speed.
const PULL_AT: Duration = Duration::from_millis(400);
/// A run that takes longer is stuck.
const TIME_LIMIT: Duration = Duration::from_mins(10);

/// A block in flight: from, to, task and block.
type Transfer = (usize, usize, TaskId, BlockIndex);
/// A source read: host, task and lease.
type ReadKey = (usize, TaskId, u64);

#[derive(Debug)]
enum Event {
    Timer(usize),
    Message(Box<Envelope>),
    Race(usize, usize, Box<dfnode_tracker::RaceMessage>),
    Linked(usize, usize),
    Preheats(usize),
    Pulls,
    /// The source responds. A validation has no body.
    Responds(ReadKey, bool),
    /// A read may go on, if its rate allows for the block that began at this time.
    ReadsOn(ReadKey, u64),
    FlowEnds(FlowId),
}

#[derive(Debug)]
struct Envelope {
    from: usize,
    to: usize,
    confirmation: Option<Confirmation>,
    priority: Option<Priority>,
    message: Message,
}

#[derive(Debug, Clone, Copy)]
enum Payload {
    Block(Transfer, VersionId),
    /// A block from the source, and when it began.
    Source(ReadKey, u64),
}

struct Host {
    key: SigningKey,
    peer: PeerId,
    tracker: LocalTracker,
    timer: Option<u64>,
    links: BTreeSet<usize>,
    /// The blocks on their way to and from it.
    transfers: BTreeMap<Transfer, FlowId>,
    /// The number of preheated files that it has begun.
    begun: usize,
}

struct World {
    plan: Preheat,
    now: u64,
    queue: EventQueue<Event>,
    hosts: Vec<Host>,
    index: HashMap<PeerId, usize>,
    links: Links,
    payload: HashMap<FlowId, Payload>,
    /// The blocks that each read has yet to deliver.
    reads: BTreeMap<ReadKey, Range<u32>>,
    /// When each host had pulled, earliest first.
    pulled_at: Vec<u64>,
    /// The files and bytes of the preheat that hosts have received, and the bytes when the pull began.
    preheated_files: usize,
    preheated_bytes: u64,
    preheated_before: u64,
    source_bytes: u64,
    report: PreheatReport,
}

/// Simulates a pull beside a preheat.
///
/// # Panics
///
/// If a file cannot be split into blocks.
pub fn run_preheat(plan: &Preheat) -> PreheatReport {
    let mut world = World::new(*plan);
    world.later(PULL_AT, Event::Pulls);
    for host in 0..plan.nodes {
        world.later(JOB_DELAY * u32::from(host > 0), Event::Preheats(host));
    }
    while !world.is_over() {
        match world.queue.take() {
            Some((time, event)) if time <= micros(TIME_LIMIT) => {
                world.now = time;
                world.dispatch(event);
            }
            Some(_) | None => world.violation("some downloads never end".to_owned()),
        }
    }
    world.finish()
}

impl World {
    fn new(plan: Preheat) -> Self {
        let (mut rng, mut links) = (Rng::new(plan.seed), Links::default());
        let config = Config {
            verify: signatures::verify,
            ..Config::default()
        };
        let new_host = |number| {
            let secret = blake3::hash(format!("preheat {}/{number}", plan.seed).as_bytes());
            let key = SigningKey::from_bytes(secret.as_bytes());
            let peer = PeerId::from_bytes(*key.verifying_key().as_bytes());
            links.add_host(HOST_RATE, HOST_RATE);
            Host {
                key,
                peer,
                tracker: LocalTracker::new(&config, peer, rng.draw()),
                timer: None,
                links: BTreeSet::new(),
                transfers: BTreeMap::new(),
                begun: 0,
            }
        };
        let mut hosts: Vec<Host> = (0..plan.nodes).map(new_host).collect();
        links.add_host(SOURCE_RATE, SOURCE_RATE);
        let peers: Vec<PeerId> = hosts.iter().map(|host| host.peer).collect();
        let start = Now::from_micros(0);
        for host in &mut hosts {
            for (address, peer) in (1..).map(Ipv4Addr::from_bits).zip(&peers) {
                let member = Member {
                    peer: *peer,
                    addrs: vec![SocketAddr::from((address, 7400))],
                    generation: 1,
                    labels: Labels::default(),
                };
                host.tracker.handle_member(start, &MemberChange::Up(member));
            }
            host.tracker.set_ready(start);
        }
        Self {
            plan,
            now: 0,
            queue: EventQueue::default(),
            hosts,
            index: peers.into_iter().zip(0..).collect(),
            links,
            payload: HashMap::new(),
            reads: BTreeMap::new(),
            pulled_at: Vec::new(),
            preheated_files: 0,
            preheated_bytes: 0,
            preheated_before: 0,
            source_bytes: 0,
            report: PreheatReport::default(),
        }
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Timer(host) => self.timer(host),
            Event::Message(envelope) => self.deliver(*envelope),
            Event::Race(from, to, message) => self.deliver_race_message(from, to, &message),
            Event::Linked(one, other) => self.linked(one, other),
            Event::Preheats(host) => self.begin_preheat(host),
            Event::Pulls => self.begin_pull(),
            Event::Responds(read, has_body) => self.respond(read, has_body),
            Event::ReadsOn(read, began) => self.read_when_due(read, began),
            Event::FlowEnds(flow) => self.check_flow(flow),
        }
    }

    fn later(&mut self, after: Duration, event: Event) {
        self.queue.put(self.now + micros(after), event);
    }

    const fn clock(&self) -> Now {
        Now::from_micros(self.now)
    }

    fn violation(&mut self, what: String) {
        self.report.violations.push(what);
    }

    /// The pulled file for `None`, else a preheated one.
    fn task(&self, file: Option<usize>) -> TaskId {
        let name = format!("preheat {}, file {file:?}", self.plan.seed);
        let mut id = *blake3::hash(name.as_bytes()).as_bytes();
        id[31] = u8::from(file.is_some());
        TaskId::from_bytes(id)
    }

    const fn is_preheated(task: &TaskId) -> bool {
        task.as_bytes()[31] == 1
    }

    fn layout(&self, task: &TaskId) -> Layout {
        let pull = self.plan.pull_bytes.filter(|_| !Self::is_preheated(task));
        Layout::of_length(pull.unwrap_or(self.plan.file_bytes)).expect("a file that can be cut")
    }
}
