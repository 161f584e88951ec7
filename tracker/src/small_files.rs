//! Passes a small file in one exchange, without a session: a node asks one holder, which sends content and signed digests
//! in one transfer. If that fails in any way, the node opens a session.
//!
//! A file of up to `MAX_SMALL_FILE_BYTES` has one signature and needs no session. The coordinator names a holder or the
//! reader first. If that peer is in the same zone and has sent `Supported`, a node sends it `Ask`. It responds with one
//! transfer, of block 2³²−1: the content, then a `Batches` message. After `Decline`, a failed check or `IDLE_TIMEOUT`,
//! the node opens a session. A holder declines beyond `MAX_RECEIVERS`, so a crowd still forms a swarm.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};
use serde::{Deserialize, Serialize};

use crate::ids::{BlockIndex, TaskId, VersionId};
use crate::output::Output;

/// The block index of a transfer that carries a whole small file: its content, then a `Batches` message.
pub const WHOLE_FILE: BlockIndex = BlockIndex(u32::MAX);
/// Maximum number of peers that wait for one file or receive it. Further ones get it from each other, in sessions.
const MAX_RECEIVERS: usize = 8;
/// Maximum bytes of all files that peers wait for or receive. An upload holds its file in memory.
const MAX_UPLOAD_BYTES: u64 = 16 * 1024 * 1024;
/// Every upload counts as at least this long, which bounds their number.
const MIN_UPLOAD_BYTES: u64 = 16 * 1024;
/// No node waits longer for a file.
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

/// A file that a peer has asked for.
#[derive(Debug)]
struct Upload {
    version: VersionId,
    bytes: u64,
    /// When the peer asked, as long as the file is still being read.
    waits_since: Option<Now>,
}

/// What a node's tasks share for small files.
#[derive(Debug, Default)]
pub(crate) struct SmallFiles {
    /// The linked peers that have sent [`FileMessage::Supported`].
    pub(crate) peers: BTreeSet<PeerId>,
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
            self.end_uploads(|_, upload| upload.waits_since.is_some_and(is_over));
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

    /// Starts the uploads that wait for this version, which is complete and signed.
    pub(crate) fn start_uploads(
        &mut self,
        task: TaskId,
        version: VersionId,
        out: &mut VecDeque<Output>,
    ) {
        for (&(_, to), upload) in self.uploads.range_mut(keys_of(task)) {
            if upload.version == version && upload.waits_since.take().is_some() {
                out.push_back(Output::SendBlock {
                    to,
                    task,
                    version,
                    block: WHOLE_FILE,
                });
            }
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
        self.end_uploads(|to, _| to == peer);
    }

    fn end_uploads(&mut self, is_over: impl Fn(&PeerId, &Upload) -> bool) {
        self.uploads.retain(|(_, to), upload| !is_over(to, upload));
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
