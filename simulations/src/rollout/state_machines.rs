//! Hands inputs to the trackers, and performs their outputs.

use std::rc::Rc;

use dfnode_gossip::PeerId;
use dfnode_tracker::{BlockIndex, Output, TaskEvent};

use super::mesh::{Handshake, PeerMessage};
use super::processor::cost;
use super::transfers::Upload;
use super::{ReadKey, UploadKey, World, file_of, host_of};

/// An input of a host's event loop. Its number is that of the caller's file, or of the other host.
pub(super) enum Input {
    Timeout,
    CallerComes(usize),
    CallerLeaves(usize),
    Message(usize, Box<PeerMessage>),
    Handshake(usize, Handshake),
    /// The step of a dial that began at this time has taken too long.
    DialTimeout(usize, u64),
    Flow(Rc<Upload>),
    Block(Rc<Upload>),
    Sent(Rc<Upload>),
    SourceHead(ReadKey),
    SourceBytes(ReadKey, u64),
    SourceBlock(ReadKey, BlockIndex),
    HostUp(PeerId),
    HostDown(PeerId),
    HostRefuses(PeerId),
    MemberDown(usize),
}

impl Input {
    /// Whether it waits in the queue of arrivals. A dial's timeout does, so that it cannot overtake the dial's success.
    pub(super) const fn is_arrival(&self) -> bool {
        matches!(
            self,
            Self::Message(..)
                | Self::Handshake(_, Handshake::Proof | Handshake::Admitted)
                | Self::DialTimeout(..)
                | Self::Flow(_)
                | Self::Block(_)
        )
    }
}

impl World<'_> {
    pub(super) fn handle(&mut self, host: usize, input: Input) {
        let now = self.clock();
        match input {
            Input::Timeout => {
                self.report_lateness(host);
                self.report_acks(host);
                self.hosts[host].tracker.handle_timeout(now);
            }
            Input::CallerComes(file) => self.register(host, file),
            Input::CallerLeaves(file) => self.leave(host, file),
            Input::Message(from, message) => self.handle_message(host, from, *message),
            Input::Handshake(from, step) => self.handle_handshake(host, from, step),
            Input::DialTimeout(to, since) => self.handle_dial_timeout(host, to, since),
            Input::Flow(upload) => self.handle_flow(&upload),
            Input::Block(upload) => self.handle_block(&upload),
            Input::Sent(upload) => self.handle_sent(&upload),
            Input::SourceHead(read) => self.handle_source_head(read),
            Input::SourceBytes(read, bytes) => {
                let (tracker, task) = (&mut self.hosts[host].tracker, &self.files[read.file].task);
                tracker.handle_source_bytes(now, task, read.lease, bytes);
            }
            Input::SourceBlock(read, block) => self.handle_source_block(read, block),
            Input::HostUp(peer) => self.hosts[host].tracker.handle_host_up(&peer),
            Input::HostRefuses(peer) => self.hosts[host].tracker.handle_host_refusal(&peer),
            Input::HostDown(peer) => self.hosts[host].tracker.handle_host_down(&peer),
            Input::MemberDown(other) => self.handle_member_down(host, other),
        }
        self.drain(host);
    }

    pub(super) fn drain(&mut self, host: usize) {
        loop {
            let (now, tracker) = (self.clock(), &mut self.hosts[host].tracker);
            if let Some(output) = tracker.poll_output() {
                self.perform(host, output);
            } else if let Some((to, message)) = tracker.poll_file_message() {
                self.send(host, host_of(&to), PeerMessage::File(message));
            } else if let Some((to, message)) = tracker.poll_race_message() {
                if to == tracker.me() {
                    tracker.handle_race_message(now, to, &message);
                } else {
                    self.send(host, host_of(&to), PeerMessage::Race(message));
                }
            } else if let Some(peer) = tracker.poll_host_check() {
                self.check_host(host, peer);
            } else {
                return;
            }
        }
    }

    fn perform(&mut self, host: usize, output: Output) {
        let now = self.clock();
        match output {
            Output::Send { to, message } => self.send_task_message(host, to, message),
            Output::Connect { peer } => self.connect(host, host_of(&peer.peer)),
            Output::ReadSource { task, lease } => self.begin_read(host, task, &lease),
            Output::StopSource { task, lease } => {
                let file = file_of(&task);
                self.stop_read(ReadKey { host, file, lease });
            }
            Output::SendBlock {
                to,
                task,
                version,
                block,
            } => {
                self.begin_upload(host, UploadKey::new(&to, &task, block), version);
            }
            Output::StopSend { to, task, block } => {
                self.stop_upload(host, UploadKey::new(&to, &task, block));
            }
            Output::Sign { request, .. } => {
                self.spend_in_loop(host, cost::SIGNATURE);
                self.hosts[host]
                    .tracker
                    .handle_signature(now, request, [0; 64]);
            }
            Output::Task { task, event } => self.handle_task_event(host, file_of(&task), &event),
            Output::Blame { .. } => self.fail(format!("host {host} blames an honest peer")),
            Output::StopReceive { .. }
            | Output::KeepBatch { .. }
            | Output::Publish { .. }
            | Output::Withdraw { .. } => {}
        }
    }

    fn handle_task_event(&mut self, host: usize, file: usize, event: &TaskEvent) {
        match event {
            TaskEvent::Complete => {
                if self.hosts[host].wanted.remove(&file) {
                    self.input(host, Input::CallerLeaves(file));
                }
            }
            TaskEvent::Failed(failure) => self.fail(format!("host {host} fails: {failure}")),
            TaskEvent::Alone => {
                self.hosts[host].alone.insert(file);
                self.note("acts alone", 0);
            }
            TaskEvent::NotAlone => _ = self.hosts[host].alone.remove(&file),
            TaskEvent::Meta(_) | TaskEvent::Restarted | TaskEvent::Current => {}
        }
    }
}
