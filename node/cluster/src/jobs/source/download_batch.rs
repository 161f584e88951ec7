//! Has the views show a job's folders and models as one download on this host.

use dfnode_api::get::Outcome;
use dfnode_content::Target;
use dfnode_node::internal_api::{JobBatch, Totals};
use parking_lot::Mutex;

use crate::entries::job::Job;
use crate::jobs::Jobs;

/// The reads of a job, or one pass of its copies. It counts as abandoned if it is dropped before its end.
pub(in crate::jobs) struct DownloadBatch<'a> {
    jobs: &'a Jobs,
    /// `None` if the job has no folder or model.
    described: Option<JobBatch>,
    state: Mutex<BatchProgress>,
}

#[derive(Default)]
struct BatchProgress {
    totals: Totals,
    has_begun: bool,
    outcome: Option<Outcome>,
}

impl<'a> DownloadBatch<'a> {
    pub(in crate::jobs) fn new(jobs: &'a Jobs, job: &Job, is_copy: bool) -> Self {
        let mut targets = job.spec.names.iter().filter_map(|it| it.parse().ok());
        let folder = targets.find(|it| matches!(it, Target::Folder(_) | Target::Model(_)));
        let described = folder.and_then(|folder| {
            Some(JobBatch {
                job: job.id,
                url: folder.stored_url().parse().ok()?,
                more_names: job.spec.names.len() - 1,
                is_copy,
            })
        });
        let batch = Self {
            jobs,
            described,
            state: Mutex::default(),
        };
        batch.set_totals(job);
        batch
    }

    /// What a download must name to be in the batch. The first call begins that, so a pass that only checks leaves the
    /// last one in the views.
    pub(in crate::jobs) fn join(&self) -> Option<u32> {
        let described = self.described.as_ref()?;
        // The host that reads the source has its batch already.
        let is_read_here = described.is_copy && self.jobs.reading.lock().contains(&described.job);
        if !is_read_here {
            self.change(|state| {
                if !std::mem::replace(&mut state.has_begun, true) {
                    self.jobs.cx.node.hooks().journal().begin_job(described);
                }
            });
        }
        Some(described.job)
    }

    pub(in crate::jobs) fn set_totals(&self, job: &Job) {
        let files = job.files.len().max(job.feed.files);
        self.change(|state| {
            state.totals.files = files as u64;
            // A web server's folder may name no lengths.
            state.totals.bytes = (job.is_listed || job.feed.bytes > 0).then_some(job.bytes);
        });
    }

    /// Counts a file that is here.
    pub(in crate::jobs) fn add_file(&self, length: u64) {
        self.change(|BatchProgress { totals, .. }| {
            totals.done_files = totals.files.min(totals.done_files + 1);
            totals.done_bytes = totals.done_bytes.saturating_add(length);
        });
    }

    pub(in crate::jobs) fn end(&self) {
        self.change(|state| state.outcome = Some(state.totals.outcome()));
    }

    fn change(&self, change: impl FnOnce(&mut BatchProgress)) {
        let state = &mut *self.state.lock();
        change(state);
        if let Some(described) = self.described.as_ref().filter(|_| state.has_begun) {
            let journal = self.jobs.cx.node.hooks().journal();
            journal.report_job(described.job, state.totals, state.outcome.clone());
        }
    }
}

impl Drop for DownloadBatch<'_> {
    fn drop(&mut self) {
        self.change(|state| {
            state.outcome.get_or_insert(Outcome::Abandoned);
        });
    }
}
