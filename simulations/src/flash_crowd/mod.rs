//! The flash crowd's event loop, which delivers messages, blocks and timeouts to the state machines.

mod faults;
mod invariants;
mod limits;
mod log;
mod network;
mod partition;
mod progress;
mod results;
mod sampling;
mod setup;
mod source;
mod state_machines;
mod tcp_lanes;
mod transfers;
mod zones;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes as Packet;
use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::{BlockIndex, Layout, Message, Meta, Rng, TaskId, VersionId};

pub use self::progress::Progress;
use self::sampling::Sampler;
use self::tcp_lanes::TcpLane;
use self::transfers::Transfer;
use crate::bandwidth_sharing::{self, FlowId, Links};
use crate::event_queue::EventQueue;
use crate::node::SimNode;
use crate::report::{Report, Traffic};
use crate::scenario::{FaultTrigger, Scenario};

/// How long the run continues after the last download ends, so that pending work can finish.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// A run that exceeds this in each virtual hour is considered livelocked.
const MAX_EVENTS_PER_NODE: u64 = 1_000_000;
/// Number of events between progress reports, which gives about ten reports a second.
const EVENTS_PER_PROGRESS: u64 = 8_192;

/// A message in flight.
#[derive(Debug)]
enum Envelope {
    Race(Box<dfnode_tracker::RaceMessage>),
    Confirmation(Box<dfnode_tracker::Confirmation>),
    RateLimit(Box<dfnode_tracker::RateLimit>),
    Bytes(Packet),
    Unencoded(Box<Message>),
}

#[derive(Debug)]
enum Event {
    Timer {
        node: usize,
    },
    Message {
        from: usize,
        to: usize,
        envelope: Envelope,
    },
    Gossip {
        from: usize,
        to: usize,
        bytes: Packet,
    },
    Sync {
        from: usize,
        to: usize,
    },
    Linked {
        one: usize,
        other: usize,
    },
    LinkBroke {
        node: usize,
        peer: usize,
    },
    FirstByte {
        node: usize,
        lease: u64,
    },
    FlowEnds {
        flow: FlowId,
    },
    WindowOpen(Box<Transfer>),
    BlockArrives(Box<Transfer>),
    BlockAnswered(Box<Transfer>),
    Starts {
        node: usize,
    },
    Dies {
        node: usize,
    },
    Told {
        node: usize,
    },
    CoordinatorDies,
    ReaderDies,
    ReaderCutOff,
    SourceGone,
    SourceChanges,
    SplitHeals,
    PartitionStarts,
    PartitionDetected,
    PartitionHeals,
}

#[derive(Debug, Clone, Copy)]
enum FlowPurpose {
    Block(Transfer),
    Source { node: usize, lease: u64 },
    Payment { node: usize, bytes: u64 },
}

struct World {
    scenario: Scenario,
    now: u64,
    queue: EventQueue<Event>,
    nodes: Vec<SimNode>,
    /// Node indices by peer id. A hash map, because every message needs a lookup.
    index: HashMap<PeerId, usize>,
    links: Links,
    payload: BTreeMap<FlowId, FlowPurpose>,
    /// The TCP connections, by sender and receiver. Empty unless the scenario models them.
    lanes: BTreeMap<(usize, usize), TcpLane>,
    /// The nodes whose payment is under way, with the blocks that wait for it.
    paying: BTreeMap<usize, Vec<Transfer>>,
    source_host: usize,
    /// Bytes that crossed the border into each zone.
    into_zone: Vec<f64>,
    source_alive: bool,
    /// The version that a read under way names, and whether its blocks are wanted.
    asked: BTreeMap<(usize, u64), Option<(Meta, bool)>>,
    /// How often the source's content changed.
    revision: u64,
    revisions: BTreeMap<VersionId, u64>,
    source_gone_when: Option<FaultTrigger>,
    /// The nodes on the far side of a split or partition.
    far_side: BTreeSet<usize>,
    /// Whether the partition is active.
    partitioned: bool,
    /// Messages sent across the partition on open links. QUIC retransmits them until they arrive.
    held: Vec<(usize, usize, Message)>,
    /// How many nodes have held each block, and how many blocks have reached one and two nodes.
    spread: BTreeMap<BlockIndex, u32>,
    on_one: u32,
    on_two: u32,
    traffic: BTreeMap<&'static str, Traffic>,
    violations: Vec<String>,
    log: Vec<String>,
    sampler: Option<Sampler>,
    longest_burst: usize,
    task: TaskId,
    layout: Layout,
    trace: blake3::Hasher,
    rng: Rng,
    events: u64,
    isolations: u64,
    wrong_blocks: u64,
    /// The bytes of the blocks whose last holder has died.
    lost_bytes: u64,
    first_start: u64,
    /// Whether a node finished or died since the last completion check.
    may_be_over: bool,
}

