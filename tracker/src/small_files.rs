//! Passes a small file in one exchange, without a session: a node asks one holder, which sends content and signed digests
//! in one transfer. If that fails in any way, the node opens a session.
//!
//! A file of up to `MAX_SMALL_FILE_BYTES` has one signature and needs no session. If the first peer that the coordinator
//! names is its supplier or in the same zone, and sends `Supported`, a node sends it `Ask`. It responds with one transfer, of
//! block 2³²−1: the content, then a `Batches` message. The node opens a session after `Decline` or a failed check, if that
//! peer has paused or is gone, and after `MAX_FILE_WAIT`.
//!
//! A crowd passes the file down a tree (`coordinator/relay_tree.rs`). A node offers to be part of it by an even request id in
//! its `Register`, and the coordinator then names its supplier twice. Only such a node, and the reader, let peers wait for
//! a file that has yet to come, so no two hosts wait for each other. Releases up to 0.4.0 use odd ids and name no peer twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use serde::{Deserialize, Serialize};

use crate::file::ids::{BlockIndex, TaskId, VersionId};
use crate::output::Output;

/// The block index of a transfer that carries a whole small file: its content, then a `Batches` message.
pub const WHOLE_FILE: BlockIndex = BlockIndex(u32::MAX);
/// Maximum number of peers that wait for one file or receive it. Further ones get it from each other, in sessions.
const MAX_RECEIVERS: usize = 8;
/// Maximum bytes of all files that peers wait for or receive. An upload holds its file in memory.
const MAX_UPLOAD_BYTES: u64 = 16 * 1024 * 1024;
/// Every upload counts as at least this long, which bounds their number.
const MIN_UPLOAD_BYTES: u64 = 16 * 1024;
/// No calm node waits longer for a file.
pub(crate) const MAX_FILE_WAIT: Duration = Duration::from_secs(3);

/// A message about a small file. It needs a link. See
/// [`LocalTracker::handle_file_message`](crate::LocalTracker::handle_file_message).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileMessage {
    /// The sender understands these messages. A driver that does sends this first on each link.
    Supported,
    /// The sender asks for all of this version.
    Ask(TaskId, VersionId),
    /// The sender cannot give the file that it was asked for.
    Decline(TaskId),
    /// The sender has stopped waiting for the file.
    Cancel(TaskId),
}

/// The id of a `Register`, which is never 0.
pub(crate) const fn request_id(random: u64, offers_relay: bool) -> u64 {
    if offers_relay {
        (random | 2) & !1
    } else {
        random | 1
    }
}

pub(crate) const fn offers_relay(request: u64) -> bool {
    request.is_multiple_of(2)
}

/// A file that a peer has asked for.
#[derive(Debug)]
struct Upload {
    version: VersionId,
    bytes: u64,
    /// When the peer asked, as long as the file has yet to come.
    waits_since: Option<Now>,
}

/// What a node's tasks share for small files.
#[derive(Debug, Default)]
pub(crate) struct SmallFiles {
    /// The linked peers that have sent [`FileMessage::Supported`].
    pub(crate) peers: BTreeSet<PeerId>,
    /// Whether any peer ever has. If not, this node's driver may not carry these messages.
    pub(crate) is_used: bool,
    pub(crate) outbox: VecDeque<(PeerId, FileMessage)>,
    uploads: BTreeMap<(TaskId, PeerId), Upload>,
    upload_bytes: u64,
}

impl SmallFiles {
    pub(crate) fn send(&mut self, to: PeerId, message: FileMessage) {
        self.outbox.push_back((to, message));
    }

