//! Each host's processors: what things cost them, and the inputs and timers that wait for them.
//!
//! An input takes effect once its time has been spent. The time for its outputs delays the next input.
//!
//! If a host has several processors, one runs the event loop, and pays for each input and signature. The others share the
//! rest evenly: bytes, packets, handshakes and files.

use std::collections::VecDeque;

use dfnode_gossip::Now;
use dfnode_tracker::{Message, WHOLE_FILE};

use super::mesh::{Handshake, PeerMessage};
use super::{Event, Input, SlowPeriod, World};

/// Processor times in µs. They include the kernel's and the caller's part.
pub(super) mod cost {
    pub(super) const INPUT: u64 = 10;
    /// To send a message, and again to receive it.
    pub(in crate::rollout) const MESSAGE: u64 = 40;
    /// To make or verify a signature.
    pub(in crate::rollout) const SIGNATURE: u64 = 70;
    /// For each end of a new link or lane.
    pub(in crate::rollout) const HANDSHAKE: u64 = 1000;
    /// For a request to the source, or a host check.
    pub(in crate::rollout) const REQUEST: u64 = 200;
    /// To begin a download, and again to finish it.
    pub(super) const FILE: u64 = 500;

    pub(in crate::rollout) const fn sending(bytes: u64) -> u64 {
        60 + bytes / 1000
    }

    pub(super) const fn receiving(bytes: u64) -> u64 {
        60 + bytes / 400
    }
}

/// With this many arrivals waiting, packets are dropped. Links wait instead.
const MAX_ARRIVALS: usize = 3072;
/// Maximum number of inputs between two timer checks.
const BATCH: usize = 64;
const MIN_SLEEP_MICROS: u64 = 1000;

pub(super) struct Processor {
    speed: SlowPeriod,
    /// The inputs from peers, and those from callers and background tasks. The two queues take turns.
    arrivals: VecDeque<Input>,
    reports: VecDeque<Input>,
    current: Option<Input>,
    busy_until: u64,
    /// When the other processors are idle, multiplied by their number.
    others_busy_until: u64,
    /// The inputs since the last timer check.
    batch: usize,
    /// When the loop last woke up or handled timers. No timer counts as late from before then.
    checked: u64,
    wakes_at: Option<u64>,
}

impl Processor {
    pub(super) const fn new(speed: SlowPeriod) -> Self {
        Self {
            speed,
            arrivals: VecDeque::new(),
            reports: VecDeque::new(),
            current: None,
            busy_until: 0,
            others_busy_until: 0,
            batch: 0,
            checked: 0,
            wakes_at: None,
        }
    }

    pub(super) fn drops_packets(&self) -> bool {
        self.arrivals.len() >= MAX_ARRIVALS
    }

    fn next(&mut self, is_timer_due: impl FnOnce() -> bool) -> Option<Input> {
        let is_idle = self.arrivals.is_empty() && self.reports.is_empty();
        if (is_idle || self.batch >= BATCH) && std::mem::take(&mut self.batch) > 0 && is_timer_due()
        {
            return Some(Input::Timeout);
        }
        let input = if self.batch.is_multiple_of(2) {
            self.reports
                .pop_front()
                .or_else(|| self.arrivals.pop_front())
        } else {
            self.arrivals
                .pop_front()
                .or_else(|| self.reports.pop_front())
        };
        self.batch += usize::from(input.is_some());
        input
    }
}

