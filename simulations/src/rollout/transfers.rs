//! Uploads of blocks and of whole small files.

use std::rc::Rc;

use dfnode_gossip::PeerId;
use dfnode_tracker::{
    BlockIndex, PieceReport, TaskId, Tracker as _, Verdict, VersionId, WHOLE_FILE,
};

use super::callers::content;
use super::processor::cost;
use super::streams::Block;
use super::{Event, World, file_of, host_of};

/// A link's first blocks wait at most this long for a lane.
const LANE_TIMEOUT_MICROS: u64 = 300_000;
/// An uploader that hears nothing for this long sends a keep-alive, which a running peer acknowledges.
const KEEPALIVE_MICROS: u64 = 150_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UploadKey {
    to: usize,
    file: usize,
    pub(super) block: BlockIndex,
}

impl UploadKey {
    pub(super) const fn new(to: &PeerId, task: &TaskId, block: BlockIndex) -> Self {
        let (to, file) = (host_of(to), file_of(task));
        Self { to, file, block }
    }
}

pub(super) struct Upload {
    from: usize,
    pub(super) key: UploadKey,
    began: u64,
    version: VersionId,
    pub(super) bytes: u64,
    /// The signed digests that follow a whole file.
    trailer: Vec<u8>,
}

impl World<'_> {
    pub(super) fn begin_upload(&mut self, from: usize, key: UploadKey, version: VersionId) {
        self.stop_upload(from, key);
        let (now, peer, lane) = (
            self.clock(),
            self.hosts[key.to].peer,
            self.lane(from, key.to),
        );
        let (file, tracker) = (&self.files[key.file], &mut self.hosts[from].tracker);
        let Some(lane) = lane else {
            return tracker.handle_send_broken_off(now, peer, &file.task, key.block);
        };
        let (bytes, trailer) = if key.block != WHOLE_FILE {
            (file.bytes_of(key.block), Vec::new())
        } else if let Some((_, trailer)) = tracker.file_trailer(&file.task, version) {
            (file.length + trailer.len() as u64, trailer)
        } else {
            return tracker.handle_block_sent(now, peer, &file.task, key.block, false);
        };
        self.spend(from, cost::sending(bytes));
        self.hosts[from].uploads.insert(key, self.now);
        let upload = Upload {
            from,
            key,
            began: self.now,
            version,
            bytes,
            trailer,
        };
        self.write(lane, Block::Peer(Rc::new(upload)), bytes);
    }

    /// The lane of a link, which the first upload opens.
    fn lane(&mut self, from: usize, to: usize) -> Option<usize> {
        if let Some(lane) = self.hosts[from].links.get(&to)?.lane {
            return Some(lane);
        }
        let lane = self.add_stream(from, to);
        self.hosts[from].links.get_mut(&to)?.lane = Some(lane);
        self.spend(from, cost::HANDSHAKE);
        self.spend(to, cost::HANDSHAKE);
        // TCP, TLS and the receiver's first record take a round trip each.
        let wait = (3 * self.round_trip(from, to)).min(LANE_TIMEOUT_MICROS);
        self.later(wait, Event::LaneOpens(lane));
        Some(lane)
    }

    /// Cancels an upload. If all its bytes are on their way, it still arrives.
    pub(super) fn stop_upload(&mut self, from: usize, key: UploadKey) {
        let state = &mut self.hosts[from];
        if state.uploads.remove(&key).is_some()
            && let Some(lane) = state.links.get(&key.to).and_then(|link| link.lane)
        {
            let blocks = &mut self.streams[lane].blocks;
            blocks.retain(|(block, _)| !matches!(block, Block::Peer(it) if it.key == key));
            self.note("upload is cancelled", 0);
        }
    }

    pub(super) fn handle_flow(&mut self, upload: &Upload) {
        let UploadKey { to, file, block } = upload.key;
        let (now, from) = (self.clock(), self.hosts[upload.from].peer);
        self.hosts[to]
            .tracker
            .handle_flow(now, &from, &self.files[file].task, block);
    }

    pub(super) fn handle_block(&mut self, upload: &Upload) {
        let (UploadKey { to, block, .. }, version) = (upload.key, upload.version);
        let (now, from) = (self.clock(), self.hosts[upload.from].peer);
        let (file, tracker) = (&self.files[upload.key.file], &mut self.hosts[to].tracker);
        let (task, mut good) = (file.task, Vec::new());
        if block == WHOLE_FILE {
            let mut payload = content(file.length);
            payload.extend(&upload.trailer);
            let blocks = tracker.handle_file(now, from, (task, version), &payload.into());
            good.extend(blocks.iter().map(|(block, _)| *block));
        } else {
            let report = PieceReport {
                from,
                task,
                version,
                block,
                digest: file.digest(block),
            };
            if let Verdict::Good(_) = tracker.report_piece(now, report) {
                good.push(block);
            }
        }
        let incident = match block {
            _ if good.is_empty() => "upload is useless",
            WHOLE_FILE => "upload of a whole file",
            _ => "upload of a block",
        };
        self.note(incident, upload.bytes);
        for block in good {
            self.store(to, upload.key.file, block);
        }
    }

    pub(super) fn handle_sent(&mut self, upload: &Upload) {
        let UploadKey { to, file, block } = upload.key;
        let (now, to, task) = (self.clock(), self.hosts[to].peer, self.files[file].task);
        let state = &mut self.hosts[upload.from];
        if state.uploads.get(&upload.key) == Some(&upload.began) {
            state.uploads.remove(&upload.key);
            state.tracker.handle_block_sent(now, to, &task, block, true);
        }
    }

    /// Tells the tracker which receivers of its uploads have sent a message or acknowledge keep-alives.
    pub(super) fn report_acks(&mut self, host: usize) {
        let (now, uploads) = (self.clock(), std::mem::take(&mut self.hosts[host].uploads));
        for (&UploadKey { to, .. }, began) in &uploads {
            let first_ack = began + KEEPALIVE_MICROS + self.round_trip(host, to);
            let acknowledges = self.now >= first_ack && !self.is_stopped(to);
            let (peer, state) = (self.hosts[to].peer, &mut self.hosts[host]);
            let link = state.links.get_mut(&to);
            if link.is_some_and(|link| std::mem::take(&mut link.has_heard) || acknowledges) {
                state.tracker.handle_taken(now, &peer);
            }
        }
        self.hosts[host].uploads = uploads;
    }
}
