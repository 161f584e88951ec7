//! The compact form of a task at rest: what a restart would restore, and what the node knows of the source.

use dfnode_gossip::{Now, PeerId};
use serde::{Deserialize, Serialize};

use super::Task;
use super::plain_data::AnnouncementState;
use crate::compact::Compact;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::{BlockDigest, BlockIndex, TaskId, VersionId};
use crate::file::meta::Meta;
use crate::file::version_rule::{ConfirmationEvidence, Moment, Reply, SourceKnowledge};
use crate::protocol::message::SignedBatch;
use crate::protocol::rate_limit::RateLimit;

#[derive(Serialize, Deserialize)]
pub(crate) struct CompactTask {
    meta: Meta,
    /// Each batch's signer, first block, digests and signature.
    batches: Vec<(PeerId, BlockIndex, Vec<BlockDigest>, Vec<u8>)>,
    /// The knowledge without its newest evidence, which is stored separately below.
    knowledge: SourceKnowledge,
    newest: Option<(CompactVersion, Moment, Moment, Option<Reply>)>,
    authorized: Option<CompactVersion>,
    outdated: Option<CompactVersion>,
    announcing: AnnouncementState,
    limit: Option<RateLimit>,
    last_gain_micros: u64,
}

/// A version id, which takes one byte if it is the task's own.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct CompactVersion(Option<VersionId>);

impl Task {
    /// Ends the session of a task that nobody here or among its neighbours uses, and returns its compact form.
    pub(crate) fn compact(&mut self, cx: &mut Context<'_>) -> Option<CompactTask> {
        let is_unused = self.is_at_rest()
            && self.poll_timeout().is_none()
            && self.session.is_unused()
            && self.dispute.is_untouched()
            && !self.alone_emitted;
        let meta = self.session.meta.as_ref().filter(|_| is_unused)?.clone();
        let batches = self.session.ledger.replayable(meta.version)?.iter();
        let batches = batches.cloned();
        let batches = batches.map(|one| (one.signer, one.first, one.digests, one.signature));
        let own = meta.version;
        let short = |version| CompactVersion((version != own).then_some(version));
        let newest = self.knowledge.newest();
        let compacted = CompactTask {
            meta,
            batches: batches.collect(),
            knowledge: self.knowledge.with_newest(None),
            newest: newest.map(|one| (short(one.version), one.earliest, one.latest, one.reply)),
            authorized: self.authorized_version.map(short),
            outdated: self.outdated.map(short),
            announcing: self.announcing,
            limit: self.session.limit,
            last_gain_micros: self.session.last_gain.as_micros(),
        };
        self.leave_session(cx);
        Some(compacted)
    }
}

impl Compact for Task {
    type Compacted = CompactTask;
    type Shared = ();

    fn expand(id: TaskId, compacted: CompactTask, (): &()) -> Self {
        let version = compacted.meta.version;
        let long = |short: CompactVersion| short.0.unwrap_or(version);
        let mut task = Self::new(id, Now::from_micros(compacted.last_gain_micros));
        for (signer, first, digests, signature) in compacted.batches {
            task.session.enter_own(SignedBatch {
                version,
                signer,
                first,
                digests,
                signature,
            });
        }
        task.session.have = BlockSet::all(compacted.meta.layout.blocks().unwrap_or(0));
        task.session.meta = Some(compacted.meta);
        task.session.limit = compacted.limit;
        let evidence = |(version, earliest, latest, reply)| ConfirmationEvidence {
            version: long(version),
            earliest,
            latest,
            reply,
        };
        task.knowledge = compacted
            .knowledge
            .with_newest(compacted.newest.map(evidence));
        task.authorized_version = compacted.authorized.map(long);
        task.outdated = compacted.outdated.map(long);
        task.announcing = compacted.announcing;
        task
    }
}
