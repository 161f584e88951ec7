//! Reads of the source.

use std::ops::Range;

use dfnode_tracker::{BlockIndex, Extent, Freshness, Lease, TaskId, Verdict};

use super::network::Payload;
use super::processor::cost;
use super::streams::{Block, FIRST_WINDOW};
use super::{Event, Input, World, file_of};
use crate::flash_crowd::micros;

/// How often a read that yields looks whether it may go on.
const PACE_MICROS: u64 = 5000;
/// The length of a request, and of a response's head.
const HEAD_BYTES: u64 = 250;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReadKey {
    pub(super) host: usize,
    pub(super) file: usize,
    pub(super) lease: u64,
}

pub(super) struct Read {
    cause: &'static str,
    has_body: bool,
    stream: usize,
    /// The blocks that the source has yet to begin, once the tracker has seen the head.
    rest: Option<Range<u32>>,
    /// When the source began the last block, and its length.
    last_block: (u64, u64),
    /// The bytes that are counted, but not sent yet. A request costs the first window even if it is stopped at once.
    counted_ahead: u64,
}

impl World<'_> {
    pub(super) fn begin_read(&mut self, host: usize, task: TaskId, lease: &Lease) {
        let (file, source, state) = (file_of(&task), self.plan.hosts, &self.hosts[host]);
        let cause = match lease.extent {
            Extent::Validate { .. } => "validation",
            _ if state.tracker.is_race(&task, lease.id) => "race",
            _ if state.alone.contains(&file) => "alone",
            Extent::Probe => "leased probe",
            Extent::Blocks { .. } => "leased blocks",
        };
        let length = match &lease.extent {
            Extent::Probe => Some(self.files[file].length),
            Extent::Blocks { run, .. } => Some(self.files[file].bytes_of(BlockIndex(run.start))),
            Extent::Validate { .. } => None,
        };
        let read = Read {
            cause,
            has_body: length.is_some(),
            stream: self.add_stream(source, host),
            rest: None,
            last_block: (0, 0),
            counted_ahead: length.unwrap_or(0).min(FIRST_WINDOW),
        };
        let tally = self.report.reads.entry(cause).or_default();
        tally.count += 1;
        tally.bytes += read.counted_ahead;
        let lease = lease.id;
        let key = ReadKey { host, file, lease };
        self.stop_read(key);
        self.open_stream(read.stream);
        self.reads.insert(key, read);
        self.spend(host, cost::REQUEST);
        self.transmit(host, source, HEAD_BYTES, Payload::Request(key));
    }

    pub(super) fn stop_read(&mut self, key: ReadKey) {
        if let Some(read) = self.reads.remove(&key) {
            self.streams[read.stream].blocks.clear();
        }
    }

    pub(super) fn receive_request(&mut self, key: ReadKey) {
        self.later(micros(self.plan.first_byte), Event::Responds(key));
    }

    pub(super) fn respond(&mut self, key: ReadKey) {
        let head = Payload::Reliable(Input::SourceHead(key));
        self.transmit(self.plan.hosts, key.host, HEAD_BYTES, head);
    }

    pub(super) fn handle_source_head(&mut self, key: ReadKey) {
        let (now, file) = (self.clock(), &self.files[key.file]);
        let Some(read) = self.reads.get_mut(&key).filter(|read| read.rest.is_none()) else {
            return;
        };
        let tracker = &mut self.hosts[key.host].tracker;
        if read.has_body {
            let plan = tracker.handle_source_head(now, &file.task, key.lease, &file.head);
            read.rest = plan.map(|plan| plan.run);
        } else {
            tracker.handle_source_unchanged(now, &file.task, key.lease, Freshness::default());
        }
        if read.rest.as_ref().is_none_or(Range::is_empty) {
            self.end_read(key);
        } else {
            self.later(0, Event::ReadsOn(key));
        }
    }

    /// Sends the next block, once the last one has taken as long as the read's limit demands.
    pub(super) fn read_on(&mut self, key: ReadKey) {
        let (now, file) = (self.clock(), &self.files[key.file]);
        let Some(read) = self.reads.get_mut(&key) else {
            return;
        };
        let limits = self.hosts[key.host].tracker.read_limits(now);
        let limit = limits.iter().find(|(it, _)| *it == (file.task, key.lease));
        let (began, bytes) = read.last_block;
        if limit.is_some_and(|(_, rate)| self.now < began + bytes * 1_000_000 / rate) {
            self.later(PACE_MICROS, Event::ReadsOn(key));
        } else if let Some(block) = read.rest.as_mut().and_then(Range::next).map(BlockIndex) {
            let (stream, bytes) = (read.stream, file.bytes_of(block));
            read.last_block = (self.now, bytes);
            self.write(stream, Block::Source(key, block), bytes);
        }
    }

    /// Counts a segment that leaves the source.
    pub(super) fn note_source_segment(&mut self, key: ReadKey, bytes: u64, ends_block: bool) {
        if let Some(read) = self.reads.get_mut(&key) {
            let counted = read.counted_ahead.min(bytes);
            read.counted_ahead -= counted;
            self.report.reads.entry(read.cause).or_default().bytes += bytes - counted;
        }
        if ends_block {
            self.later(0, Event::ReadsOn(key));
        }
    }

    pub(super) fn handle_source_block(&mut self, key: ReadKey, block: BlockIndex) {
        let Some(rest) = self.reads.get(&key).and_then(|read| read.rest.clone()) else {
            return;
        };
        let (now, file) = (self.clock(), &self.files[key.file]);
        let tracker = &mut self.hosts[key.host].tracker;
        let verdict =
            tracker.handle_source_block(now, &file.task, key.lease, block, file.digest(block));
        if let Verdict::Good(_) = verdict {
            self.store(key.host, key.file, block);
        }
        if block.0 + 1 == rest.end {
            self.end_read(key);
        }
    }

    /// Reports the end of a read, unless the tracker's pending outputs stop it.
    fn end_read(&mut self, key: ReadKey) {
        self.drain(key.host);
        if self.reads.remove(&key).is_some() {
            let (now, tracker) = (self.clock(), &mut self.hosts[key.host].tracker);
            tracker.handle_source_end(now, &self.files[key.file].task, key.lease, Ok(None));
        }
    }
}
