//! Fuzzes the whole tracker state machine.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Event, EventKind, Labels, Member, Now, PeerId, Subject};

use super::{MAX_LOOKED_AT, layout, metas, sound};
use crate::load::slots::OVERCOMMIT;
use crate::wire::decode;
use crate::{
    BlockDigest, BlockIndex, BlockSet, Config, DownloadRequest, Extent, Lease, LinkState,
    LocalTracker, MAX_BLOCKS, MemberChange, Message, Meta, Outcome, Output, PieceReport, ReadPlan,
    SignedBatch, SourceFailure, SourceHead, TaskEvent, TaskId, Tracker as _, Validators, Verdict,
    VersionId,
};
use dfnode_testkit::input::Input;

/// Maximum number of outputs per call. A table copy or a member's death fans out to all peers listed in earlier
/// messages.
const MAX_OUTPUTS: usize = 4096;
/// Maximum number of consecutive timeouts at one instant.
const MAX_TIMEOUTS: usize = 64;

/// Drives a tracker with arbitrary messages, source reads, transfers and gossip events.
pub fn machine(bytes: &[u8]) {
    let mut input = Input(bytes);
    let mut bench = Harness::new();
    while let Some(step) = input.byte() {
        bench.step(step, &mut input);
        bench.drain();
        bench.check();
    }
}

const PEERS: u8 = 5;
const TASKS: u8 = 2;

struct Harness {
    tracker: LocalTracker,
    now: Now,
    /// The reads that the tracker requested, with their plans and positions.
    reads: BTreeMap<u64, (TaskId, Option<ReadPlan>, u32)>,
    unsigned: Vec<u64>,
    /// The metadata that a driver would know of each task.
    known: BTreeMap<TaskId, Meta>,
}

/// One of a few peers; number 0 is the machine's own node.
fn peer(number: u8) -> PeerId {
    PeerId::from_bytes([number % PEERS + 1; 32])
}

fn member(number: u8) -> Member {
    Member {
        peer: peer(number),
        addrs: vec![SocketAddr::from(([10, 0, 0, number % PEERS + 1], 65_000))],
        generation: 1,
        labels: Labels::default(),
    }
}

fn task(number: u8) -> TaskId {
    TaskId::from_bytes([number % TASKS + 1; 32])
}

/// A stub that replaces Ed25519 verification.
fn is_signed(_signer: &PeerId, _bytes: &[u8], signature: &[u8]) -> bool {
    signature.first().is_some_and(|byte| byte % 2 == 0)
}

/// The digest of a block, in any version.
fn digest(block: u32) -> BlockDigest {
    BlockDigest([block.to_le_bytes()[0]; 32])
}

impl Harness {
    fn new() -> Self {
        let now = Now::from_micros(1_000_000);
        let config = Config {
            verify: is_signed,
            ..Config::default()
        };
        let mut tracker = LocalTracker::new(&config, peer(0), 7);
        for number in 0..PEERS {
            tracker.handle_member(now, &MemberChange::Up(member(number)));
        }
        tracker.set_ready(now);
        Self {
            tracker,
            now,
            reads: BTreeMap::new(),
            unsigned: Vec::new(),
            known: BTreeMap::new(),
        }
    }

    /// The version that the node has of a task, else one of a few.
    fn version(&self, task: TaskId, number: u8) -> VersionId {
        let known = self.tracker.task(&task).and_then(|view| view.meta);
        match known {
            Some(meta) if !number.is_multiple_of(8) => meta.version,
            Some(_) | None => VersionId::from_bytes([number / 8 % 2 + 1; 32]),
        }
    }