    /// Records that `to` waits for a file of `length` bytes. Returns `false` at a limit.
    pub(crate) fn add_upload(
        &mut self,
        now: Now,
        (task, to): (TaskId, PeerId),
        version: VersionId,
        length: u64,
    ) -> bool {
        let bytes = length.max(MIN_UPLOAD_BYTES);
        self.end_upload(task, to);
        if self.upload_bytes + bytes > MAX_UPLOAD_BYTES {
            let is_over = |since| now.saturating_since(since) > MAX_FILE_WAIT;
            let over = self
                .uploads
                .iter()
                .filter(|(_, it)| it.waits_since.is_some_and(is_over));
            for (task, to) in over.map(|(key, _)| *key).collect::<Vec<_>>() {
                self.decline(task, to);
            }
        }
        let receivers = self.uploads.range(keys_of(task)).count();
        if self.upload_bytes + bytes > MAX_UPLOAD_BYTES || receivers >= MAX_RECEIVERS {
            return false;
        }
        let upload = Upload {
            version,
            bytes,
            waits_since: Some(now),
        };
        self.upload_bytes += bytes;
        self.uploads.insert((task, to), upload);
        true
    }

    /// The peers that wait for a file that has yet to come.
    pub(crate) fn waiting(&self, task: TaskId) -> Vec<PeerId> {
        let uploads = self.uploads.range(keys_of(task));
        let waiting = uploads.filter(|(_, upload)| upload.waits_since.is_some());
        waiting.map(|((_, to), _)| *to).collect()
    }

    /// Starts a waiting upload of this version, which is complete and signed. Its length may not have been known before.
    pub(crate) fn start_upload(
        &mut self,
        task: TaskId,
        to: PeerId,
        version: VersionId,
        length: u64,
    ) -> Option<Output> {
        let upload = self.uploads.get_mut(&(task, to))?;
        let added = length.saturating_sub(upload.bytes);
        if upload.version != version || self.upload_bytes + added > MAX_UPLOAD_BYTES {
            return None;
        }
        (upload.waits_since, upload.bytes) = (None, upload.bytes + added);
        self.upload_bytes += added;
        Some(Output::SendBlock {
            to,
            task,
            version,
            block: WHOLE_FILE,
        })
    }

    pub(crate) fn decline(&mut self, task: TaskId, to: PeerId) {
        self.end_upload(task, to);
        self.send(to, FileMessage::Decline(task));
    }

    /// Tells the waiting peers that the file will not come from here.
    pub(crate) fn decline_waiting(&mut self, task: TaskId) {
        for to in self.waiting(task) {
            self.decline(task, to);
        }
    }

    /// Forgets an upload. Returns whether there was one.
    pub(crate) fn end_upload(&mut self, task: TaskId, to: PeerId) -> bool {
        let upload = self.uploads.remove(&(task, to));
        self.upload_bytes -= upload.as_ref().map_or(0, |upload| upload.bytes);
        upload.is_some()
    }

    /// Forgets a peer whose link has closed.
    pub(crate) fn lose(&mut self, peer: &PeerId) {
        self.peers.remove(peer);
        self.uploads.retain(|(_, to), _| to != peer);
        self.upload_bytes = self.uploads.values().map(|upload| upload.bytes).sum();
    }
}

const fn keys_of(task: TaskId) -> std::ops::RangeInclusive<(TaskId, PeerId)> {
    (task, PeerId::from_bytes([0; 32]))..=(task, PeerId::from_bytes([0xff; 32]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_are_bounded_until_they_expire() {
        let (mut files, start) = (SmallFiles::default(), Now::from_micros(0));
        let mut add = |now, task: u8, peer: u8| {
            let key = (
                TaskId::from_bytes([task; 32]),
                PeerId::from_bytes([peer; 32]),
            );
            files.add_upload(now, key, VersionId::from_bytes([1; 32]), 256 * 1024)
        };
        let of_one_file = (0..20).filter(|peer| add(start, 0, *peer)).count();
        let of_others = (1..100).filter(|task| add(start, *task, 0)).count();
        assert_eq!((of_one_file, of_one_file + of_others), (MAX_RECEIVERS, 64));
        assert!(add(start + 2 * MAX_FILE_WAIT, 100, 0));
    }
}
