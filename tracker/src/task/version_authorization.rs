//! Tracks a task's version and whether its callers are authorized for it.

use dfnode_gossip::Now;

use super::Task;
use super::digest_dispute::Dispute;
use crate::context::Context;
use crate::file::block_set::BlockSet;
use crate::file::ids::VersionId;
use crate::file::meta::Meta;
use crate::output::{Output, TaskEvent, TaskFailure};
use crate::protocol::message::{Extent, Lease, SignedBatch};
use crate::source_read::ReadPurpose;

/// Maximum number of version changes during one download.
pub(super) const MAX_RESTARTS: u32 = 3;

impl Task {
    pub(crate) fn version(&self) -> Option<VersionId> {
        self.session.meta.as_ref().map(|meta| meta.version)
    }

    pub(super) fn has_version(&self, meta: &Meta) -> bool {
        let own = self.session.meta.as_ref();
        own.is_some_and(|own| own.is_same_version(meta))
    }

    /// Whether the version comes from a single response.
    pub(super) fn is_single(&self) -> bool {
        self.session.meta.as_ref().is_some_and(|meta| meta.single)
    }

    /// Whether the source may be read for the present callers.
    pub(super) fn may_read(&self) -> bool {
        let Some(wish) = self.wish else { return false };
        let is_theirs = wish
            .named
            .zip(self.session.meta.as_ref())
            .is_none_or(|(named, meta)| named == meta.version || meta.has_no_source());
        wish.can_read && is_theirs && self.refusal.is_none()
    }

    /// Lets this node read `version` of content that is named by its digest.
    pub(crate) fn allow_reading(&mut self, now: Now, version: VersionId) {
        if let Some(wish) = &mut self.wish
            && wish.named.is_some_and(|named| named != version)
        {
            (wish.named, wish.can_read, self.refusal) = (Some(version), true, None);
            self.registration.register_now(now);
        }
    }

    pub(crate) fn note_authorized(&mut self) {
        self.authorized_version = self.version();
    }

    pub(crate) fn note_public(&mut self, version: VersionId) {
        self.public_version = Some(version);
        if let Some(meta) = &mut self.session.meta {
            meta.public |= meta.version == version;
        }
    }

    /// Whether blocks of the current version may be taken from peers for the present callers.
    pub(super) fn is_authorized(&self) -> bool {
        let Some(meta) = &self.session.meta else {
            return true;
        };
        let Some(wish) = self.wish else { return true };
        wish.named.is_some()
            || self.is_replica
            || self.authorized_version == Some(meta.version)
            // A caller that may not ask the source gets a public version, whatever its credentials.
            || (meta.public && !(wish.credentialed && wish.can_read))
    }

    /// Asks the source to authorize the callers for this version, unless they are authorized or a running read will
    /// decide it.
    pub(super) fn request_authorization(&mut self, cx: &mut Context<'_>) {
        let Some(meta) = self.session.meta.clone() else {
            return;
        };
        if self.wish.is_none()
            || self.is_authorized()
            || self
                .reads
                .values()
                .any(|read| !matches!(read.purpose, ReadPurpose::Arbitration | ReadPurpose::Race))
        {
            return;
        }
        self.session.wants = false;
        if !self.wish.is_some_and(|wish| wish.can_read) {
            self.fail(cx, TaskFailure::NoSource);
            return;
        }
        let lease = Lease {
            id: cx.rng.draw() | 1,
            extent: Extent::Validate { meta },
        };
        self.begin_read(cx, &lease, ReadPurpose::Authorization);
    }

    pub(super) fn adopt_meta(&mut self, cx: &mut Context<'_>, mut meta: Meta) {
        meta.public |= self.public_version == Some(meta.version);
        if self.version().is_some() && !self.has_version(&meta) {
            // A slow host may lose each version before its first block arrives.
            let begun = self.current || !self.session.have.is_empty();
            self.restarts += u32::from(begun && self.wish.is_some());
            if self.restarts > MAX_RESTARTS {
                self.fail(cx, TaskFailure::KeepsChanging);
                return;
            }
            let stale: Vec<u64> = self
                .reads
                .iter()
                .filter(|(_, read)| {
                    read.meta
                        .as_ref()
                        .is_some_and(|read| !read.is_same_version(&meta))
                })
                .map(|(id, _)| *id)
                .collect();
            for lease in stale {
                self.reads.remove(&lease);
                cx.out.push_back(Output::StopSource {
                    task: self.id,
                    lease,
                });
            }
            self.discard_version(cx);
            if self.wish.is_some() {
                self.session.wants = true;
            }
        }
        self.session.set_meta(cx, meta);
        self.request_authorization(cx);
    }

    fn discard_version(&mut self, cx: &mut Context<'_>) {
        self.reset_cut_off();
        self.stop_race(cx);
        self.pace = None;
        self.cancel_file_request(cx);
        self.session.restart(cx);
        self.dispute = Dispute::default();
        self.current = false;
        self.complete_emitted = false;
        self.withdraw_announcement(cx);
        self.emit(cx, TaskEvent::Restarted);
    }

    /// Registers although the task is at rest.
    pub(crate) fn register_held(&mut self, cx: &Context<'_>) {
        self.registration.renew(cx.now);
    }

    /// Restores a task from the store at startup.
    pub(crate) fn restore(
        &mut self,
        cx: &mut Context<'_>,
        meta: Meta,
        have: BlockSet,
        batches: Vec<SignedBatch>,
    ) {
        for batch in batches {
            if batch.version == meta.version {
                self.session.enter_own(batch);
            }
        }
        cx.announced
            .note_restored(self.id, meta.layout.length().unwrap_or(0));
        self.session.meta = Some(meta);
        self.session.have = have;
        self.registration.register_now(cx.now);
    }
}
