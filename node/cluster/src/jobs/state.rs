//! Owns the record's jobs in parsed form, and what this host knows of their progress.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfnode_base::ambient::unix_millis;
use dfnode_content::catalogue::notes::Notes;
use dfnode_http::{AUTHORIZATION_TTL, ExpiringMap};
use dfnode_node::Warning;
use dfnode_node::store::UnsavedHold;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::creation::hubs;
use super::status::progress::{HostReports, LocalProgress};
use super::status::stalls::Stalls;
use crate::context::Context;
use crate::entries::job::{self, AllJobs, Job};
use crate::members::Members;
use crate::record::RecordStore;

/// The limit on files that this host copies at once, over all jobs.
pub(super) const MAX_COPIES: usize = 64;
/// The limit on jobs for which this host lists or reads files at once.
const MAX_FED: usize = 64;
/// The folder of the saved requests, in the data folder.
const REQUESTS: &str = "reading";

pub(crate) struct Jobs {
    pub(crate) cx: Arc<Context>,
    pub(crate) members: Arc<Members>,
    pub(crate) record: Arc<RecordStore>,
    pub(super) notes: Arc<Notes>,
    all: watch::Sender<Arc<AllJobs>>,
    pub(super) local: Mutex<BTreeMap<u32, LocalProgress>>,
    /// Signals that a new plan is needed although no job has changed.
    pub(super) needs_plan: Notify,
    /// The files of the pins that this host has just read. The next plan takes them over.
    pub(super) held_until_plan: Mutex<Vec<UnsavedHold>>,
    /// Those who wait for the next plan, which drops these when it has been carried out.
    pub(super) awaiting_plan: Mutex<Vec<oneshot::Sender<()>>>,
    /// The jobs that a member has and this host's record does not accept, with the time of the last question.
    pub(super) unaccepted: Mutex<BTreeMap<u32, Instant>>,
    /// Taken while such a member's record is pulled.
    pub(super) learning: Semaphore,
    pub(super) hold_warnings: Mutex<Vec<Warning>>,
    pub(super) surveys: Mutex<BTreeMap<u32, HostReports>>,
    /// The jobs that are in the catalogue, and whether all their files were here then.
    pub(super) catalogued: Arc<tokio::sync::Mutex<BTreeMap<u32, bool>>>,
    pub(super) stalls: Stalls,
    /// The users whom a hub has lately let read a private model, each with its family and endpoint.
    pub(crate) readers: ExpiringMap<(u32, String, String)>,
    pub(super) copies: Semaphore,
    pub(super) fed: Arc<Semaphore>,
    /// The jobs whose source this process reads.
    pub(super) reading: Mutex<BTreeSet<u32>>,
    /// The folder with the requests of those that can go on after a restart.
    pub(super) requests: PathBuf,
}

impl Jobs {
    pub(super) fn new(record: &Arc<RecordStore>, data: &Path) -> Self {
        let cx = &record.cx;
        let notes = Notes::new(cx.node.clone(), cx.tasks.clone(), cx.stop.clone());
        notes.attach_to_node();
        Self {
            notes,
            cx: Arc::clone(&record.cx),
            members: Arc::clone(&record.members),
            record: Arc::clone(record),
            all: watch::Sender::default(),
            local: Mutex::default(),
            needs_plan: Notify::new(),
            held_until_plan: Mutex::default(),
            awaiting_plan: Mutex::default(),
            unaccepted: Mutex::default(),
            learning: Semaphore::new(1),
            hold_warnings: Mutex::default(),
            surveys: Mutex::default(),
            catalogued: Arc::default(),
            stalls: Stalls::default(),
            readers: ExpiringMap::new(AUTHORIZATION_TTL),
            copies: Semaphore::new(MAX_COPIES),
            fed: Arc::new(Semaphore::new(MAX_FED)),
            reading: Mutex::default(),
            requests: data.join(REQUESTS),
        }
    }

    /// Reads the jobs from the record again.
    pub(crate) fn refresh(&self) {
        self.read_record(true);
    }

    /// Reads the jobs that the record had before the start.
    pub(super) fn restore(&self) {
        self.read_record(false);
    }

    fn read_record(&self, are_news: bool) {
        // The lock keeps an older state from overtaking a newer one.
        let (record, before) = (self.record.lock(), self.all());
        let all = job::read(&record, &self.record.lists.all(), &before, unix_millis());
        let mut pairs = all.values().zip(before.values());
        if all.len() != before.len() || pairs.any(|(new, old)| !Arc::ptr_eq(new, old)) {
            self.cx.node.sources().set_pinned_hubs(hubs::of_pins(&all));
            self.carry_notes(&before, &all, are_news);
            self.all.send_replace(Arc::new(all));
        }
    }

    /// Gives the node the notes of the listed jobs, before this host can call one of them ready.
    fn carry_notes(&self, before: &AllJobs, after: &AllJobs, are_news: bool) {
        let book = self.cx.node.hooks().notes();
        let pins = after.values().filter(|it| it.spec.is_pin && it.is_active());
        book.set_pins(pins.map(|it| it.id).collect());
        let has_notes =
            |job: &Arc<Job>| job.is_listed && job.feed.notes.is_some() && job.spec.share.is_none();
        let lacks = |other: &AllJobs, job: &Arc<Job>| {
            has_notes(job) && !other.get(&job.id).is_some_and(has_notes)
        };
        for job in before.values().filter(|job| lacks(after, job)) {
            book.release(job.id);
        }
        for job in after.values().filter(|job| lacks(before, job)) {
            book.carry(job.id, job.notes(), are_news);
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<AllJobs>> {
        self.all.subscribe()
    }

    /// Waits until this host's work and holds follow from the jobs as they are now.
    pub(super) async fn wait_for_plan(&self) {
        let (waiter, planned) = oneshot::channel();
        self.awaiting_plan.lock().push(waiter);
        self.needs_plan.notify_one();
        let _ = planned.await;
    }

    pub(crate) fn all(&self) -> Arc<AllJobs> {
        Arc::clone(&self.all.borrow())
    }

    pub(crate) fn get(&self, id: u32) -> Option<Arc<Job>> {
        self.all.borrow().get(&id).cloned()
    }
}
