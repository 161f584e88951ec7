//! Measures the overview of a large cluster, with the production tree and summaries.
//!
//! Every host has a full history, and problems and downloads of its own with long names. Messages travel as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use dfnode_tracker::Rng;
use dfnode_view::content::Kind;
use dfnode_view::downloads::{Download, Progress, Run, State, Subject};
use dfnode_view::problems::{Finding, ProblemKind};
use dfnode_view::query_tree::{ScatterGather, Scope, TIME_LIMIT};
use dfnode_view::traffic::{Span, Traffic};
use dfnode_view::{Names, OVERVIEW_DOWNLOADS, Question, Summary, Text};

use crate::event_queue::EventQueue;

const QUESTION: Question = Question::Overview {
    span: Span::Minutes,
    first_step: 0,
};
/// The range of a packet's time from host to host, in microseconds. A handshake takes four packets.
const LATENCY: (u64, u64) = (200, 10_000);
const HANDSHAKE_PACKETS: u64 = 4;
/// The time that a byte takes on a link of 100 Mbit/s, in nanoseconds.
const BYTE_NANOS: u64 = 80;

/// What a run has measured.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OverviewReport {
    /// The hosts that the overview covers.
    pub answered: u64,
    /// The hosts that it names as silent.
    pub silent: u64,
    /// The time until the asking node has it.
    pub time: Duration,
    /// The bytes of the replies that the asking node receives.
    pub asker_bytes: usize,
    /// The most that any node receives.
    pub most_bytes: usize,
    /// The connections that all nodes begin.
    pub connections: usize,
}

/// How a host behaves, though all members take it for alive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Runs,
    /// It answers no packet.
    Stopped,
    /// It refuses the question.
    TooOld,
}

/// Each is for the node with the first number.
enum Event {
    Timeout(usize),
    Connected(usize, usize),
    Asked(usize, usize, Scope),
    Replied(usize, usize, Option<Vec<u8>>),
}

/// A node's part in the question.
struct QueryState {
    parent: Option<usize>,
    tree: ScatterGather,
    summary: Summary,
    received: usize,
    due: Option<Now>,
}

struct World {
    /// In order.
    peers: Vec<PeerId>,
    health: Vec<Health>,
    parts: BTreeMap<usize, QueryState>,
    queue: EventQueue<Event>,
    rng: Rng,
    report: OverviewReport,
}

/// Asks for the overview of `hosts` hosts, of which some are `stopped` or `too_old`.
pub fn run_view(hosts: usize, stopped: usize, too_old: usize, seed: u64) -> OverviewReport {
    let mut rng = Rng::new(seed);
    let id = |_| PeerId::from_bytes(*blake3::hash(&rng.draw().to_le_bytes()).as_bytes());
    let mut peers: Vec<_> = (0..hosts).map(id).collect();
    peers.sort_unstable();
    let (mut healthy, mut health) = ((0..hosts).collect::<Vec<_>>(), vec![Health::Runs; hosts]);
    let asker = healthy.swap_remove(rng.index(hosts));
    for number in 0..(stopped + too_old).min(hosts - 1) {
        let host = healthy.swap_remove(rng.index(healthy.len()));
        health[host] = if number < stopped {
            Health::Stopped
        } else {
            Health::TooOld
        };
    }
    let mut world = World {
        peers,
        health,
        parts: BTreeMap::new(),
        queue: EventQueue::default(),
        rng,
        report: OverviewReport::default(),
    };
    world.begin(Now::default(), asker, None, &Scope::all(TIME_LIMIT));
    while let Some((micros, event)) = world.queue.take() {
        world.handle(Now::from_micros(micros), event);
    }
    world.report
}

impl World {
    fn begin(&mut self, now: Now, node: usize, parent: Option<usize>, scope: &Scope) {
        let first = self
            .peers
            .partition_point(|peer| peer < scope.range().start());
        let members = self.peers[first..].iter().copied();
        let members = members.take_while(|peer| scope.range().contains(peer));
        let part = QueryState {
            parent,
            tree: ScatterGather::new(now, self.peers[node], scope, members),
            summary: own_summary(node),
            received: 0,
            due: None,
        };
        self.parts.insert(node, part);
        self.advance(now, node);
    }

