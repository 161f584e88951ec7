//! A test cluster with instant message delivery and a manual clock.

use std::collections::{BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use dfnode_gossip::{Labels, Member, Now, PeerId, Zone};
use ed25519_dalek::{Signer, SigningKey};

use crate::file::ids::{BlockDigest, BlockIndex, Digest, TaskId, VersionId};
use crate::file::meta::{Freshness, SourceFailure, SourceHead, Validators};
use crate::local::{Config, LinkState, LocalTracker, MemberChange};
use crate::output::{Output, TaskEvent, TaskFailure, Verdict};
use crate::peers::membership::MemberView;
use crate::protocol::confirmation::Confirmation;
use crate::protocol::message::{Batches, Extent, Lease, Message, Outcome, SignedBatch};
use crate::task::DownloadRequest;
use crate::tracker::{PieceReport, Tracker};

const STEP: Duration = Duration::from_millis(5);

pub(super) struct Cluster {
    pub(super) nodes: Vec<LocalTracker>,
    pub(super) now: Now,
    /// Every message sent, with its time, sender and receiver.
    pub(super) sent: Vec<(Now, usize, usize, Message)>,
    pub(super) dead: BTreeSet<usize>,
    /// Stopped processes: their timers do not run and their messages wait, but their hosts are up.
    pub(super) paused: BTreeSet<usize>,
    /// Nodes that emulate an older release by ignoring inventories and priorities, and sending no confirmations.
    pub(super) older: BTreeSet<usize>,
    /// Selects the messages that the network loses.
    pub(super) loses: fn(&Message) -> bool,
    /// The outputs that the cluster does not perform itself.
    pub(super) done: Vec<(Now, usize, Output)>,
    /// The file length that the source reports.
    pub(super) file_bytes: u64,
    /// Whether the source reports no length.
    pub(super) is_stream: bool,
    /// The `ETag` that the source reports, if any.
    pub(super) etag: Option<String>,
    /// The freshness that the source reports.
    pub(super) freshness: Freshness,
    keys: Vec<SigningKey>,
    members: Vec<Member>,
    waiting: VecDeque<(usize, usize, Option<Confirmation>, Message)>,
}

pub(super) fn task() -> TaskId {
    TaskId::from_bytes(*blake3::hash(b"a task").as_bytes())
}

/// The digest of a block at the source.
pub(super) fn bytes(block: u32) -> BlockDigest {
    BlockDigest::of(&block.to_le_bytes())
}

impl Cluster {
    /// Nodes that know each other and are ready.
    pub(super) fn new(nodes: u8) -> Self {
        let mut cluster = Self::unready(nodes);
        for node in 0..cluster.nodes.len() {
            cluster.nodes[node].set_ready(cluster.now);
        }
        cluster
    }

    /// Nodes that know each other but are not ready.
    pub(super) fn unready(nodes: u8) -> Self {
        Self::strangers(&vec![""; usize::from(nodes)])
    }

    /// Nodes that know each other and are ready, each in the zone named.
    pub(super) fn in_zones(zones: &[&str]) -> Self {
        let mut cluster = Self::strangers(zones);
        for node in 0..cluster.nodes.len() {
            cluster.nodes[node].set_ready(cluster.now);
        }
        cluster
    }

    fn strangers(zones: &[&str]) -> Self {
        let keys: Vec<SigningKey> = (1..)
            .zip(zones)
            .map(|(seed, _)| SigningKey::from_bytes(&[seed; 32]))
            .collect();
        let members: Vec<Member> = (1..)
            .zip(&keys)
            .zip(zones)
            .map(|((port, key), zone)| Member {
                peer: PeerId::from_bytes(*key.verifying_key().as_bytes()),
                addrs: vec![SocketAddr::from((Ipv4Addr::new(10, 0, 0, 1), port))],
                generation: 1,
                labels: Labels {
                    zone: Zone::try_new(zone).expect("a short name"),
                    ..Labels::default()
                },
            })
            .collect();
        let now = Now::from_micros(1_000_000);
        let mut trackers = Vec::new();
        for (seed, member) in (0..).zip(&members) {
            let mut tracker = LocalTracker::new(
                &Config {
                    zone: member.labels.zone,
                    ..Config::default()
                },
                member.peer,
                seed,
            );
            for other in &members {
                tracker.handle_member(now, &MemberChange::Up(other.clone()));
            }
            trackers.push(tracker);
        }
        Self {
            nodes: trackers,
            now,
            sent: Vec::new(),
            dead: BTreeSet::new(),
            paused: BTreeSet::new(),
            older: BTreeSet::new(),
            loses: |_| false,
            done: Vec::new(),
            file_bytes: 3_000_000,
            is_stream: false,
            etag: Some("\"1\"".to_owned()),
            freshness: Freshness::default(),
            keys,
            members,
            waiting: VecDeque::new(),
        }
    }

    pub(super) fn number(&self, peer: &PeerId) -> usize {
        self.members
            .iter()
            .position(|member| member.peer == *peer)
            .expect("a member")
    }

    /// The coordinators of the task, best first, and then everybody else.
    pub(super) fn by_rank(&self) -> Vec<usize> {
        let mut view = MemberView::new(self.members[0].peer, false, Zone::default());
        for member in &self.members {
            view.up(member);
        }
        let mut order: Vec<usize> = view
            .coordinators(&task(), |_| false)
            .iter()
            .map(|peer| self.number(peer))
            .collect();
        order.extend(
            (0..self.nodes.len())
                .filter(|node| !order.contains(node))
                .collect::<Vec<_>>(),
        );
        order
    }

    /// Tells the other nodes that a node is down.
    pub(super) fn down(&mut self, gone: usize) {
        self.change(gone, &MemberChange::Down(self.members[gone].peer));
    }

    /// Tells the other nodes that a node is up.
    pub(super) fn up(&mut self, come: usize) {
        self.change(come, &MemberChange::Up(self.members[come].clone()));
    }

    /// Restarts a node with empty state and notifies the others.
    pub(super) fn restart(&mut self, node: usize) {
        let member = &mut self.members[node];
        member.generation += 1;
        let config = Config {
            zone: member.labels.zone,
            ..Config::default()
        };
        self.nodes[node] = LocalTracker::new(&config, member.peer, member.generation);
        for other in &self.members {
            self.nodes[node].handle_member(self.now, &MemberChange::Up(other.clone()));
        }
        self.nodes[node].set_ready(self.now);
        self.up(node);
    }

    fn change(&mut self, about: usize, change: &MemberChange) {
        for node in (0..self.nodes.len()).filter(|node| *node != about) {
            self.nodes[node].handle_member(self.now, change);
        }
        self.settle();
    }

    pub(super) fn want(&mut self, node: usize) {
        self.want_named(node, None);
    }

    /// Registers a caller whose authority serves the version `named`.
    pub(super) fn want_named(&mut self, node: usize, named: Option<VersionId>) {
        let wish = DownloadRequest {
            can_read: true,
            credentialed: false,
            named,
            seen: None,
            max_age: Duration::from_mins(1),
            part: None,
        };
        self.nodes[node].register(self.now, task(), wish);
        self.settle();
    }

    /// Whether `node` has isolated `other`.
    fn isolates(&self, node: usize, other: usize) -> bool {
        let isolated = self.nodes[node].isolated();
        isolated.contains_key(&self.members[other].peer)
    }

    fn drain(&mut self, node: usize) {
        while let Some(peer) = self.nodes[node].poll_host_check() {
            if !self.dead.contains(&self.number(&peer)) {
                self.nodes[node].handle_host_up(&peer);
            }
        }
        while let Some(output) = self.nodes[node].poll_output() {
            match output {
                Output::Send { to, message } => {
                    let confirmation = self.nodes[node].confirmation(self.now, &to, &message);
                    let confirmation = confirmation.filter(|_| !self.older.contains(&node));
                    let to = self.number(&to);
                    self.sent.push((self.now, node, to, message.clone()));
                    self.waiting.push_back((node, to, confirmation, message));
                }
                Output::Connect { peer } => {
                    let other = self.number(&peer.peer);
                    let state = if self.dead.contains(&other) || self.isolates(other, node) {
                        LinkState::Down
                    } else {
                        LinkState::Up
                    };
                    self.nodes[node].handle_link(self.now, peer.peer, state);
                }
                Output::Sign { request, bytes } => {
                    let signature = self.keys[node].sign(&bytes).to_bytes();
                    self.nodes[node].handle_signature(self.now, request, signature);
                }
                Output::ReadSource { .. }
                | Output::StopSource { .. }
                | Output::SendBlock { .. }
                | Output::StopSend { .. }
                | Output::StopReceive { .. }
                | Output::KeepBatch { .. }
                | Output::Publish { .. }
                | Output::Withdraw { .. }
                | Output::Task { .. }
                | Output::Blame { .. } => self.done.push((self.now, node, output)),
            }
        }
    }

    /// Delivers messages until none is left.
    pub(super) fn settle(&mut self) {
        for node in 0..self.nodes.len() {
            self.drain(node);
        }
        let mut held = VecDeque::new();
        while let Some((from, to, confirmation, message)) = self.waiting.pop_front() {
            if self.paused.contains(&to) {
                held.push_back((from, to, confirmation, message));
                continue;
            }
            if self.dead.contains(&from) || self.dead.contains(&to) || self.isolates(to, from) {
                continue;
            }
            let is_ignored = self.older.contains(&to) && matches!(message, Message::Inventory(_));
            if is_ignored || (self.loses)(&message) {
                continue;
            }
            if let Some(confirmation) = confirmation {
                self.nodes[to].handle_confirmation(self.now, &confirmation);
            }
            let peer = self.members[from].peer;
            let priority = self.nodes[from].priority(&message);
            let is_understood = !self.older.contains(&from) && !self.older.contains(&to);
            if let Some(priority) = priority.filter(|_| is_understood) {
                self.nodes[to].handle_priority(peer, priority);
            }
            let limit = self.nodes[from].rate_limit(&message);
            self.nodes[to]
                .handle_message(self.now, peer, message)
                .expect("honest nodes break no rule");
            if let Some(limit) = limit {
                self.nodes[to].handle_rate_limit(self.now, peer, &limit);
            }
            self.drain(to);
        }
        self.waiting = held;
    }

    pub(super) fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + STEP;
            for node in 0..self.nodes.len() {
                let due = self.nodes[node].poll_timeout();
                let runs = !self.dead.contains(&node) && !self.paused.contains(&node);
                if runs && due.is_some_and(|at| at <= self.now) {
                    self.nodes[node].handle_timeout(self.now);
                    self.settle();
                }
            }
        }
    }

    /// Every source read that was started, with its time, node and lease.
    pub(super) fn reads(&self) -> Vec<(Now, usize, Lease)> {
        self.done
            .iter()
            .filter_map(|(at, node, output)| {
                let Output::ReadSource { lease, .. } = output else {
                    return None;
                };
                Some((*at, *node, lease.clone()))
            })
            .collect()
    }

    pub(super) fn peer(&self, node: usize) -> PeerId {
        self.members[node].peer
    }

    pub(super) fn version(&self, node: usize) -> VersionId {
        let view = self.nodes[node].task(&task()).expect("a task");
        view.meta.expect("a version").version
    }

    fn newest_read(&self, node: usize) -> u64 {
        let reads = self.reads();
        let read = reads.iter().rev().find(|(_, reader, _)| *reader == node);
        read.map(|(.., lease)| lease.id).expect("a read under way")
    }

    /// Delivers a public response head to the node's latest read.
    pub(super) fn head(&mut self, node: usize) {
        self.head_of(node, None);
    }

    /// Delivers a private response head to the node's latest read.
    pub(super) fn private_head(&mut self, node: usize) {
        self.answer(node, None, false);
    }

    /// Delivers a response head with the given digest and authority to the node's latest read.
    pub(super) fn head_of(&mut self, node: usize, name: Option<(Digest, &str)>) {
        self.answer(node, name, true);
    }

    fn answer(&mut self, node: usize, name: Option<(Digest, &str)>, public: bool) {
        let (digest, authority) = name.unzip();
        let head = SourceHead {
            length: (!self.is_stream).then_some(self.file_bytes),
            validators: Validators {
                etag: self.etag.clone(),
                last_modified: None,
            },
            digest,
            authority: authority.map(str::to_owned),
            public,
            freshness: self.freshness,
            ..SourceHead::of_file(self.file_bytes)
        };
        let lease = self.newest_read(node);
        self.nodes[node].handle_source_head(self.now, &task(), lease, &head);
        self.settle();
    }

    /// Confirms the node's version as current and ends its latest read.
    pub(super) fn confirm(&mut self, node: usize) {
        let lease = self.newest_read(node);
        self.nodes[node].handle_source_unchanged(self.now, &task(), lease, self.freshness);
        self.end_read(node);
    }

    /// Blocks of the version that a node knows.
    pub(super) fn blocks(&self, node: usize) -> u32 {
        let view = self.nodes[node].task(&task()).expect("a task");
        let meta = view.meta.expect("a version");
        meta.layout.blocks().expect("a known length")
    }

    /// Whether a node was told to stop a read.
    pub(super) fn is_stopped(&self, node: usize, read: u64) -> bool {
        self.done.iter().any(|(_, at, output)| {
            *at == node && matches!(output, Output::StopSource { lease, .. } if *lease == read)
        })
    }

    /// Delivers a block to the node's latest read.
    pub(super) fn read_block(&mut self, node: usize, block: BlockIndex) {
        let lease = self.newest_read(node);
        self.nodes[node].handle_source_block(self.now, &task(), lease, block, bytes(block.0));
        self.settle();
    }

    /// Serves all reads of a known version until no more leases are granted.
    pub(super) fn read_all(&mut self) {
        let mut answered = 0;
        loop {
            self.pass(Duration::from_millis(1800));
            let reads = self.reads().split_off(answered);
            if reads.is_empty() {
                break;
            }
            answered += reads.len();
            for (_, node, lease) in reads {
                self.give(node, &lease);
            }
        }
    }

    /// Delivers all blocks of a lease and ends the read.
    pub(super) fn give(&mut self, node: usize, lease: &Lease) {
        let run = match &lease.extent {
            Extent::Probe => return,
            Extent::Validate { .. } => 0..0,
            Extent::Blocks { run, .. } => run.clone(),
        };
        for block in run {
            let (now, digest) = (self.now, bytes(block));
            let block = BlockIndex(block);
            self.nodes[node].handle_source_block(now, &task(), lease.id, block, digest);
        }
        self.nodes[node].handle_source_end(self.now, &task(), lease.id, Ok(None));
        self.settle();
    }

    /// Delivers the newest pending block from `from` to `to`. Returns whether one was accepted.
    pub(super) fn carry_a_block(&mut self, from: usize, to: usize) -> bool {
        let sends = self.sends(from, to).pop();
        self.carry(from, to, sends).is_some()
    }

    /// Delivers the oldest pending block from `from` to `to`.
    pub(super) fn carry_oldest(&mut self, from: usize, to: usize) -> Option<BlockIndex> {
        let sends = self.sends(from, to).first().copied();
        self.carry(from, to, sends)
    }

    /// The indices in `done` of pending uploads from `from` to `to`.
    fn sends(&self, from: usize, to: usize) -> Vec<usize> {
        let receiver = self.peer(to);
        let is_it = |(_, node, output): &(Now, usize, Output)| {
            *node == from && matches!(output, Output::SendBlock { to, .. } if *to == receiver)
        };
        let done = self.done.iter().enumerate();
        done.filter(|(_, done)| is_it(done))
            .map(|(at, _)| at)
            .collect()
    }

    fn carry(&mut self, from: usize, to: usize, sends: Option<usize>) -> Option<BlockIndex> {
        let receiver = self.peer(to);
        let Some((_, _, Output::SendBlock { block, .. })) = sends.map(|at| self.done.remove(at))
        else {
            return None;
        };
        self.nodes[from].handle_block_sent(self.now, receiver, &task(), block, true);
        let report = PieceReport {
            from: self.peer(from),
            task: task(),
            version: self.version(from),
            block,
            digest: bytes(block.0),
        };
        let verdict = self.nodes[to].report_piece(self.now, report);
        self.settle();
        matches!(verdict, Verdict::Good(_)).then_some(block)
    }

    /// Has `signer` sign `digest` for a block and send it to `hearer`.
    pub(super) fn claim(
        &mut self,
        (signer, hearer): (usize, usize),
        block: BlockIndex,
        digest: BlockDigest,
    ) {
        let version = self.version(hearer);
        let bytes = SignedBatch::signing_bytes(&task(), &version, block, &[digest]);
        let batch = SignedBatch {
            version,
            signer: self.peer(signer),
            first: block,
            digests: vec![digest],
            signature: self.keys[signer].sign(&bytes).to_bytes().to_vec(),
        };
        let batches = Batches {
            task: task(),
            batches: vec![batch],
        };
        let from = self.peer(signer);
        self.nodes[hearer]
            .handle_message(self.now, from, Message::Batches(batches))
            .expect("a sound signature");
        self.settle();
    }

    /// Ends the node's latest read successfully.
    pub(super) fn end_read(&mut self, node: usize) {
        let lease = self.newest_read(node);
        self.nodes[node].handle_source_end(self.now, &task(), lease, Ok(None));
        self.settle();
    }

    /// The number of `Complete` events on a node.
    pub(super) fn completions(&self, node: usize) -> usize {
        self.done
            .iter()
            .filter(|(_, at, output)| {
                let complete = matches!(
                    output,
                    Output::Task {
                        event: TaskEvent::Complete,
                        ..
                    }
                );
                *at == node && complete
            })
            .count()
    }

    /// Ends the newest read of a node with a failure.
    pub(super) fn fail_read(&mut self, node: usize, failure: SourceFailure) {
        let lease = self.newest_read(node);
        self.nodes[node].handle_source_end(self.now, &task(), lease, Err(failure));
        self.settle();
    }

    /// The first failure reported to a node's callers.
    pub(super) fn failure(&self, node: usize) -> Option<TaskFailure> {
        self.done.iter().find_map(|(_, at, output)| {
            let Output::Task {
                event: TaskEvent::Failed(failure),
                ..
            } = output
            else {
                return None;
            };
            (*at == node).then(|| failure.clone())
        })
    }

    /// When a coordinator first granted a probe, and which coordinator.
    pub(super) fn first_grant(&self) -> Option<(Now, usize)> {
        self.sent.iter().find_map(|(at, from, _, message)| {
            let Message::Registered(answer) = message else {
                return None;
            };
            let Outcome::Welcome {
                lease: Some(lease), ..
            } = &answer.outcome
            else {
                return None;
            };
            (lease.extent == Extent::Probe).then_some((*at, *from))
        })
    }
}
