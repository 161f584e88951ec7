//! Routes the outputs of the state machines, and the events of the store and the transport, to the driver's parts.

use dfnode_api::access::Output as AccessOutput;
use dfnode_gossip::{EventKind, Now};
use dfnode_store::StoreEvent;
use dfnode_tracker::{Message, Output, TaskEvent, TaskId, wire};
use dfnode_transport::Arrival;
use dfnode_transport::compression::DeltaRequest;
use tracing::{info, warn};

use super::Driver;
use super::exchange::{ReceivedBlock, SendKey};
use super::stats::BypassReason;
use super::tasks::VersionChange;

impl Driver {
    /// Performs all outputs. One may cause others.
    ///
    /// The order matters: a dismissed caller must learn that before its task fails, and the reads of a failed task
    /// must stop before the tracker starts new ones. A new window must take its read before the tracker stops that.
    pub(super) fn drain(&mut self, now: Now) {
        loop {
            self.drain_access(now);
            let tracker = &mut self.machines.tracker;
            if let Some(task) = self.tasks.poll_stopped() {
                self.reads.stop_all(task);
            } else if let Some((task, early)) = self.tasks.poll_refused() {
                self.reads.feed_window(&self.tasks, task, early);
            } else if let Some(event) = self.mesh.poll_event(now, tracker) {
                if event.kind == EventKind::FileRemove {
                    let task = TaskId::from_bytes(*event.subject.as_bytes());
                    let (policy, store) = (&self.context.policy, &self.context.store);
                    let view = self.tasks.view(&self.machines, task, None);
                    let is_newer = view
                        .is_some_and(|it| self.context.removals.spares(it.for_node(), event.clock));
                    if policy.removals_need_role() || store.is_kept(task) || is_newer {
                        continue;
                    }
                    self.tasks.remove(now, &mut self.machines, task);
                    if let Some(unpacker) = self.context.news.unpacker.get() {
                        self.context.spawn(unpacker.obey_removal(task, event.clock));
                    }
                }
                self.machines.tracker.handle_event(now, &event);
            } else if let Some(output) = tracker.poll_output() {
                self.perform(now, output);
            } else if let Some((to, message)) = tracker.poll_file_message() {
                let bytes = wire::encode_file_message(&message).into();
                self.mesh.send_encoded(now, tracker, to, bytes, true);
            } else if let Some((to, message)) = tracker.poll_race_message() {
                if to == tracker.me() {
                    tracker.handle_race_message(now, to, &message);
                } else {
                    let bytes = wire::encode_race_message(&message).into();
                    self.mesh.send_encoded(now, tracker, to, bytes, false);
                }
            } else if let Some(answer) = tracker.poll_claim() {
                self.callers.answer_claim(now, tracker, answer);
            } else if let Some(peer) = tracker.poll_host_check() {
                self.mesh.check_host(tracker, peer);
            } else if let Some(task) = self.callers.poll_joined() {
                self.judge_callers(now, task);
            } else if let Some(task) = self.tasks.poll_matched() {
                self.callers
                    .sort_by_authority(now, &mut self.machines, &self.tasks, task);
                self.reads
                    .review_callers(now, &mut self.machines, &self.tasks, task);
            } else if let Some((task, lease)) = self.reads.poll_deferred(&self.tasks) {
                self.perform(now, Output::ReadSource { task, lease });
            } else {
                self.reads.stop_needless_feeds(&self.tasks);
                return self.reads.pace(now, &self.machines.tracker);
            }
        }
    }

    fn drain_access(&mut self, now: Now) {
        while let Some(output) = self.machines.access.poll_output() {
            match output {
                AccessOutput::Decided(caller, decision) => {
                    self.callers.publish_decision(caller, decision);
                }
                AccessOutput::Ask(caller, meta) => {
                    self.reads
                        .ask_source(now, &self.machines.access, caller, meta);
                }
                AccessOutput::Prove(caller, meta) => {
                    // A sample may fall anywhere in the file.
                    self.callers.register_whole(now, &mut self.machines, caller);
                    self.reads
                        .ask_for_proof(now, &mut self.machines, caller, meta);
                }
                AccessOutput::Revalidate(caller) => {
                    self.callers.revalidate(now, &mut self.machines, caller);
                }
                AccessOutput::KeepAuthority(task, authority) => {
                    self.context.store.update_about(task, |about| {
                        about.authorities.insert(authority);
                    });
                }
            }
        }
    }

    /// Applies the rule for versions and the access rule to the callers of a task.
    fn judge_callers(&mut self, now: Now, task: TaskId) {
        self.callers
            .admit(now, &mut self.machines, &self.tasks, task);
        self.callers
            .sort_by_authority(now, &mut self.machines, &self.tasks, task);
        self.reads
            .review_callers(now, &mut self.machines, &self.tasks, task);
    }