    fn handle(&mut self, now: Now, event: Event) {
        let (Event::Timeout(node)
        | Event::Connected(node, _)
        | Event::Asked(node, ..)
        | Event::Replied(node, ..)) = event;
        match (event, self.parts.get_mut(&node)) {
            (Event::Asked(_, parent, _), _) if self.health[node] == Health::TooOld => {
                self.send(now, 1, 0, Event::Replied(parent, node, None));
            }
            (Event::Asked(_, parent, scope), _) => self.begin(now, node, Some(parent), &scope),
            (_, None) => {}
            (Event::Timeout(_), Some(part)) => part.tree.handle_timeout(now),
            (Event::Connected(_, child), Some(part)) => {
                if let Some(scope) = part.tree.handle_connected(now, self.peers[child]) {
                    self.send(now, 1, 0, Event::Asked(child, node, scope));
                }
            }
            (Event::Replied(_, child, bytes), Some(part)) => {
                part.received += bytes.as_ref().map_or(0, Vec::len);
                if let Some(reply) = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()) {
                    part.tree.handle_reply(self.peers[child]);
                    part.summary.merge(reply, &QUESTION);
                } else {
                    part.tree.handle_failure(now, self.peers[child]);
                }
            }
        }
        self.advance(now, node);
    }

    /// Performs a node's outputs, and sends its reply when it has one.
    fn advance(&mut self, now: Now, node: usize) {
        let Some(mut part) = self.parts.remove(&node) else {
            return;
        };
        let Some(due) = part.tree.poll_timeout(now) else {
            return self.finish(now, node, part);
        };
        while let Some(child) = part
            .tree
            .poll_dial()
            .and_then(|peer| self.peers.binary_search(&peer).ok())
        {
            self.report.connections += 1;
            if self.health[child] != Health::Stopped {
                self.send(now, HANDSHAKE_PACKETS, 0, Event::Connected(node, child));
            }
        }
        if part.due.replace(due) != Some(due) {
            self.queue.put(due.as_micros(), Event::Timeout(node));
        }
        self.parts.insert(node, part);
    }

    fn finish(&mut self, now: Now, node: usize, mut part: QueryState) {
        let silent = part.tree.silent().map(|peer| peer.short().into()).collect();
        part.summary.merge(
            Summary {
                silent,
                ..Summary::default()
            },
            &QUESTION,
        );
        self.report.most_bytes = self.report.most_bytes.max(part.received);
        if let Some(parent) = part.parent {
            let bytes = serde_json::to_vec(&part.summary.fitted(&QUESTION)).unwrap_or_default();
            self.send(
                now,
                1,
                bytes.len(),
                Event::Replied(parent, node, Some(bytes)),
            );
        } else {
            let report = &mut self.report;
            (report.answered, report.silent) = (part.summary.answered, part.summary.silent.count);
            (report.time, report.asker_bytes) = (now - Now::default(), part.received);
        }
    }

    fn send(&mut self, now: Now, packets: u64, bytes: usize, event: Event) {
        let micros =
            packets * self.rng.between(LATENCY.0, LATENCY.1) + bytes as u64 * BYTE_NANOS / 1000;
        self.queue.put(now.as_micros() + micros, event);
    }
}

fn own_summary(host: usize) -> Summary {
    let name = Text::from(format!(
        "gpu-{host:05}.rack-{}.eu-central.cluster.example",
        host / 40
    ));
    let url = |file: usize| {
        Text::from(format!(
            "https://files.example/{}/{host}-{file}.tar",
            "folder/".repeat(20)
        ))
    };
    let download = |file| {
        let subject = Subject {
            id: blake3::hash(url(file).as_bytes()).to_string().into(),
            name: url(file),
            part: None,
            kind: Kind::File,
            server: "files.example".into(),
            is_private: false,
            length: Some(1 << 40),
            has_files: false,
            files: 0,
            within: None,
        };
        Download::of(
            subject,
            &Run::new(name.clone(), State::Running, Progress::default()),
        )
    };
    let kinds = [
        ProblemKind::FailedDownloads,
        ProblemKind::SlowSource,
        ProblemKind::Bypass,
        ProblemKind::Warning,
    ];
    let finding = |kind| Finding {
        detail: url(0),
        ..Finding::new(
            kind,
            format!("server-{}.example", host % 50).into(),
            Names::of(name.clone()),
        )
    };
    let steps = || vec![5 << 30; 60];
    Summary {
        answered: 1,
        findings: kinds.map(finding).into(),
        traffic: Traffic {
            from_peers: steps(),
            from_source: steps(),
            from_cache: steps(),
            ..Traffic::default()
        },
        downloads: (0..OVERVIEW_DOWNLOADS).map(download).collect(),
        ..Summary::default()
    }
}

impl fmt::Display for OverviewReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.time.as_secs_f64();
        writeln!(
            f,
            "{} hosts answered and {} were silent, after {seconds:.2} s",
            self.answered, self.silent
        )?;
        write!(
            f,
            "the asking node received {} bytes, and none more than {}; {} connections in all",
            self.asker_bytes, self.most_bytes, self.connections
        )
    }
}