/// Runs a scenario to its end.
///
/// # Panics
///
/// If the scenario's file cannot be split into blocks.
pub fn run(scenario: &Scenario) -> Report {
    run_with_progress(scenario, &mut |_| {})
}

/// Runs a scenario and periodically reports progress to `show`, which cannot affect the run.
///
/// # Panics
///
/// If the scenario's file cannot be split into blocks.
pub fn run_with_progress(scenario: &Scenario, show: &mut dyn FnMut(&Progress)) -> Report {
    let mut world = World::new(scenario.clone());
    world.prepare();
    world.run(show);
    world.check_the_end();
    world.report()
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl World {
    fn new(scenario: Scenario) -> Self {
        let layout = if scenario.source.tells_length {
            Layout::of_length(scenario.file_bytes).expect("a file that can be cut")
        } else {
            Layout::of_stream().ended_at(scenario.file_bytes)
        };
        let mut world = Self {
            now: 0,
            queue: EventQueue::default(),
            nodes: Vec::new(),
            index: HashMap::new(),
            links: Links::default(),
            payload: BTreeMap::new(),
            lanes: BTreeMap::new(),
            paying: BTreeMap::new(),
            source_host: 0,
            into_zone: Vec::new(),
            source_alive: true,
            asked: BTreeMap::new(),
            revision: 0,
            revisions: BTreeMap::new(),
            source_gone_when: None,
            far_side: BTreeSet::new(),
            partitioned: false,
            held: Vec::new(),
            spread: BTreeMap::new(),
            on_one: 0,
            on_two: 0,
            traffic: BTreeMap::new(),
            violations: Vec::new(),
            log: Vec::new(),
            sampler: scenario.samples.then(|| Sampler::of(&scenario)),
            longest_burst: 0,
            task: TaskId::from_bytes(*blake3::hash(&scenario.seed.to_le_bytes()).as_bytes()),
            layout,
            trace: blake3::Hasher::new(),
            rng: Rng::new(scenario.seed),
            events: 0,
            isolations: 0,
            wrong_blocks: 0,
            lost_bytes: 0,
            first_start: 0,
            may_be_over: false,
            scenario,
        };
        #[expect(clippy::cast_precision_loss, reason = "rates far below 2^53")]
        let (host, source) = (
            world.scenario.host_bits_per_sec as f64 / 8.0,
            world.scenario.source_bits_per_sec as f64 / 8.0,
        );
        for node in 0..world.scenario.nodes {
            world.add_node(node, host);
            world.limit_host(node);
        }
        world.source_host = world.links.add_host(source, source);
        if let Some(bits) = world.scenario.machine_bits_per_sec {
            #[expect(clippy::cast_precision_loss, reason = "rates far below 2^53")]
            world.links.share_machine(bits as f64 / 8.0);
        }
        world.assign_zones();
        world
    }

    const fn draw(&mut self) -> u64 {
        self.rng.draw()
    }

    fn at(&mut self, time: u64, what: Event) {
        self.queue.put(time, what);
    }

    fn later(&mut self, after: Duration, what: Event) {
        self.at(self.now + micros(after), what);
    }

    fn run(&mut self, show: &mut dyn FnMut(&Progress)) {
        let mut limit = self.first_start + micros(self.scenario.limit());
        let mut over = false;
        while let Some((time, what)) = self.queue.take() {
            if !over && std::mem::take(&mut self.may_be_over) && self.is_over() {
                over = true;
                limit = limit.min(self.now + micros(DRAIN_TIME));
                self.sample_last();
            }
            if time > limit {
                break;
            }
            let hours = 1 + time / micros(Duration::from_hours(1));
            if self.events >= MAX_EVENTS_PER_NODE * hours * self.nodes.len() as u64 {
                self.violation("the run exceeds its event limit");
                break;
            }
            self.sample_until(time);
            self.now = time;
            self.events += 1;
            self.dispatch(what);
            if self.events.is_multiple_of(EVENTS_PER_PROGRESS) {
                show(&self.progress());
            }
        }
        self.sample_last();
    }

    /// Whether all honest survivors are done. Checked only after a node finishes or dies.
    fn is_over(&self) -> bool {
        self.now > self.first_start
            && self
                .nodes
                .iter()
                .all(|node| node.liar || !node.is_waited_for())
    }

    fn dispatch(&mut self, what: Event) {
        match what {
            Event::Timer { node } => self.timer(node),
            Event::Message { from, to, envelope } => self.message(from, to, envelope),
            Event::Gossip { from, to, bytes } if self.reaches(from, to) => {
                let (now, peer) = (self.clock(), self.nodes[from].member.peer);
                if let Some(gossip) = self.alive(to).and_then(|node| node.gossip.as_mut()) {
                    let sound = gossip.handle_datagram(now, peer, &bytes).is_ok();
                    self.drain(to);
                    if !sound {
                        self.violation(&format!("node {to} refuses a packet of node {from}"));
                    }
                }
            }
            Event::Gossip { .. } => {}
            Event::Sync { from, to } => self.sync(from, to),
            Event::Linked { one, other } => self.linked(one, other),
            Event::LinkBroke { node, peer } => self.link_broke(node, peer),
            Event::FirstByte { node, lease } => self.first_byte(node, lease),
            Event::FlowEnds { flow } => match self.links.look(self.now, flow) {
                bandwidth_sharing::CompletionStatus::Done => self.flow_ends(flow),
                bandwidth_sharing::CompletionStatus::Later(end) => {
                    self.at(end, Event::FlowEnds { flow });
                }
                bandwidth_sharing::CompletionStatus::Stale => {}
            },
            Event::WindowOpen(transfer) => self.start_block(*transfer),
            Event::BlockArrives(transfer) => self.block_arrives(*transfer),
            Event::BlockAnswered(transfer) => self.block_answered(*transfer),
            Event::Starts { node } => self.starts(node),
            Event::Dies { node } => self.dies(node),
            Event::Told { node } => self.detect_death(node),
            Event::CoordinatorDies => self.coordinator_dies(),
            Event::ReaderDies => self.reader_dies(),
            Event::ReaderCutOff => self.cut_off_reader(),
            Event::SourceGone => self.source_gone(),
            Event::SourceChanges => self.source_changes(),
            Event::SplitHeals => self.introduce_all(false),
            Event::PartitionStarts => self.start_partition(),
            Event::PartitionDetected => self.detect_partition(),
            Event::PartitionHeals => self.heal_partition(),
        }
    }

    /// Appends a log line if logging is enabled.
    fn log(&mut self, what: impl std::fmt::Display) {
        if self.scenario.log {
            let line = format!("{:>12} {what}", self.now.saturating_sub(self.first_start));
            self.log.push(line);
        }
    }

    const fn clock(&self) -> Now {
        Now::from_micros(self.now)
    }

    fn alive(&mut self, node: usize) -> Option<&mut SimNode> {
        self.nodes.get_mut(node).filter(|node| node.alive)
    }

    fn note(&mut self, what: &str, node: usize, number: u64) {
        if what != "block" && what != "read" {
            self.log(format_args!("node {node}: {what} {number}"));
        }
        self.trace.update(what.as_bytes());
        self.trace.update(&self.now.to_le_bytes());
        self.trace.update(&(node as u64).to_le_bytes());
        self.trace.update(&number.to_le_bytes());
    }
}
