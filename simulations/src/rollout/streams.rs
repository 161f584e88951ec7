//! TCP connections, which carry blocks in sequence: lanes, and the source's responses.
//!
//! A window grows until its segments meet a full queue, and then halves. Acknowledgements take time only between zones.

use std::collections::VecDeque;
use std::rc::Rc;

use dfnode_tracker::BlockIndex;

use super::network::Payload;
use super::transfers::Upload;
use super::{Event, Input, ReadKey, World};

const PACKET_BYTES: u64 = 1448;
pub(super) const FIRST_WINDOW: u64 = 10 * PACKET_BYTES;
const MIN_WINDOW: u64 = 2 * PACKET_BYTES;
/// The largest window, for each Gbit/s of the hosts' links and at least once. Between zones, what is on its way comes on
/// top.
const MAX_WINDOW: u64 = 128 * 1024;
/// A window travels in about this many segments, because single packets would be too many events.
const SEGMENTS: u64 = 4;
/// Without queues, a stream has two segments of this length in flight.
const EVEN_SEGMENT: u64 = 32 * 1024;
/// The receiver reports progress at most this often.
const PROGRESS_MICROS: u64 = 100_000;
/// The length of the answer to a block on a lane.
const ANSWER_BYTES: u64 = 21;

#[derive(Clone)]
pub(super) enum Block {
    Peer(Rc<Upload>),
    Source(ReadKey, BlockIndex),
}

pub(super) struct Segment {
    stream: usize,
    block: Block,
    bytes: u64,
    ends_block: bool,
    pub(super) met_full_queue: bool,
}

/// The acknowledgement of a segment.
#[derive(Clone, Copy)]
pub(super) struct Ack {
    stream: usize,
    bytes: u64,
    met_full_queue: bool,
}

#[derive(Default)]
pub(super) struct Stream {
    from: usize,
    to: usize,
    /// The blocks to send, each with its unsent bytes.
    pub(super) blocks: VecDeque<(Block, u64)>,
    /// It is zero until the stream is open.
    window: u64,
    has_met_full_queue: bool,
    in_flight: u64,
    received: u64,
    next_progress: u64,
}

impl Stream {
    fn acknowledge(&mut self, segment: Ack, max_window: u64) {
        self.in_flight -= segment.bytes;
        self.has_met_full_queue |= segment.met_full_queue;
        let window = if segment.met_full_queue {
            self.window.saturating_sub(segment.bytes / 2)
        } else if self.has_met_full_queue {
            self.window + PACKET_BYTES * segment.bytes / self.window
        } else {
            self.window + segment.bytes
        };
        self.window = window.clamp(MIN_WINDOW, max_window);
    }

    fn next_segment(&mut self, stream: usize, has_queues: bool) -> Option<Segment> {
        let (window, most) = if has_queues {
            (self.window, (self.window / SEGMENTS).max(MIN_WINDOW))
        } else {
            (2 * EVEN_SEGMENT, EVEN_SEGMENT)
        };
        let (block, unsent) = self
            .blocks
            .front_mut()
            .filter(|_| self.in_flight < window)?;
        let bytes = most.min(*unsent);
        *unsent -= bytes;
        self.in_flight += bytes;
        let segment = Segment {
            stream,
            block: block.clone(),
            bytes,
            ends_block: *unsent == 0,
            met_full_queue: false,
        };
        if segment.ends_block {
            self.blocks.pop_front();
        } else if !has_queues {
            self.blocks.rotate_left(1);
        }
        Some(segment)
    }
}

impl World<'_> {
    pub(super) fn add_stream(&mut self, from: usize, to: usize) -> usize {
        self.streams.push(Stream {
            from,
            to,
            ..Stream::default()
        });
        self.streams.len() - 1
    }

    pub(super) fn open_stream(&mut self, stream: usize) {
        self.streams[stream].window = FIRST_WINDOW;
        self.fill_window(stream);
    }

    pub(super) fn write(&mut self, stream: usize, block: Block, bytes: u64) {
        self.streams[stream].blocks.push_back((block, bytes));
        self.fill_window(stream);
    }

    fn fill_window(&mut self, stream: usize) {
        let Stream { from, to, .. } = self.streams[stream];
        while !self.is_stopped(from)
            && let Some(segment) = self.streams[stream].next_segment(stream, self.plan.has_queues)
        {
            if let Block::Source(read, _) = segment.block {
                self.note_source_segment(read, segment.bytes, segment.ends_block);
            }
            self.transmit(from, to, segment.bytes, Payload::Segment(segment));
        }
    }

    pub(super) fn receive_segment(&mut self, segment: Segment) {
        let stream = &mut self.streams[segment.stream];
        stream.received += segment.bytes;
        let Stream {
            from, to, received, ..
        } = *stream;
        if self.now >= stream.next_progress {
            stream.next_progress = self.now + PROGRESS_MICROS;
            let progress = match &segment.block {
                Block::Peer(upload) => Input::Flow(Rc::clone(upload)),
                Block::Source(read, _) => Input::SourceBytes(*read, received),
            };
            self.input(to, progress);
        }
        match segment.block {
            _ if !segment.ends_block => {}
            Block::Peer(upload) => {
                // The start of each block is reported.
                self.streams[segment.stream].next_progress = 0;
                self.input(to, Input::Block(Rc::clone(&upload)));
                self.transmit(
                    to,
                    from,
                    ANSWER_BYTES,
                    Payload::Reliable(Input::Sent(upload)),
                );
            }
            Block::Source(read, block) => self.input(to, Input::SourceBlock(read, block)),
        }
        let ack = Ack {
            stream: segment.stream,
            bytes: segment.bytes,
            met_full_queue: segment.met_full_queue,
        };
        match self.crossing(to, from).latency {
            0 => self.acknowledge(ack),
            latency => self.later(latency, Event::Acknowledged(ack)),
        }
    }

    pub(super) fn acknowledge(&mut self, ack: Ack) {
        let (Stream { from, to, .. }, mbit) = (&self.streams[ack.stream], self.plan.host_mbit);
        let on_its_way = 2 * self.crossing(*from, *to).latency * mbit / 8;
        let max_window = MAX_WINDOW * (mbit / 1000).max(1) + on_its_way;
        self.streams[ack.stream].acknowledge(ack, max_window);
        self.fill_window(ack.stream);
    }
}
