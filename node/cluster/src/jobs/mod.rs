//! Preheats and pins.
//!
//! An operator's entry names the content and the hosts. The asking host reads the source and lists
//! the files in entries of its own. Every host works out whether it is chosen, and copies the listed tasks from peers.
//!
//! - `state` has the jobs and their `status::progress`. `name_matching` and `share_lookup` find them by name, and `manage`
//!   ends them.
//! - `creation::request` checks a new job, `creation::resolve` finds its files and versions, `source` reads them, and
//!   `source::list_writer` writes their list. `source::read_state` has the state of one file, and `source::retries` says when it is read again.
//!   `source::resume` goes on with the jobs that an earlier process has left. `creation::hubs` settles the hub of a model.
//! - `placement` chooses the hosts, and `lifecycle` says when a job ends. Both are pure. `blocked` finds a job's block.
//! - `retention` has this host's holds, `copy` fetches the files, and `catalogue_import` remembers their names.
//!   `versions` says which version of a file a job keeps, and `fetch_from_holders` gets that from the hosts that hold it.
//! - `status::local_presence` answers `has`, and `status::private_model_visibility` finds the private models that a user
//!   may read.
//! - `status::survey` asks the chosen hosts how far they are, for users and for `status::background_survey`, and `status::local` answers. `status::view` sums that
//!   up, with a `status::forecast`. `status::health_findings` has what the list of problems says of jobs, such as their `status::stalls`.

mod blocked;
mod catalogue_import;
mod copy;
pub(crate) mod creation;
mod fetch_from_holders;
pub(crate) mod lifecycle;
mod manage;
mod name_matching;
mod placement;
pub(crate) mod retention;
pub(crate) mod share_lookup;
pub(crate) mod shared_file_counts;
pub(crate) mod source;
mod state;
pub(crate) mod status;
mod versions;

use std::path::Path;
use std::sync::Arc;

pub(crate) use self::catalogue_import::enter_jobs;
pub use self::creation::request::{NameWithCredential, StartJob};
pub(crate) use self::creation::request::{check_hosts, record_failure, start_job};
pub(crate) use self::creation::resolve::patterns;
pub(crate) use self::fetch_from_holders::{ServePinnedVersion, offer_version};
pub use self::manage::{CancelJob, ListJobs, ShowJob};
pub(crate) use self::manage::{cancel, list, show};
pub(crate) use self::name_matching::without_version;
pub(crate) use self::retention::{ReadClock, check_clock, own_problem, read_clock};
pub(crate) use self::state::Jobs;
pub(crate) use self::status::local::{JobProgressQuery, jobs_here};
pub(crate) use self::status::local_presence::has;
pub use self::status::local_presence::{Has, HasReply};
pub use self::status::private_model_visibility::TryLogin;
pub(crate) use self::status::private_model_visibility::try_login;
pub(crate) use self::status::progress::{HostJobState, is_lack_of_room};
pub(crate) use self::status::survey::views;
pub use self::status::view::{Forecast, JobState, JobView};
pub(crate) use self::versions::pinned_ids;
pub use crate::entries::job::HostProgress;
use crate::record::RecordStore;

/// A record's jobs as they look before any host has replied.
#[cfg(any(fuzzing, test))]
pub(crate) fn unsurveyed(
    record: &dfnode_record::Record,
    roster: &crate::members::roster::Roster,
) -> Vec<JobView> {
    use crate::entries::job::{AllJobs, Job, read};

    let view = |job: &Arc<Job>| {
        let placement = placement::place(
            job.id,
            &job.spec,
            job.asking_host,
            roster,
            tokio::time::Instant::now(),
        );
        JobView::of(
            job,
            String::new(),
            roster,
            &placement,
            &status::progress::HostReports::default(),
        )
    };
    read(record, &[].into(), &AllJobs::new(), 0)
        .values()
        .map(view)
        .collect()
}

/// Starts this host's work on all jobs. The [`retention`] has a start of its own.
pub(crate) fn start(record: &Arc<RecordStore>, data: &Path) -> Arc<Jobs> {
    let jobs = Arc::new(Jobs::new(record, data));
    retention::restore_entries(&jobs);
    jobs.restore();
    jobs.cx
        .spawn(status::background_survey::run(Arc::clone(&jobs)));
    fetch_from_holders::start(&jobs);
    shared_file_counts::start(&jobs);
    catalogue_import::start(&jobs);
    jobs.cx.spawn(source::public_check::run(Arc::clone(&jobs)));
    source::resume::resume(&jobs);
    jobs.cx
        .spawn(source::list_writer::serve_older_members(Arc::clone(&jobs)));
    let (own, mut changes) = (Arc::clone(&jobs), record.subscribe());
    jobs.cx.spawn(async move {
        while changes.changed().await.is_ok() {
            own.refresh();
        }
    });
    jobs
}