    fn step(&mut self, step: u8, input: &mut Input<'_>) {
        let now = self.now;
        let [from, number, version] = input.array();
        let (from, id) = (peer(from), task(number));
        match step % 19 {
            _ if step >= u8::MAX - 1 => self.priority(step, from, number, version),
            0..=4 => {
                // Violations are expected. They only must not corrupt the state.
                if let Ok(Some(mut message)) = decode(input.chunk()) {
                    aim(&mut message, id, self.version(id, version), self.leases(id));
                    let _ = self.tracker.handle_message(now, from, message);
                }
            }
            5 => {
                let (first, count) = (u32::from(number / 2), u32::from(version % 16) + 1);
                let batch = SignedBatch {
                    version: self.version(id, version),
                    signer: peer(input.byte().unwrap_or_default()),
                    first: BlockIndex(first),
                    digests: (first..first + count).map(digest).collect(),
                    signature: vec![0; 64],
                };
                let batches = crate::Batches {
                    task: id,
                    batches: vec![batch],
                };
                let _ = self
                    .tracker
                    .handle_message(now, from, Message::Batches(batches));
            }
            6 => self.tracker.register(
                now,
                id,
                DownloadRequest {
                    can_read: version % 2 == 0,
                    credentialed: version / 2 % 2 == 0,
                    named: (version / 4 % 4 == 0).then(|| VersionId::from_bytes([1; 32])),
                    seen: None,
                    max_age: Duration::from_secs(u64::from(version / 16)),
                    part: (version % 3 == 0).then(|| {
                        let first = u64::from(number) << 13;
                        (
                            first,
                            (version % 2 == 0).then_some(first + u64::from(version)),
                        )
                    }),
                },
            ),
            7 => self.tracker.service_down(now, &id),
            8 => {
                let state = if version % 2 == 0 {
                    LinkState::Up
                } else {
                    LinkState::Down
                };
                self.tracker.handle_link(now, from, state);
            }
            9 => {
                let change = if version % 2 == 0 {
                    MemberChange::Up(member(number))
                } else {
                    MemberChange::Down(from)
                };
                self.tracker.handle_member(now, &change);
            }
            10 => {
                let millis = u64::from(u16::from_le_bytes([number, version]));
                self.now = now + Duration::from_millis(millis);
                self.run_timers();
            }
            11 => self.source_head(number, input),
            12 => self.source_block(number),
            13 => self.source_end(number, version),
            14 => self.block(from, id, version, input),
            15 => {
                let block = BlockIndex(u32::from(input.byte().unwrap_or_default()));
                match version % 5 {
                    0 => self.tracker.handle_flow(now, &from, &id, block),
                    1 => self.tracker.handle_block_lost(now, from, &id, block),
                    4 => self.tracker.handle_send_broken_off(now, from, &id, block),
                    2 => self.tracker.handle_block_sent(now, from, &id, block, true),
                    _ => self.tracker.handle_block_sent(now, from, &id, block, false),
                }
            }
            16 => {
                if let Some(request) = self.unsigned.pop() {
                    self.tracker.handle_signature(now, request, [0; 64]);
                }
            }
            17 => self.event(from, id, version, input),
            _ => match version % 4 {
                0 => self.tracker.forget(now, &id),
                1 => self.restore(id, input),
                2 => self
                    .tracker
                    .handle_block_damaged(now, &id, BlockIndex(u32::from(number))),
                _ => self.tracker.handle_wrong_digest(now, &id),
            },
        }
    }

    /// Changes the priority of local callers, or delivers a peer's.
    fn priority(&mut self, step: u8, from: PeerId, number: u8, hops: u8) {
        let task = task(number);
        if step == u8::MAX {
            return self.tracker.set_background(self.now, &task, hops == 0);
        }
        let priority = crate::Priority {
            task,
            precedes_hello: number & 2 == 0,
            hops,
        };
        self.tracker.handle_priority(from, priority);
    }

    fn leases(&self, id: TaskId) -> Option<u64> {
        let mut leases = self.reads.iter();
        leases
            .find(|(_, (task, ..))| *task == id)
            .map(|(lease, _)| *lease)
    }

    fn read(&self, number: u8) -> Option<u64> {
        let count = self.reads.len().max(1);
        self.reads.keys().nth(usize::from(number) % count).copied()
    }

    fn source_head(&mut self, number: u8, input: &mut Input<'_>) {
        let [length, flags] = input.array();
        let head = SourceHead {
            length: (flags % 4 != 0).then(|| u64::from(length) * 40_000),
            validators: Validators {
                etag: (flags / 4 % 2 == 0).then(|| "\"1\"".to_owned()),
                last_modified: None,
            },
            ranges: flags / 8 % 2 == 0,
            digest: None,
            authority: None,
            public: flags / 16 % 2 == 0,
            ..SourceHead::default()
        };
        let Some(lease) = self.read(number) else {
            return;
        };
        let (task, plan, next) = self.reads.get_mut(&lease).expect("it was just found");
        if plan.is_some() {
            return;
        }
        *plan = self
            .tracker
            .handle_source_head(self.now, task, lease, &head);
        if let Some(plan) = plan {
            layout(&plan.meta.layout);
            *next = plan.run.start;
        } else {
            self.reads.remove(&lease);
        }
    }