impl World<'_> {
    /// Spends time that the event loop need not spend itself. Returns when the work is done.
    pub(super) fn spend(&mut self, host: usize, cost: u64) -> u64 {
        let others = self.plan.processors - 1;
        if others == 0 {
            return self.spend_in_loop(host, cost);
        }
        let processor = &mut self.hosts[host].processor;
        let start = processor.others_busy_until.max(self.now * others);
        let at = start / others;
        processor.others_busy_until = start + processor.speed.end(at, cost) - at;
        processor.others_busy_until / others
    }

    pub(super) fn spend_in_loop(&mut self, host: usize, cost: u64) -> u64 {
        let processor = &mut self.hosts[host].processor;
        let start = processor.busy_until.max(self.now);
        processor.busy_until = processor.speed.end(start, cost);
        processor.busy_until
    }

    /// Passes an input to a host's event loop, by way of its other processors if it has any.
    pub(super) fn input(&mut self, host: usize, input: Input) {
        if self.plan.processors == 1 {
            return self.enqueue(host, input);
        }
        let done = self.spend(host, self.cost_of(&input) - cost::INPUT);
        self.queue.put(done, Event::Prepared(host, Box::new(input)));
    }

    pub(super) fn enqueue(&mut self, host: usize, input: Input) {
        if self.is_stopped(host) {
            return;
        }
        let processor = &mut self.hosts[host].processor;
        if input.is_arrival() {
            processor.arrivals.push_back(input);
        } else {
            processor.reports.push_back(input);
        }
        if processor.current.is_none() {
            processor.checked = self.now;
            self.work_or_sleep(host);
        }
    }

    fn work_or_sleep(&mut self, host: usize) {
        let (now, state) = (self.clock(), &mut self.hosts[host]);
        let is_due = || state.tracker.poll_timeout().is_some_and(|at| at <= now);
        if let Some(input) = state.processor.next(is_due) {
            self.begin_input(host, input);
        } else if let Some(deadline) = state.tracker.poll_timeout() {
            let due = deadline.as_micros().max(self.now + MIN_SLEEP_MICROS);
            if state.processor.wakes_at.is_none_or(|at| at > due) {
                state.processor.wakes_at = Some(due);
                self.queue.put(due, Event::Wakes(host));
            }
        }
    }

    /// Tells the tracker how late its timer is.
    pub(super) fn report_lateness(&mut self, host: usize) {
        let (now, state) = (self.clock(), &mut self.hosts[host]);
        let checked = std::mem::replace(&mut state.processor.checked, self.now);
        if let Some(due) = state.tracker.poll_timeout() {
            let late = now - due.max(Now::from_micros(checked + MIN_SLEEP_MICROS));
            state.tracker.note_lateness(now, late);
        }
    }

    fn begin_input(&mut self, host: usize, input: Input) {
        let own = if self.plan.processors == 1 {
            self.cost_of(&input)
        } else {
            cost::INPUT
        };
        self.spend_in_loop(host, own + cost::SIGNATURE * signatures_of(&input));
        let processor = &mut self.hosts[host].processor;
        processor.current = Some(input);
        self.queue.put(processor.busy_until, Event::Worked(host));
    }

    pub(super) fn finish_input(&mut self, host: usize) {
        // The placeholder keeps an input that this one causes from beginning at once.
        let input = self.hosts[host].processor.current.replace(Input::Timeout);
        if let Some(input) = input.filter(|_| !self.is_stopped(host)) {
            self.handle(host, input);
            self.hosts[host].processor.current = None;
            self.work_or_sleep(host);
        }
    }

    pub(super) fn wake(&mut self, host: usize) {
        let processor = &mut self.hosts[host].processor;
        let is_current = processor.wakes_at.take_if(|at| *at == self.now).is_some();
        if is_current && processor.current.is_none() {
            processor.batch = BATCH;
            self.work_or_sleep(host);
        }
    }

    /// The cost of an input without its signatures.
    fn cost_of(&self, input: &Input) -> u64 {
        match input {
            Input::CallerComes(_) | Input::CallerLeaves(_) => cost::FILE,
            Input::Handshake(_, Handshake::Hello(_) | Handshake::Reply(_)) => cost::HANDSHAKE,
            Input::Message(..) | Input::Handshake(..) | Input::Sent(_) | Input::SourceHead(_) => {
                cost::MESSAGE
            }
            Input::Block(upload) => cost::receiving(upload.bytes),
            Input::SourceBlock(read, block) => {
                cost::receiving(self.files[read.file].bytes_of(*block))
            }
            Input::Timeout
            | Input::DialTimeout(..)
            | Input::Flow(_)
            | Input::SourceBytes(..)
            | Input::HostUp(_)
            | Input::HostDown(_)
            | Input::HostRefuses(_)
            | Input::MemberDown(_) => cost::INPUT,
        }
    }
}

/// The number of signatures that an input brings.
fn signatures_of(input: &Input) -> u64 {
    if let Input::Message(_, message) = input
        && let PeerMessage::Task(Message::Batches(signed)) = &**message
    {
        return signed.batches.len() as u64;
    }
    u64::from(matches!(input, Input::Block(upload) if upload.key.block == WHOLE_FILE))
}
