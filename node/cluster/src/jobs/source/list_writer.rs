//! Writes the [lists](crate::entries::list) of this host's jobs, and copies long ones into the record for older members.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_node::internal_api::JobNote;
use dfnode_record::{BudgetCategory, MAX_VALUE_BYTES, UnsignedEntry, child_key};
use tracing::warn;

use crate::entries::job::{File, Files, Job, SourceProgress};
use crate::entries::list::{FILES, List, MAX_SHORT, NOTES, count_entries, drafts};
use crate::error::Error;
use crate::jobs::Jobs;
use crate::members::roster::Host;
use crate::record::RecordStore;

/// A growing list is written anew after this many additions, because each is a page that a late host must ask for.
const MAX_ADDITIONS: u32 = 512;

/// The growing list of a job's files.
#[derive(Default)]
pub(in crate::jobs) struct GrowingList {
    pub(in crate::jobs) additions: u32,
    /// The number of entries of a short list.
    entries: usize,
    long: Option<Arc<List>>,
}

impl GrowingList {
    /// Lists further files of the job with the key `job`. Returns whether that has changed its `feed`.
    pub(in crate::jobs) fn add(
        &mut self,
        record: &RecordStore,
        job: &str,
        feed: &mut SourceProgress,
        files: &[File],
    ) -> Result<bool, Error> {
        if files.is_empty() {
            return Ok(false);
        }
        self.additions += 1;
        if feed.files <= MAX_SHORT {
            let drafts: Vec<_> = drafts(job, FILES, self.entries, files).collect();
            self.entries += drafts.len();
            return record.write(drafts).map(|()| false);
        }
        let (key, earlier) = (
            child_key(job, FILES),
            self.long.take().map(|it| it.id.clone()),
        );
        let files: Files = files.iter().cloned().collect();
        let mut list = record.make_list(key.clone(), earlier, &files, &[])?;
        if self.additions.is_multiple_of(MAX_ADDITIONS) {
            list = record.make_list(key, None, &list.files, &[])?;
        }
        (feed.file_list, self.long) = (Some(list.id.clone()), Some(list));
        Ok(true)
    }

    /// Ends the list. A long one is sorted, so that jobs of the same files have the same list.
    pub(in crate::jobs) fn finish(
        self,
        record: &RecordStore,
        job: &str,
        feed: &mut SourceProgress,
    ) -> Result<(), Error> {
        let Some(mut files) = self.long.map(|list| list.files.to_vec()) else {
            feed.lists = Some(self.entries);
            return Ok(());
        };
        files.sort_unstable_by(|one, other| (&one.url, one.task).cmp(&(&other.url, other.task)));
        record.write(of_files(record, job, feed, &files.into())?)
    }
}

/// Enters all files of a job or share in its `feed`, and returns the entries that must go with that.
pub(crate) fn of_files(
    record: &RecordStore,
    job: &str,
    feed: &mut SourceProgress,
    files: &Files,
) -> Result<Vec<UnsignedEntry>, Error> {
    let mut inside = Vec::new();
    if feed.files <= MAX_SHORT {
        inside.extend(drafts(job, FILES, 0, files));
    } else {
        if record
            .members
            .roster()
            .live()
            .any(Host::needs_lists_in_record)
        {
            inside = copy_for_older(record, job, files)?;
        }
        let list = record.make_list(child_key(job, FILES), None, files, &[])?;
        feed.file_list = Some(list.id.clone());
    }
    (feed.bytes, feed.lists) = (files.bytes(), Some(count_entries(files)));
    Ok(inside)
}

/// Writes a job's notes, and enters them in its `feed`. Release 2059bc71 reads none, and needs no copy.
pub(in crate::jobs) fn write_notes(
    record: &RecordStore,
    job: &str,
    feed: &mut SourceProgress,
    notes: &[JobNote],
) -> Result<(), Error> {
    match count_entries(notes) {
        0 => {}
        1 => {
            record.write(drafts(job, NOTES, 0, notes).collect())?;
            feed.notes = Some(1);
        }
        _ => {
            let list = record.make_list(child_key(job, NOTES), None, &Files::default(), notes)?;
            (feed.notes, feed.note_list) = (Some(0), Some(list.id.clone()));
        }
    }
    Ok(())
}

/// The entries in which release 2059bc71 looks for a long list. They leave an eighth of the budget to other jobs.
fn copy_for_older(
    record: &RecordStore,
    job: &str,
    files: &[File],
) -> Result<Vec<UnsignedEntry>, Error> {
    let (budget, bytes) = (
        BudgetCategory::of(job),
        count_entries(files) * MAX_VALUE_BYTES,
    );
    if record.lock().used(budget) + bytes <= budget.limit() / 8 * 7 {
        return Ok(drafts(job, FILES, 0, files).collect());
    }
    let roster = record.members.roster();
    let older = roster.all().find(|host| host.needs_lists_in_record());
    Err(Error::Failed(format!(
        "the cluster's record has no room for the list of files, which the older release on {} needs there; upgrade all hosts, or end large {budget}",
        older.map_or_default(Host::name)
    )))
}

/// Writes the copies for an older member that comes later, and deletes those of ended jobs when room gets short.
///
/// The copy for an active job stays, because an older member that returned would give up its files without it.
pub(in crate::jobs) async fn serve_older_members(jobs: Arc<Jobs>) {
    let (mut changes, mut rosters) = (jobs.subscribe(), jobs.members.subscribe());
    let mut warned = BTreeSet::new();
    loop {
        let all = jobs.all();
        let has_older = jobs.members.roster().all().any(Host::needs_lists_in_record);
        warned.retain(|id| all.contains_key(id));
        for job in all.values() {
            if job.asking_host == jobs.cx.node.peer()
                && job.feed.file_list.is_some()
                && let Err(error) = update_copy(&jobs, job, has_older)
                && warned.insert(job.id)
            {
                warn!(
                    job = job.id,
                    "older members cannot hold {}: {error}",
                    job.name().for_node()
                );
            }
        }
        drop(all);
        tokio::select! {
            _ = changes.changed() => {}
            _ = rosters.changed() => {}
        }
    }
}

fn update_copy(jobs: &Jobs, job: &Job, has_older: bool) -> Result<(), Error> {
    let (own, record) = (&job.entries[0].body, &jobs.record);
    let (prefix, entries) = (
        child_key(&own.key, FILES),
        job.entries.iter().map(|it| &it.body),
    );
    let copy = entries.filter(|it| it.key.starts_with(&prefix) && it.value.is_some());
    let keys: BTreeSet<_> = copy.map(|it| it.key.clone()).collect();
    let mut drafts = Vec::new();
    if !job.is_active()
        && record.lock().used(BudgetCategory::Jobs) > BudgetCategory::Jobs.limit() / 4
    {
        drafts.extend(keys.into_iter().map(|key| UnsignedEntry {
            key,
            ..UnsignedEntry::default()
        }));
    } else if has_older && job.is_active() && job.is_listed && Some(keys.len()) < job.feed.lists {
        drafts = copy_for_older(record, &own.key, &job.files)?;
        drafts.retain(|draft| !keys.contains(&draft.key));
    }
    if let Some(share) = &job.spec.share {
        for draft in &mut drafts {
            (draft.number, draft.until) = (own.number, Some(share.expires));
        }
    }
    if !drafts.is_empty() {
        record.write(drafts)?;
        jobs.refresh();
    }
    Ok(())
}
