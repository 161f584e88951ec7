//! A rollout: many hosts download many files, with processors and queues that can be overloaded.
//!
//! It follows the node's driver. Times are in µs, and hosts and files are numbers. The source is the last host of the
//! network.
//!
//! Each host has one processor, on which messages, bytes, files and handshakes take time, and its timers wait behind
//! them. With `--processors`, the others take all but the event loop's work. A slow processor runs evenly, whereas a
//! real one runs in bursts.
//!
//! A link's queue holds a fixed number of bytes, so it takes longer on a slow link. Messages and host checks wait there
//! behind blocks, and full queues drop packets. So does the trunk of a [zone](ZoneLayout).

mod callers;
mod host_checks;
mod link_queues;
mod mesh;
mod network;
mod plan;
mod processor;
mod source;
mod state_machines;
mod streams;
mod transfers;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use dfnode_gossip::{Labels, Member, Now, PeerId};
use dfnode_tracker::{Config, LocalTracker, MemberChange, Rng, TaskId, best_coordinators};

use self::callers::{CallerProgress, File};
use self::host_checks::Check;
use self::link_queues::{Port, SlowPeriod};
use self::mesh::{Dial, Link};
use self::network::Frame;
use self::plan::WorkloadReport;
pub use self::plan::{
    AbortReason, RolloutParams, RolloutReport, Slowdown, StopKind, Tally, Workload,
};
use self::processor::Processor;
use self::source::{Read, ReadKey};
use self::state_machines::Input;
use self::streams::{Ack, Stream};
use self::transfers::UploadKey;
use self::zones::Trunk;
pub use self::zones::ZoneLayout;
use crate::event_queue::EventQueue;
use crate::flash_crowd::micros;

/// Gossip declares a stopped process down after this long.
const DETECTION_MICROS: u64 = 10_000_000;

enum Event {
    /// A host's sleep ends.
    Wakes(usize),
    /// A host's processor has spent the time for its current input.
    Worked(usize),
    Input(usize, Box<Input>),
    /// A host's other processors have done their part of an input.
    Prepared(usize, Box<Input>),
    /// A frame reaches the next queue on its way.
    Switched(Box<Frame>),
    Arrives(Box<Frame>),
    LaneOpens(usize),
    Acknowledged(Ack),
    Responds(ReadKey),
    /// A read that yields looks whether it may go on.
    ReadsOn(ReadKey),
    CheckIsLate(Check),
    CheckRepeats(Check),
    Stops(usize, StopKind),
}

struct Host {
    peer: PeerId,
    tracker: LocalTracker,
    processor: Processor,
    stop: Option<StopKind>,
    links: BTreeMap<usize, Link>,
    dials: BTreeMap<usize, Dial>,
    /// When each running upload began.
    uploads: BTreeMap<UploadKey, u64>,
    callers: Vec<CallerProgress>,
    /// The files that its callers wait for.
    wanted: BTreeSet<usize>,
    /// The files for which it acts without a coordinator.
    alone: BTreeSet<usize>,
}

struct World<'a> {
    plan: &'a RolloutParams,
    now: u64,
    rng: Rng,
    queue: EventQueue<Event>,
    hosts: Vec<Host>,
    files: Vec<File>,
    uplinks: Vec<Port>,
    downlinks: Vec<Port>,
    trunks: Vec<Trunk>,
    streams: Vec<Stream>,
    reads: BTreeMap<ReadKey, Read>,
    /// The host checks that have no answer yet.
    checks: BTreeSet<Check>,
    /// The hosts and works that the run waits for.
    awaited: BTreeSet<(usize, usize)>,
    report: RolloutReport,
}