    fn source_block(&mut self, number: u8) {
        let Some(lease) = self.read(number) else {
            return;
        };
        let Some((task, Some(plan), next)) = self.reads.get_mut(&lease) else {
            return;
        };
        if *next >= plan.run.end.min(MAX_LOOKED_AT * 4) {
            return;
        }
        let (id, block) = (*task, *next);
        *next += 1;
        self.tracker
            .handle_source_block(self.now, &id, lease, BlockIndex(block), digest(block));
    }

    fn source_end(&mut self, number: u8, how: u8) {
        let Some(lease) = self.read(number) else {
            return;
        };
        let Some((id, plan, next)) = self.reads.remove(&lease) else {
            return;
        };
        // Only a stream reports a length when it ends.
        let streamed = plan.filter(|plan| plan.run.end == u32::MAX);
        let bytes = streamed.map(|plan| plan.meta.layout.range_of_run(&(0..next)).end);
        let end = match how % 6 {
            0 => Ok(None),
            1 => Ok(bytes),
            2 => Err(SourceFailure::NotFound),
            3 => Err(SourceFailure::Changed),
            4 => Err(SourceFailure::Refused { status: 403 }),
            _ => Err(SourceFailure::Busy {
                status: 503,
                retry_after_ms: u64::from(how) * 100,
            }),
        };
        self.tracker.handle_source_end(self.now, &id, lease, end);
    }

    /// Delivers a valid or corrupt block from a peer.
    fn block(&mut self, from: PeerId, id: TaskId, version: u8, input: &mut Input<'_>) {
        let [block, wrong] = input.array();
        let block = u32::from(block);
        let bytes = if wrong % 8 == 0 { block + 1 } else { block };
        let report = PieceReport {
            from,
            task: id,
            version: self.version(id, version),
            block: BlockIndex(block),
            digest: digest(bytes),
        };
        let verdict = self.tracker.report_piece(self.now, report);
        let expected = self.tracker.digest(&id, BlockIndex(block));
        if matches!(verdict, Verdict::Good(_)) {
            assert_eq!(expected, Some(digest(bytes)), "believed without a digest");
        }
    }

    fn event(&mut self, from: PeerId, id: TaskId, flags: u8, input: &mut Input<'_>) {
        let accused = peer(flags / 8);
        let (kind, subject) = match flags % 6 {
            0 => (EventKind::DownloadStart, None),
            1 => (EventKind::Progress, None),
            2 => (EventKind::Recover, None),
            3 => (EventKind::Length, None),
            4 => (EventKind::FileRemove, None),
            _ => (EventKind::Isolate, Some(Subject::from(accused))),
        };
        let event = Event {
            origin: from,
            subject: subject.unwrap_or_else(|| Subject::from_bytes(*id.as_bytes())),
            kind,
            clock: 1,
            body: Bytes::copy_from_slice(input.chunk()),
        };
        self.tracker.handle_event(self.now, &event);
    }

    /// Restores a task as if from the store at startup.
    fn restore(&mut self, id: TaskId, input: &mut Input<'_>) {
        let length = u64::from(input.byte().unwrap_or_default()) * 40_000;
        let head = SourceHead::of_file(length);
        let Some(meta) = Meta::of(&head, [1; 32]) else {
            return;
        };
        let blocks = meta.layout.blocks().unwrap_or_default();
        let have: BlockSet = input
            .array::<8>()
            .into_iter()
            .map(|block| BlockIndex(u32::from(block)))
            .filter(|block| block.0 < blocks)
            .collect();
        self.tracker.forget(self.now, &id);
        self.drain();
        self.known.insert(id, meta.clone());
        self.tracker.restore(self.now, id, meta, have, Vec::new());
    }

    /// Fires timers until none is due, and asserts that a driver would not spin.
    fn run_timers(&mut self) {
        let mut rounds = 0;
        while self
            .tracker
            .poll_timeout()
            .is_some_and(|due| due <= self.now)
        {
            self.tracker.handle_timeout(self.now);
            self.drain();
            rounds += 1;
            assert!(rounds <= MAX_TIMEOUTS, "the deadlines never come to an end");
        }
    }

