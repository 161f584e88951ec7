//! Preheats and pins.
//!
//! An operator's entry names the content and the hosts. The asking host, the job's *feeder*, reads the source and lists
//! the files in entries of its own. Every host works out whether it is chosen, and copies the listed tasks from peers.
//!
//! - `model` has the entries, and `placement` chooses the hosts.
//! - `request` checks a new job, `resolve` finds its files, and `feeder` reads them.
//! - `keeper` decides what this host holds, and `copy` fetches that.
//! - `survey` asks the chosen hosts how far they are. `view` sums that up, with a `forecast`.

mod copy;
mod forecast;
mod holdings;
mod manage;
mod placement;
mod presence;
mod request;
mod resolve;
mod source;
mod survey;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use dfnode_base::ambient::unix_millis;
use dfnode_node::ops::Principal;
use dfnode_node::{Warning, WarningKind};
use tokio::sync::{Notify, Semaphore, watch};

use self::copy::Local;
pub(crate) use self::copy::own_problem;
pub use self::manage::{CancelJob, ListJobs, ShowJob};
pub(crate) use self::manage::{cancel, list, show};
pub(crate) use self::presence::has;
pub use self::presence::{Has, HasReply};
pub use self::request::{Prepared, StartJob, shown_name};
pub(crate) use self::request::{record_failure, start_job};
use self::survey::Surveys;
pub(crate) use self::survey::views;
pub use self::view::{Forecast, HostProgress, JobState, JobView};
use crate::context::{Shared, lock};
use crate::entries::job::Job;
pub(crate) use crate::entries::job::{PREFIX, bytes_of, describe};

/// The limit on files that this host copies at once, over all jobs.
const MAX_COPIES: usize = 64;
/// The limit on jobs for which this host lists or reads files at once.
const MAX_FED: usize = 64;

/// The jobs of the record, by their ids.
pub(crate) type AllJobs = BTreeMap<u32, Arc<Job>>;

/// This host's state of all jobs.
#[derive(Debug)]
pub(crate) struct Jobs {
    pub(crate) all: watch::Sender<Arc<AllJobs>>,
    /// The jobs for which this host would be chosen if they fitted.
    pub(crate) declined: watch::Sender<BTreeSet<u32>>,
    /// Signals that the node's policy has other blocks.
    pub(crate) blocks_changed: Notify,
    local: Mutex<BTreeMap<u32, Local>>,
    surveys: Surveys,
    copies: Semaphore,
    fed: Arc<Semaphore>,
}

impl Default for Jobs {
    fn default() -> Self {
        Self {
            all: watch::Sender::default(),
            declined: watch::Sender::default(),
            blocks_changed: Notify::new(),
            local: Mutex::default(),
            surveys: Surveys::default(),
            copies: Semaphore::new(MAX_COPIES),
            fed: Arc::new(Semaphore::new(MAX_FED)),
        }
    }
}

impl Jobs {
    pub(crate) fn all(&self) -> Arc<AllJobs> {
        Arc::clone(&self.all.borrow())
    }

    pub(crate) fn get(&self, id: u32) -> Option<Arc<Job>> {
        self.all.borrow().get(&id).cloned()
    }

    /// The pins that this host should hold and cannot, in the words that `who` may see.
    pub(crate) fn warnings(&self, who: Principal) -> Vec<Warning> {
        let (all, local) = (self.all(), lock(&self.local));
        let pins = all.values().filter(|job| job.spec.is_pin);
        let warnings = pins.filter_map(|job| {
            let problem = local.get(&job.id)?.problem.as_ref()?;
            let (name, id) = (job.name(), job.id);
            let problem = name
                .map(|_| problem.to_string())
                .give_to(who)
                .unwrap_or_else(|| problem.without_names());
            let (what, command) = match (&job.spec.share, name.show_to(who)) {
                (None, Some(name)) => (format!("the pin of {name}"), format!("jobs {id}")),
                (None, None) => (format!("pin {id}"), format!("jobs {id}")),
                (Some(_), Some(name)) => (format!("the share {name}"), "shares".to_owned()),
                (Some(_), None) => ("a secret share".to_owned(), "shares".to_owned()),
            };
            Some(Warning {
                kind: WarningKind::Other,
                problem: format!("{what} is not on this host, which {problem}"),
                remedy: format!("see `dfnode {command}`"),
            })
        });
        warnings.collect()
    }
}

/// Reads the jobs from the record again.
pub(crate) fn refresh(shared: &Shared) {
    // The lock keeps an older state from overtaking a newer one.
    let record = shared.record();
    let before = shared.jobs.all();
    let all = crate::entries::job::read(&record, &before, unix_millis());
    if all.len() != before.len()
        || all
            .values()
            .zip(before.values())
            .any(|(new, old)| !Arc::ptr_eq(new, old))
    {
        shared.jobs.all.send_replace(Arc::new(all));
    }
}

/// A record's jobs as they look before any host has replied.
#[cfg(any(fuzzing, test))]
pub(crate) fn unsurveyed(
    record: &dfnode_record::Record,
    roster: &crate::members::roster::Roster,
) -> Vec<JobView> {
    let view = |job: &Arc<Job>| {
        let placement = placement::place(
            job.id,
            &job.spec,
            job.feeder,
            roster,
            tokio::time::Instant::now(),
        );
        JobView::of(
            job,
            String::new(),
            roster,
            &placement,
            &survey::Survey::default(),
        )
    };
    crate::entries::job::read(record, &AllJobs::new(), 0)
        .values()
        .map(view)
        .collect()
}

/// Starts this host's work on all jobs. What it has of pins is safe from eviction when this returns.
pub(crate) fn start(shared: &Arc<Shared>) {
    refresh(shared);
    survey::offer_to_members(shared);
    holdings::start(shared);
    source::resume(shared);
    let (own, mut changes) = (Arc::clone(shared), shared.changes.subscribe());
    shared.spawn(async move {
        while changes.changed().await.is_ok() {
            refresh(&own);
        }
    });
}