/// Simulates a rollout.
///
/// # Panics
///
/// If a file cannot be split into blocks, or a rate or a factor is zero.
pub fn run_rollout(plan: &RolloutParams) -> RolloutReport {
    let mut world = World::new(plan);
    world.form_cluster();
    world.plan_stop();
    world.plan_callers();
    let time_limit = micros(plan.time_limit);
    while !world.awaited.is_empty() && world.report.abort.is_none() {
        match world.queue.take() {
            Some((time, event)) if time <= time_limit => {
                world.now = time;
                world.dispatch(event);
            }
            Some(_) | None => world.report.abort = Some(AbortReason::Stuck),
        }
    }
    let read = world.report.reads.values().map(|reads| reads.bytes).sum();
    world.report.links.sort_unstable();
    world.report.received.sort_unstable();
    RolloutReport {
        time: Duration::from_micros(world.now),
        copies: ratio(read, plan.bytes()),
        ..world.report
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^53")]
pub(crate) fn ratio(one: u64, other: u64) -> f64 {
    one as f64 / other.max(1) as f64
}

/// A random id that ends with the number of its host or file.
fn numbered_id(rng: &mut Rng, number: usize) -> [u8; 32] {
    let mut id = *blake3::hash(&rng.draw().to_le_bytes()).as_bytes();
    id[28..].copy_from_slice(&number.to_le_bytes()[..4]);
    id
}

const fn number_of(id: &[u8; 32]) -> usize {
    u32::from_le_bytes([id[28], id[29], id[30], id[31]]) as usize
}

const fn host_of(peer: &PeerId) -> usize {
    number_of(peer.as_bytes())
}

const fn file_of(task: &TaskId) -> usize {
    number_of(task.as_bytes())
}

impl<'a> World<'a> {
    fn new(plan: &'a RolloutParams) -> Self {
        let mut rng = Rng::new(plan.seed);
        // Nobody lies here, so a signature only costs simulated time.
        let config = |host| Config {
            verify: |_, _, _| true,
            zone: plan.zone_of(host),
            ..Config::default()
        };
        let speed = |host, factor: fn(&Slowdown) -> u32| {
            let slowdown = plan.slowdown.as_ref().filter(|it| host < it.hosts);
            slowdown.map_or(SlowPeriod::USUAL, |it| SlowPeriod {
                factor: factor(it).into(),
                during: micros(it.from)..it.until.map_or(u64::MAX, micros),
            })
        };
        let new_host = |host| {
            let peer = PeerId::from_bytes(numbered_id(&mut rng, host));
            Host {
                peer,
                tracker: LocalTracker::new(&config(host), peer, rng.draw()),
                processor: Processor::new(speed(host, |it| it.processors)),
                stop: None,
                links: BTreeMap::new(),
                dials: BTreeMap::new(),
                uploads: BTreeMap::new(),
                callers: CallerProgress::all(plan),
                wanted: BTreeSet::new(),
                alone: BTreeSet::new(),
            }
        };
        let ports: Vec<Port> = (0..plan.hosts)
            .map(|host| Port::new(plan.host_mbit, speed(host, |it| it.links)))
            .chain([Port::new(plan.source_mbit, SlowPeriod::USUAL)])
            .collect();
        Self {
            plan,
            now: 0,
            queue: EventQueue::default(),
            hosts: (0..plan.hosts).map(new_host).collect(),
            files: File::all(plan, &mut rng),
            rng,
            uplinks: ports.clone(),
            downlinks: ports,
            trunks: plan.sites.iter().flat_map(ZoneLayout::trunks).collect(),
            streams: Vec::new(),
            reads: BTreeMap::new(),
            checks: BTreeSet::new(),
            awaited: BTreeSet::new(),
            report: RolloutReport {
                works: vec![WorkloadReport::default(); plan.works.len()],
                links: vec![0; plan.hosts],
                received: vec![0; plan.hosts],
                into_zones: vec![0; plan.sites.map_or(0, |it| it.count)],
                ..RolloutReport::default()
            },
        }
    }

    fn form_cluster(&mut self) {
        let now = self.clock();
        for (other, address) in (0..self.plan.hosts).zip((1..).map(Ipv4Addr::from_bits)) {
            let change = MemberChange::Up(Member {
                peer: self.hosts[other].peer,
                addrs: vec![SocketAddr::from((address, 7400))],
                generation: 1,
                labels: Labels {
                    zone: self.plan.zone_of(other),
                    ..Labels::default()
                },
            });
            for host in 0..self.plan.hosts {
                self.hosts[host].tracker.handle_member(now, &change);
                if self.plan.is_linked && host != other {
                    self.add_earlier_link(host, other);
                }
            }
        }
        for host in &mut self.hosts {
            host.tracker.set_ready(now);
        }
    }

    fn plan_stop(&mut self) {
        if let (Some((stop, at)), Some(file)) = (self.plan.stop, self.files.first()) {
            let peers = self.hosts.iter().map(|host| host.peer);
            for peer in best_coordinators(&file.task, peers, 1) {
                self.later(micros(at), Event::Stops(host_of(&peer), stop));
            }
        }
    }

    fn stop(&mut self, stopped: usize, stop: StopKind) {
        self.hosts[stopped].stop = Some(stop);
        self.awaited.retain(|(host, _)| *host != stopped);
        for host in 0..self.plan.hosts {
            self.input_later(DETECTION_MICROS, host, Input::MemberDown(stopped));
        }
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Wakes(host) => self.wake(host),
            Event::Worked(host) => self.finish_input(host),
            Event::Input(host, input) => self.input(host, *input),
            Event::Prepared(host, input) => self.enqueue(host, *input),
            Event::Switched(frame) => self.switch(frame),
            Event::Arrives(frame) => self.arrive(*frame),
            Event::LaneOpens(stream) => self.open_stream(stream),
            Event::Acknowledged(ack) => self.acknowledge(ack),
            Event::Responds(read) => self.respond(read),
            Event::ReadsOn(read) => self.read_on(read),
            Event::CheckIsLate(check) => self.report_late_check(check),
            Event::CheckRepeats(check) => self.send_check(check),
            Event::Stops(host, stop) => self.stop(host, stop),
        }
    }

    fn later(&mut self, after: u64, event: Event) {
        self.queue.put(self.now + after, event);
    }

    fn input_later(&mut self, after: u64, host: usize, input: Input) {
        self.later(after, Event::Input(host, Box::new(input)));
    }

    const fn clock(&self) -> Now {
        Now::from_micros(self.now)
    }

    fn is_stopped(&self, host: usize) -> bool {
        self.hosts.get(host).is_some_and(|it| it.stop.is_some())
    }

    fn note(&mut self, incident: &'static str, bytes: u64) {
        let tally = self.report.incidents.entry(incident).or_default();
        tally.count += 1;
        tally.bytes += bytes;
    }

    fn fail(&mut self, what: String) {
        self.report.abort = Some(AbortReason::Failed(what));
    }
}