    fn drain(&mut self) {
        let mut outputs = 0;
        while let Some(output) = self.tracker.poll_output() {
            outputs += 1;
            assert!(outputs <= MAX_OUTPUTS, "one call sets off too much");
            match output {
                Output::Send { to, message } => {
                    assert_ne!(to, peer(0), "a message to itself left the machine");
                    sound(&message);
                }
                Output::ReadSource { task, lease } => {
                    let Lease { id, extent } = lease;
                    if let Extent::Blocks { meta, run } = &extent {
                        layout(&meta.layout);
                        assert!(run.start <= run.end);
                    }
                    self.reads.insert(id, (task, None, 0));
                }
                Output::StopSource { task: _, lease } => {
                    self.reads.remove(&lease);
                }
                Output::Sign { request, .. } => self.unsigned.push(request),
                Output::KeepBatch { batch, .. } => {
                    assert!(is_signed(&batch.signer, &[], &batch.signature));
                }
                Output::Connect { peer: named } => assert_ne!(named.peer, peer(0)),
                Output::SendBlock { to, .. } | Output::StopSend { to, .. } => {
                    assert_ne!(to, peer(0));
                }
                Output::StopReceive { from, .. } => assert_ne!(from, peer(0)),
                Output::Publish { body, .. } => {
                    assert!(body.len() <= dfnode_gossip::MAX_BODY_BYTES);
                }
                Output::Task {
                    task,
                    event: TaskEvent::Meta(meta),
                } => {
                    self.known.insert(task, meta);
                }
                Output::Task { .. } | Output::Withdraw { .. } => {}
                Output::Blame { peer: blamed, .. } => assert_ne!(blamed, peer(0)),
            }
        }
    }

    fn check(&self) {
        let config = Config::default();
        // An input can make its peers look distant and fast.
        assert!(self.tracker.uploads() <= config.upload_slots * OVERCOMMIT);
        assert!(self.tracker.downloads() <= config.download_slots * OVERCOMMIT);
        for view in self.tracker.tasks() {
            if let Some(meta) = &view.meta {
                assert!(meta.is_sound());
                assert_eq!(self.known.get(&view.task), Some(meta), "not emitted");
                let blocks = meta.layout.blocks().unwrap_or(MAX_BLOCKS);
                assert!(view.blocks_held <= blocks);
                assert!(!view.complete || view.blocks_held == blocks);
            }
        }
        assert!(!self.tracker.isolated().contains_key(&peer(0)));
    }
}

/// Rewrites a message to use ids that the tracker knows. It would ignore arbitrary ones.
fn aim(message: &mut Message, id: TaskId, version: VersionId, own_lease: Option<u64>) {
    for meta in metas(message) {
        meta.version = version;
    }
    match message {
        Message::Register(m) => m.task = id,
        Message::Registered(m) => {
            m.task = id;
            if let (Outcome::LeaseGone { lease }, Some(own)) = (&mut m.outcome, own_lease) {
                *lease = own;
            }
        }
        Message::LeaseReport(m) => {
            m.task = id;
            m.lease = own_lease.unwrap_or(m.lease);
        }
        Message::Leave(task) | Message::Room(task) | Message::Bye(task) => *task = id,
        Message::CoordinatorProbe(m) => m.task = id,
        Message::CoordinatorState(m) => {
            m.task = id;
            for (number, (holder, ..)) in
                (0..).zip(m.table.iter_mut().flat_map(|table| &mut table.leases))
            {
                *holder = peer(number);
            }
        }
        Message::Hello(m) => m.task = id,
        Message::Batches(m) => {
            m.task = id;
            for batch in &mut m.batches {
                batch.version = version;
            }
        }
        Message::Have(m) => (m.task, m.version) = (id, version),
        Message::Offer(m) => (m.task, m.version) = (id, version),
        Message::Want(m) => (m.task, m.version) = (id, version),
        Message::Decline(m) => m.task = id,
        Message::Cancel(m) | Message::Refuse(m) => (m.task, m.version) = (id, version),
        Message::AskDigests(m) => (m.task, m.version) = (id, version),
        Message::Border(m) => m.task = id,
        Message::ReadDetail(m) => {
            m.task = id;
            m.lease = own_lease.unwrap_or(m.lease);
        }
        Message::Inventory(m) => m.files.push(id.prefix()),
        Message::InventoryNoted(_) => {}
    }
}
