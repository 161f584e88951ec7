//! Reuses tasks for host-local URLs that the first release cached without the host marker of [`crate::here`].
//!
//! Another host may use the same id for a different file. Such a task is therefore used only if the local source
//! confirms its version or is unreachable.

use std::sync::Arc;

use dfnode_gossip::Now;
use dfnode_tracker::{Extent, Meta, TaskId};
use tokio::time::Instant;

use super::access::{Answer, ask, is_denial, task_of, task_of_url};
use super::reads::for_source;
use super::{DownloadJob, Driver, Report};
use crate::get::{GetRequest, SourcePolicy, TaskName};
use crate::here;

impl Driver {
    /// Starts a download. If an unmarked task may hold the content, validates that task first.
    pub(super) fn begin_or_inherit(&mut self, now: Now, mut job: DownloadJob) {
        let Some((older, meta)) = self.inherited(&job.request) else {
            return self.begin(now, job);
        };
        if job.request.source == SourcePolicy::Never {
            job.request = Arc::new(older);
            return self.begin(now, job);
        }
        let version = meta.version;
        let question = for_source(&older, Extent::Validate { meta }, Vec::new());
        let context = self.context.clone();
        self.context.spawn(async move {
            let asked = Instant::now();
            let answer = ask(&context, question).await;
            let seen = matches!(answer, Answer::Same).then_some((version, asked));
            let is_it = match answer {
                Answer::Same => true,
                Answer::Other | Answer::Chosen => false,
                Answer::Failed(failure) => !is_denial(&failure),
            };
            if is_it {
                job.request = Arc::new(GetRequest { seen, ..older });
            }
            context.report(Report::Asked(Box::new(job))).await;
        });
    }

    /// Returns the request without its host marker, and the version cached for it.
    fn inherited(&self, request: &GetRequest) -> Option<(GetRequest, Meta)> {
        let tag = here::strip_host_marker(&request.tag)?.to_owned();
        if request.source == SourcePolicy::Only {
            return None;
        }
        let older = GetRequest {
            tag,
            ..request.clone()
        };
        let entry = self.tasks.entries.get(&task_of(&older, None))?;
        Some((older, entry.meta.clone()?))
    }

    /// The task that a caller names.
    pub(super) fn named(&self, name: &TaskName) -> TaskId {
        let (url, filter, tag) = match name {
            TaskName::Id(task) => return *task,
            TaskName::Url { url, filter, tag } => (url, filter, tag),
        };
        let of = |tag: &str| task_of_url(url, filter, tag, &[], None);
        let (task, older) = (of(tag), here::strip_host_marker(tag).map(of));
        if self.redirected_here.contains(&task) {
            return of(&self.context.here.tag(tag));
        }
        let is_here = |task: &TaskId| self.tasks.entries.contains_key(task);
        match older.filter(is_here) {
            Some(older) if !is_here(&task) => older,
            Some(_) | None => task,
        }
    }
}