    fn perform(&mut self, now: Now, output: Output) {
        let tracker = &mut self.machines.tracker;
        match output {
            Output::Send { to, message } => {
                if let Message::Want(want) = &message
                    && let Some(requests) = self.tasks.delta_requests(want)
                {
                    self.exchange.note_delta_request(to, want);
                    for request in requests {
                        self.mesh
                            .send_encoded(now, tracker, to, request.encode(), true);
                    }
                }
                self.mesh.send_message(now, tracker, to, &message);
                if let Message::Want(want) = &message {
                    self.exchange.pay(tracker, &self.tasks, want.task);
                }
            }
            Output::Connect { peer } => self.mesh.connect(now, tracker, &peer),
            Output::ReadSource { task, lease } => {
                self.reads.has_peers = self.mesh.gossip().members().next().is_some();
                if let Some(lease) = self.reads.unless_deferred(&self.tasks, task, lease) {
                    self.reads
                        .start(now, &mut self.machines, &self.tasks, task, lease);
                }
            }
            Output::StopSource { task, lease } => self.reads.stop(task, lease),
            Output::SendBlock {
                to,
                task,
                version,
                block,
            } => {
                let link = self.mesh.use_link(now, &to).cloned();
                let key = SendKey { to, task, block };
                self.exchange
                    .send_block(now, tracker, &mut self.tasks, link, key, version);
            }
            Output::StopSend { to, task, block } => {
                self.exchange.stop_send(SendKey { to, task, block });
            }
            Output::StopReceive { from, task, block } => {
                self.context.transport.stop_receive(&from, &task, block);
            }
            Output::KeepBatch { task, batch } => self.tasks.keep_batch(task, batch),
            Output::Sign { request, bytes } => {
                let signature = self.context.identity.sign(&bytes);
                tracker.handle_signature(now, request, signature);
            }
            Output::Publish {
                subject,
                kind,
                body,
            } => {
                if let Err(error) = self.mesh.publish(now, subject, kind, body) {
                    warn!(%subject, ?kind, %error, "an event was not published");
                }
            }
            Output::Withdraw { subject, kind } => self.mesh.withdraw(now, subject, kind),
            Output::Task { task, event } => self.handle_task_event(now, task, event),
            Output::Blame { peer, reason } => self.exchange.isolate(now, tracker, peer, reason),
        }
    }

    fn handle_task_event(&mut self, now: Now, task: TaskId, event: TaskEvent) {
        let Self {
            machines,
            tasks,
            callers,
            ..
        } = self;
        match event {
            TaskEvent::Meta(meta) => match tasks.handle_meta(now, machines, task, meta) {
                VersionChange::Known => {
                    callers.admit(now, machines, tasks, task);
                    callers.complete_for_admitted(now, machines, tasks, task);
                }
                VersionChange::New => self.judge_callers(now, task),
                VersionChange::Unfit => {}
            },
            TaskEvent::Restarted => tasks.handle_restarted(now, machines, task),
            TaskEvent::Current => callers.admit(now, machines, tasks, task),
            TaskEvent::Complete => tasks.handle_complete(now, machines, task),
            TaskEvent::Failed(failure) => {
                callers.fall_back(now, machines, tasks, task, &failure);
                // Sessions run on other threads, and must see their move before the failure.
                self.drain_access(now);
                self.tasks
                    .handle_failed(now, &mut self.machines, task, &failure);
            }
            TaskEvent::Alone => {
                self.context.count_bypass(BypassReason::NoCoordinator);
                warn!(url = %tasks.url(task), task = %task.short(), "the host that schedules this download does not answer; reading the source independently of other hosts");
            }
            TaskEvent::NotAlone => {
                info!(url = %tasks.url(task), task = %task.short(), "no longer reading the source independently of other hosts");
            }
        }
    }

    pub(super) fn handle_store_event(&mut self, now: Now, event: StoreEvent) {
        let Self {
            machines,
            tasks,
            callers,
            ..
        } = self;
        match event {
            StoreEvent::Evicted { task } => {
                tasks.handle_evicted(now, machines, task);
                callers.register_again(now, machines, task);
            }
            StoreEvent::Failed { task, failure } => {
                warn!(url = %tasks.url(task), error = %failure, task = %task.short(), "cannot write a file to the cache");
                tasks.fail_writing(now, machines, task, failure.into());
            }
        }
    }

    pub(super) fn handle_arrival(&mut self, now: Now, arrival: Arrival) {
        let Self {
            mesh,
            exchange,
            tasks,
            ..
        } = self;
        let tracker = &mut self.machines.tracker;
        match arrival {
            Arrival::Packet {
                kind, from, bytes, ..
            } => mesh.handle_packet(now, tracker, kind, from, &bytes),
            Arrival::LinkUp(link) => mesh.handle_link_up(now, tracker, link),
            Arrival::LinkDown { peer } => {
                exchange.handle_link_down(&peer);
                mesh.handle_link_down(now, tracker, peer);
            }
            Arrival::Message { from, bytes } => match DeltaRequest::decode(&bytes) {
                Some(request) => exchange.handle_delta_request(from, request),
                None => mesh.handle_message(now, tracker, from, &bytes),
            },
            Arrival::Sync { from, open, reply } => {
                mesh.handle_sync_open(now, tracker, from, &open, reply);
            }
            Arrival::Flow { from, header } => {
                mesh.use_link(now, &from);
                tracker.handle_flow(now, &from, &header.task, header.block);
            }
            Arrival::Block {
                from,
                header,
                body,
                digest,
                room,
            } => {
                mesh.use_link(now, &from);
                exchange.handle_block(
                    now,
                    tracker,
                    tasks,
                    ReceivedBlock::new(from, header, body, digest, room),
                );
            }
            Arrival::Compressed {
                from,
                header,
                frame,
                room,
            } => {
                mesh.use_link(now, &from);
                exchange.decode_block(tasks, from, header, frame, room);
            }
        }
    }
}
