//! Applies the [latest answers](crate::answers) to requests and callers, and notes new ones.

use std::time::Duration;

use dfnode_api::access::{Access, CallerId};
use dfnode_api::get::Fetch;
use dfnode_gossip::Now;
use dfnode_tracker::{Extent, Freshness, Meta, Need, Ruling, SourceFailure, SourceHead, TaskId};

use super::SourceReads;
use super::requests::ReadKey;
use crate::answers::{ContentResponse, LastConfirmation, has_own_rule};
use crate::driver::context::StateMachines;
use crate::driver::tasks::Tasks;

impl SourceReads {
    /// Tells `Access` which refusals stand against the callers of a task.
    pub(super) fn recall_refusals(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &Tasks,
        task: TaskId,
    ) {
        let answers = &self.context.answers;
        if answers.is_empty() {
            return;
        }
        let is_public = tasks.meta(task).is_some_and(|meta| meta.public);
        let (ruling, _) = machines
            .tracker
            .ruling(&task, Need::new(now, Fetch::ANY_AGE));
        let confirmed = machines
            .tracker
            .confirmation_age(now, &task)
            .filter(|_| is_public)
            .map(|age| LastConfirmation {
                age,
                is_fresh: ruling == Ruling::Confirmed,
            });
        machines
            .access
            .set_refusals(task, |request| answers.refusals(request, confirmed));
    }

    /// What a request asks of the source. A refused file is validated like a private one, for which only content counts.
    pub(super) fn extent_for(&self, task: TaskId, request: &Fetch, mut extent: Extent) -> Extent {
        if let Extent::Validate { meta } = &mut extent {
            let answers = &self.context.answers;
            let refusals = answers.refusals(request, None);
            meta.public |= answers.public_version(task) == Some(meta.version);
            meta.public &= !refusals.own && !refusals.anonymous;
        }
        extent
    }

    /// For how long a validation serves later callers, or `None` if its read has ended. An answer to a credential does not
    /// show that a version is still public, so it serves none of those. The callers of a pack rely on their listing.
    pub(super) fn freshness_of(
        &self,
        access: &Access,
        tasks: &Tasks,
        key: ReadKey,
        mut told: Freshness,
    ) -> Option<Freshness> {
        let read = self.running.get(&key)?;
        let is_public = matches!(&read.extent, Extent::Validate { meta } if meta.public)
            || tasks.meta(key.task).is_some_and(|meta| meta.public);
        let applicant = access.applicant(read.caller);
        if is_public
            && !read.is_pack
            && applicant.is_some_and(|it| it.credential.is_secret() && !has_own_rule(&it.request))
        {
            told.lifetime = Some(Duration::ZERO);
        }
        Some(told)
    }

    /// Notes the head of a probe. Later reads may go straight to the target of a redirect, and the head of a pack may
    /// stand for files from the cluster.
    pub(super) fn note_head(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        key: ReadKey,
        head: &SourceHead,
    ) {
        if let Some(read) = self.running.get(&key)
            && read.extent == Extent::Probe
            && !read.is_pack
            && let Some(meta) = Meta::of(head, [0; 32])
        {
            let content = ContentResponse {
                version: meta.version,
                is_public: meta.public,
                was_private: false,
                asked: read.asked,
            };
            self.note_content(now, machines, tasks, read.caller, content);
        }
    }

    /// Notes that a validation has got its version.
    pub(super) fn note_validated(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        key: ReadKey,
        is_public: bool,
    ) {
        if let Some(read) = self.running.get(&key)
            && let Extent::Validate { meta } = &read.extent
        {
            let content = ContentResponse {
                version: meta.version,
                is_public,
                was_private: !meta.public,
                asked: read.asked,
            };
            self.note_content(now, machines, tasks, read.caller, content);
        }
    }

    pub(super) fn note_content(
        &self,
        now: Now,
        machines: &mut StateMachines,
        tasks: &mut Tasks,
        caller: CallerId,
        mut content: ContentResponse,
    ) {
        let (answers, store) = (&self.context.answers, &self.context.store);
        let applicant = machines.access.applicant(caller);
        // The response in a caller's own task may depend on its headers.
        content.is_public &= machines.access.owner(caller.task).is_none()
            || applicant.is_some_and(|it| !it.credential.is_some());
        let published = applicant.and_then(|it| answers.note_content(store, &it.request, content));
        if let Some(file) = published {
            tasks.publish(now, machines, file);
        }
    }

    /// Notes the failure of a probe or validation. A later read may be refused only for its range or its connection.
    pub(super) fn note_failure(
        &self,
        access: &Access,
        caller: CallerId,
        extent: &Extent,
        failure: &SourceFailure,
    ) {
        let has_copy = match extent {
            Extent::Probe => false,
            Extent::Validate { meta } => meta.public,
            Extent::Blocks { .. } => return,
        };
        if let Some(applicant) = access.applicant(caller) {
            let (answers, store) = (&self.context.answers, &self.context.store);
            answers.note_failure(store, &applicant.request, failure, has_copy);
        }
    }
}
