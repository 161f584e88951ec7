//! Messages from the driver's background tasks to the loop.

use bytes::Bytes;
use dfnode_gossip::PeerId;
use dfnode_store::{ReserveError, Returns};
use dfnode_tracker::{
    BlockIndex, Digest, Freshness, Meta, ReadPlan, SourceFailure, SourceHead, TaskId, VersionId,
};
use dfnode_transport::discovery::Candidate;
use dfnode_transport::{BlockHeader, ConnectError, Link};
use tokio::sync::oneshot;

use super::Driver;
use super::access::{Answer, Credential};
use super::callers::session::Left;
use super::callers::{DownloadJob, SpaceRetries};
use super::exchange::received::Received;
use super::exchange::sends::{SendKey, Sent};
use super::reads::{CutBlock, ReadEnd, ReadKey};
use super::tasks::files::ReservedFile;

/// An event or result from a background task.
pub(crate) enum Report {
    /// Members, such as `peer`, may take a twin for this node.
    Doubt { peer: Option<PeerId> },
    /// A dial ended.
    Dialed {
        peer: PeerId,
        result: Result<(), String>,
    },
    /// The host of a silent peer accepted a connection.
    HostUp(PeerId),
    /// A dial to a discovered address ended.
    Joined {
        candidate: Candidate,
        link: Result<Link, ConnectError>,
    },
    /// A push/pull needs its first message.
    SyncStart { open: oneshot::Sender<Vec<u8>> },
    /// A push/pull got its response and needs its last message.
    SyncAnswer {
        from: PeerId,
        answer: Bytes,
        last: oneshot::Sender<Vec<u8>>,
    },
    /// A push/pull that we began ended.
    SyncEnded {
        peer: PeerId,
        result: Result<(), String>,
    },
    /// The last message of a push/pull that a peer began.
    SyncLast { from: PeerId, last: Bytes },
    /// The head of a response from the source.
    SourceHead {
        key: ReadKey,
        head: SourceHead,
        plan: oneshot::Sender<Option<ReadPlan>>,
    },
    /// Bytes came from the source.
    SourceBytes { key: ReadKey, bytes: u64 },
    /// The source confirmed the version that a read asked about.
    SourceUnchanged {
        key: ReadKey,
        freshness: Freshness,
        /// When the request was made, if that was before the read began.
        asked: Option<dfnode_gossip::Now>,
    },
    /// The source redirects a read that other hosts would share to a host-local URL.
    SourceIsLocal { key: ReadKey },
    /// The response varies on the headers of the caller whose request the read uses.
    SourceChosen {
        key: ReadKey,
        goes_on: oneshot::Sender<()>,
    },
    /// A block was read from the source.
    SourceBlock { key: ReadKey, cut: CutBlock },
    /// A response broke off, and the read requests the rest.
    SourceResumes {
        task: TaskId,
        failure: SourceFailure,
    },
    /// A read ended by itself.
    SourceEnd { key: ReadKey, end: ReadEnd },
    /// An upload ended.
    Sent { key: SendKey, turn: u64, sent: Sent },
    /// A throttled block may be processed.
    Admitted(Received),
    /// A compressed block was decoded.
    Decoded(Received),
    /// A block is still throttled; the tracker must not time it out.
    StillFlowing { from: PeerId, header: BlockHeader },
    /// A reservation in the store ended.
    Reserved {
        task: TaskId,
        meta: Meta,
        file: Result<ReservedFile, ReserveError>,
    },
    /// The whole file was hashed.
    Checked {
        task: TaskId,
        version: VersionId,
        found: Result<Vec<Digest>, String>,
    },
    /// An authorization request or a content proof ended.
    Access {
        task: TaskId,
        caller: u64,
        version: VersionId,
        answer: Answer,
    },
    /// The validation of an inherited task ended, so the download can start.
    Asked(Box<DownloadJob>),
    /// A direct download or a wait for free space ended.
    DirectEnded,
    /// A caller that found the cache full may try again.
    WaitedForSpace {
        task: TaskId,
        credential: Credential,
        job: Box<DownloadJob>,
        returns: Returns,
    },
    /// The store found a block damaged.
    Damaged { task: TaskId, block: BlockIndex },
    /// A local caller's download ended, or belongs to another task.
    CallerLeft {
        task: TaskId,
        caller: u64,
        left: Left,
    },
}

impl Driver {
    /// Dispatches a report.
    pub(super) fn handle_report(&mut self, now: dfnode_gossip::Now, report: Report) {
        match report {
            Report::Doubt { peer } => self.handle_doubt(peer),
            Report::Dialed { peer, result } => self.handle_dialed(now, peer, result),
            Report::HostUp(peer) => self.tracker.handle_host_up(&peer),
            // `Driver::handle` intercepts these, because they need the discovery.
            Report::Joined { .. } => {}
            Report::Asked(job) => self.begin(now, *job),
            Report::DirectEnded => self.directs -= 1,
            Report::WaitedForSpace {
                task,
                credential,
                job,
                returns,
            } => {
                let owner = self.owner_of(&job.request, credential);
                let space_retries = SpaceRetries {
                    has_waited: true,
                    returns,
                };
                self.join(now, task, owner, credential, *job, space_retries);
            }
            Report::Damaged { task, block } => self.handle_damaged(now, task, block),
            Report::SyncStart { open } => self.handle_sync_start(now, open),
            Report::SyncAnswer { from, answer, last } => {
                self.handle_sync_answer(now, from, &answer, last);
            }
            Report::SyncEnded { peer, result } => self.handle_sync_ended(now, peer, result),
            Report::SyncLast { from, last } => self.handle_sync_last(now, from, &last),
            Report::SourceHead { key, head, plan } => {
                self.handle_source_head(now, key, &head, plan);
            }
            Report::SourceBytes { key, bytes } => self.handle_source_bytes(now, key, bytes),
            Report::SourceUnchanged {
                key,
                freshness,
                asked,
            } => {
                self.handle_source_unchanged(now, key, freshness, asked);
            }
            Report::SourceIsLocal { key } => self.handle_source_is_local(now, key),
            Report::SourceChosen { key, goes_on } => self.handle_source_chosen(now, key, goes_on),
            Report::SourceBlock { key, cut } => self.handle_source_block(now, key, cut),
            Report::SourceResumes { task, failure } => self.publish_source_failure(&task, &failure),
            Report::SourceEnd { key, end } => self.handle_source_end(now, key, end),
            Report::Sent { key, turn, sent } => self.handle_sent(now, key, turn, sent),
            Report::Admitted(received) => self.admit_block(now, received),
            Report::Decoded(received) => self.handle_block(now, received),
            Report::StillFlowing { from, header } => {
                self.tracker
                    .handle_flow(now, &from, &header.task, header.block);
            }
            Report::Reserved { task, meta, file } => self.handle_reserved(now, task, &meta, file),
            Report::Checked {
                task,
                version,
                found,
            } => self.handle_checked(now, task, version, found),
            Report::Access {
                task,
                caller,
                version,
                answer,
            } => self.handle_access(now, task, caller, version, answer),
            Report::CallerLeft { task, caller, left } => {
                self.handle_caller_left(now, task, caller, left);
            }
        }
    }
}
