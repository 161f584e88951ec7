//! The tracker's interface for [small files](crate::small_files). A driver that never calls it gets only sessions.

use std::slice;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};

use super::{LocalTracker, context};
use crate::file::ids::{BlockIndex, TaskId, VersionId};
use crate::output::Output;
use crate::protocol::message::{Batches, Message};
use crate::small_files::{FileMessage, WHOLE_FILE};
use crate::task::Task;
use crate::wire;

impl LocalTracker {
    /// Handles a message from a link. It may cause an [`Output::SendBlock`] of [`WHOLE_FILE`].
    pub fn handle_file_message(&mut self, now: Now, from: PeerId, message: FileMessage) {
        if self.isolated.contains_key(&from) {
            return;
        }
        self.detector.heard(now, &from);
        match message {
            FileMessage::Supported => {
                self.small_files.is_used = true;
                if self.small_files.peers.insert(from) {
                    self.for_active(now, Task::send_file_request);
                }
            }
            FileMessage::Ask(task, version) => self.handle_ask(now, from, task, version),
            FileMessage::Decline(id) => {
                let mut cx = context!(self, now);
                if let Some(task) = self.tasks.get_mut(&id) {
                    task.end_file_request(&mut cx, &from);
                }
            }
            FileMessage::Cancel(task) => {
                if self.small_files.end_upload(task, from) {
                    let (to, block) = (from, WHOLE_FILE);
                    self.outputs.push_back(Output::StopSend { to, task, block });
                }
            }
        }
        self.settle(now);
    }

    /// Sends the file now, or once it has come from the source or from this node's supplier.
    fn handle_ask(&mut self, now: Now, from: PeerId, id: TaskId, version: VersionId) {
        let task = self.tasks.get(&id).filter(|_| !self.view.leech());
        let length = task.and_then(|task| task.length_to_give(version));
        let files = &mut self.small_files;
        if length.is_some_and(|length| files.add_upload(now, (id, from), version, length)) {
            self.start_file_uploads(id);
        } else {
            files.send(from, FileMessage::Decline(id));
        }
    }

    pub(super) fn start_file_uploads(&mut self, id: TaskId) {
        for to in self.small_files.waiting(id) {
            let Some(task) = self.tasks.get(&id).filter(|it| it.is_complete_and_signed()) else {
                return;
            };
            let started = task.version().and_then(|version| {
                let length = task.small_layout(version)?.length()?;
                self.small_files.start_upload(id, to, version, length)
            });
            match started {
                Some(output) => self.outputs.push_back(output),
                None => self.small_files.decline(id, to),
            }
        }
    }

    /// Handles the end of an upload, if it was that of a whole file.
    pub(super) fn end_file_upload(
        &mut self,
        to: PeerId,
        id: TaskId,
        block: BlockIndex,
        done: bool,
    ) {
        if block == WHOLE_FILE && self.small_files.end_upload(id, to) && !done {
            self.small_files.send(to, FileMessage::Decline(id));
        }
    }

    /// The next message to send over a link. Drain this after [`Self::poll_output`].
    pub fn poll_file_message(&mut self) -> Option<(PeerId, FileMessage)> {
        self.small_files.outbox.pop_front()
    }

    /// For an upload of [`WHOLE_FILE`]: the number of blocks to send, and the bytes that follow them.
    pub fn file_trailer(&self, id: &TaskId, version: VersionId) -> Option<(u32, Vec<u8>)> {
        let task = self.tasks.get(id)?;
        let layout = task.small_layout(version);
        let blocks = layout.filter(|_| task.is_complete_and_signed())?.blocks()?;
        let (ledger, all) = (&task.session.ledger, 0..blocks);
        let batches = ledger.batches_of(slice::from_ref(&all)).into_iter();
        let batches = batches.filter_map(|index| ledger.batch(index).cloned());
        let message = Message::Batches(Batches {
            task: *id,
            batches: batches.collect(),
        });
        Some((blocks, wire::encode(&message)))
    }

    /// Verifies a transfer of [`WHOLE_FILE`]. Store the returned blocks before polling outputs.
    pub fn handle_file(
        &mut self,
        now: Now,
        from: PeerId,
        (id, version): (TaskId, VersionId),
        payload: &Bytes,
    ) -> Vec<(BlockIndex, Bytes)> {
        self.note_flow(now, &from);
        let mut cx = context!(self, now);
        let good = self.tasks.get_mut(&id).and_then(|task| {
            let good = task.handle_file(&mut cx, from, version, payload);
            task.end_file_request(&mut cx, &from);
            good
        });
        self.start_file_uploads(id);
        self.settle(now);
        good.unwrap_or_default()
    }
}
