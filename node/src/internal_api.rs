//! What the crates above need of a node besides its public interface: [`Hooks`], and for the members its [`Mesh`].
//!
//! This module is internal to dfnode and has no stable interface.

mod mesh;
mod proxy_bypass_reports;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfnode_api::get::{Fetch, GetError, RemoveError, TaskName, TaskView};
use dfnode_api::names::Confidential;
use dfnode_api::policy::{Blocked, Policy};
use dfnode_api::sources::SourceSettings;
use dfnode_base::untrusted_fd::UntrustedFd;
use dfnode_gossip::PeerId;
pub use dfnode_http::{Incident, Incidents, Occurrences};
use dfnode_source::share::Key;
use dfnode_store::Store;
pub use dfnode_store::holds::{AllowedContentLocation, Hold, HoldError, HoldKind, UNCLAIMED};
use dfnode_store::notes::Note;
pub use dfnode_store::notes::store::JobNote;
use dfnode_store::notes::store::NoteStore;
use dfnode_tracker::{BackToSourceReason, Digest, TaskId, VersionId};
use tokio::sync::futures::Notified;
use url::Url;

pub use self::mesh::{Connected, Mesh};
pub use crate::callbacks::catalogue_observer::{Observer, ObserverHandle};
pub use crate::callbacks::file_counts::FileCountCorrector;
pub use crate::callbacks::pin_holders::{Holders, OfferedVersion, WantedVersion};
use crate::driver::Command;
pub use crate::ops::RemoveCopies;
pub use crate::ops::shares::Offered;
use crate::ops::{self, ClusterRemoval, OpError, Operation, Principal, Removed};
pub use crate::packs::{IfFull, PackBlockingRemoval, UnpackError, UrlPredicate};
pub use crate::replica_request::{ReplicaName, ReplicaRequest, unconfirmed_for_job};
pub use crate::sparse::AskedRange;
pub use crate::telemetry::journal::{
    BatchRecord, JobBatch, Journal, Record, Request as RecordedRequest, STALLED_AFTER, Snapshot,
    Totals,
};
pub use crate::web::pages::RefreshMetrics;
use crate::{Handle, Warning};

/// The internal side of a [`Handle`].
#[derive(Debug, Clone, Copy)]
pub struct Hooks<'a>(pub(crate) &'a Handle);

impl<'a> Hooks<'a> {
    /// The way to the other members.
    pub const fn mesh(self) -> Mesh<'a> {
        Mesh(self.0)
    }

    /// The operators' decisions.
    pub fn policy(self) -> &'a Policy {
        &self.0.ops.policy
    }

    /// The running and the last downloads.
    pub fn journal(self) -> &'a Journal {
        &self.0.ops.news.journal
    }

    /// Counts bytes that the proxy has read from a source in the node's place.
    pub fn count_from_source(self, bytes: u64) {
        self.0.ops.stats.from_source.add(bytes);
    }

    /// Whether a slow download may read the source, which spends one read of the host's budget. It takes at most a
    /// second. After a refusal, ask again in about a second.
    #[dfnode_base::compiled_once]
    pub async fn allow_back_to_source(
        &self,
        task: Option<TaskId>,
        back_to_source: BackToSourceReason,
    ) -> bool {
        let asking = self
            .0
            .ops
            .ask_driver(|reply| Command::Detour(task, back_to_source, reply));
        let answer = async { asking.await.ok() };
        self.0.ops.news.heartbeat.verdict(answer).await
    }

    /// The factor by which waits for peers grow. It is 1 on a calm host.
    pub fn multiplier(self) -> u32 {
        self.0.ops.news.heartbeat.multiplier()
    }

    /// Of the bytes that the node has read from sources, those that a parent cluster has supplied.
    pub fn parent_bytes(self) -> u64 {
        self.0.ops.news.from_parent.get()
    }

    /// The payload that has come from peers in other zones, as it was on the wire.
    pub fn cross_zone_bytes(self) -> u64 {
        self.0.ops.stats.cross_zone.get()
    }

    /// The shortest round trips to the peers that have had a lasting link within an hour.
    pub fn round_trips(self) -> Vec<(PeerId, std::time::Duration)> {
        self.0.ops.news.distances.all()
    }

    /// A number that grows whenever a command removes a file.
    pub fn removal_count(self) -> u64 {
        self.0.ops.removals.count.load(Ordering::Relaxed)
    }

    /// What has lately gone wrong with upstreams.
    pub fn incidents(self) -> &'a Incidents {
        &self.0.ops.news.incidents
    }

    /// The cache, until the node has stopped.
    pub fn store(self) -> Option<Store> {
        self.0.store.upgrade().map(|store| Store::clone(&store))
    }

    /// What this host has promised to keep.
    pub fn holds(self) -> Vec<Hold> {
        self.store().map_or_default(|store| store.holds())
    }

    /// Makes or replaces a hold, and returns when it is on the disk. It checks no quota.
    ///
    /// # Errors
    /// If it cannot be written.
    pub async fn put_hold(self, hold: Hold) -> Result<(), HoldError> {
        self.running_store()?.put_hold(hold).await
    }

    /// Ends a hold, if it exists. Its content stays as ordinary cached files.
    ///
    /// # Errors
    /// If the disk fails. A full disk is no obstacle.
    pub async fn end_hold(self, id: &str) -> Result<(), HoldError> {
        self.running_store()?.end_hold(id).await
    }

    /// Returns when held tasks are verified and synced, and lie where `how` allows. Only then may they be acknowledged.
    ///
    /// # Errors
    /// If one is incomplete, or the disk is full or fails.
    pub async fn secure(
        self,
        tasks: &[TaskId],
        how: AllowedContentLocation,
    ) -> Result<(), HoldError> {
        Box::pin(self.running_store()?.secure(tasks, how)).await
    }

    /// Tells the node whom to ask for held versions. Only the first call has an effect.
    pub fn set_holders(self, holders: Box<dyn Holders>) {
        let _ = self.0.ops.news.holders.set(holders);
    }

    /// Tells the node who knows the files of shared folders. Only the first call has an effect.
    pub fn set_file_counts(self, counts: Box<dyn FileCountCorrector>) {
        let _ = self.0.ops.news.file_counts.set(counts);
    }

    /// Offers peers a whole version under its own id. Returns `false` if it is missing, or callers are in its task.
    #[dfnode_base::compiled_once]
    pub async fn offer_version(&self, task: TaskId, version: VersionId) -> bool {
        let command = |reply| Command::OfferVersion(task, version, reply);
        self.0.ops.ask_driver(command).await.unwrap_or(false)
    }

    /// Ends when, after this call, the successor of a held version has become whole.
    pub fn next_successor(self) -> Notified<'a> {
        self.0.ops.news.successors.notified()
    }

    /// Removes the earlier versions of these tasks that have a whole successor and no hold.
    #[dfnode_base::compiled_once]
    pub async fn retire_earlier(&self, tasks: &[TaskId]) {
        for &task in tasks {
            if self
                .store()
                .is_some_and(|it| !it.versions_aside(task).is_empty())
            {
                self.send(Command::RetireEarlier(task)).await;
            }
        }
    }

    fn running_store(self) -> io::Result<Store> {
        self.store()
            .ok_or_else(|| io::Error::other("the node is stopping"))
    }

    /// The node's only observer, which the first call makes.
    pub fn observer(self, make: fn(ObserverHandle) -> Arc<dyn Observer>) -> Arc<dyn Observer> {
        Arc::clone(self.0.ops.observer.get_or_init(|| {
            make(ObserverHandle {
                data: self.0.ops.data.clone(),
                store: std::sync::Weak::clone(&self.0.store),
                host: Arc::clone(&self.0.ops.host_local),
            })
        }))
    }

    /// `url` in the spelling and with the endpoint that a download would give it.
    pub async fn normalized(self, url: &Url) -> Url {
        let settings = self.0.ops.settings.borrow().of_sources();
        self.0.ops.sources.name(settings, url).await
    }

    /// The task of a prepared request, which has this host's mark if its server is host-local.
    pub async fn task_of_request(self, mut request: Fetch) -> TaskId {
        self.0.ops.host_local.localise(&mut request).await;
        dfnode_api::access::task_of(&request, None)
    }

    /// Describes those of a few tasks that the node knows.
    pub async fn views_of(self, tasks: Vec<TaskId>) -> Vec<Confidential<TaskView>> {
        let command = |reply| Command::TheseTasks(tasks, reply);
        self.0.ops.ask_driver(command).await.unwrap_or_default()
    }

    /// Ends the wait of a node that [answers later](crate::StartOptions::answers_later).
    pub fn start_answering(self) {
        self.0.ops.started.cancel();
    }

    /// Like [`Handle::show_warnings`], for problems whose words depend on who asks.
    pub fn show_warnings(
        self,
        warnings: impl Fn(Principal) -> Vec<Warning> + Send + Sync + 'static,
    ) {
        let _ = self.0.ops.further_warnings.set(Box::new(warnings));
    }

    /// Copies a file from peers. Dropping the future stops that.
    ///
    /// # Errors
    /// If no peer has it, it does not fit, or it is blocked.
    #[dfnode_base::compiled_once]
    pub async fn replicate(&self, replica: ReplicaRequest) -> Result<(), GetError> {
        let command = |reply| Command::Replicate(Box::new(replica), reply);
        let outcome = self.0.ops.ask_driver(command).await;
        outcome.unwrap_or(Err(GetError::Cancelled))
    }

    /// Makes a user's open file the content of an address, which has this `key`. The cache gets a copy only if it
    /// `must_copy`, or has too many references.
    ///
    /// # Errors
    /// If it is no readable regular file, changes meanwhile, or does not fit.
    #[dfnode_base::compiled_once]
    pub async fn offer_share(
        &self,
        file: Arc<UntrustedFd>,
        key: Option<Key>,
    ) -> Result<Offered, OpError> {
        let store = self.store().ok_or_else(OpError::stopping)?;
        ops::shares::offer(&self.0.ops, &store, file, key, false).await
    }

    /// Notes that a client of the proxy asks for a range of `request`, and returns whether it should go past the cluster.
    #[dfnode_base::compiled_once]
    pub async fn is_sparse(&self, mut request: Fetch, asked: AskedRange) -> bool {
        self.0.ops.host_local.localise(&mut request).await;
        self.0.ops.is_sparse(&request, asked).await
    }

    /// The task of a URL, as a download would name it.
    #[dfnode_base::compiled_once]
    pub async fn task_of(&self, mut name: TaskName) -> Option<TaskId> {
        self.0.ops.normalize(&mut name).await;
        self.0.ops.host_local.localise_name(&mut name).await;
        let command = |reply| Command::Name(name, reply);
        self.0.ops.ask_driver(command).await.ok()
    }

    /// `url` with the full name of its model, if it lacks an owner and the notes or the hub know one. Otherwise `url`.
    pub async fn with_owner(self, url: &Url) -> Url {
        let settings = self.0.ops.settings.borrow().of_sources();
        let full = Box::pin(self.0.ops.sources.with_owner(settings, url)).await;
        full.unwrap_or_else(|| url.clone())
    }

    /// The settings that the node's sources need.
    pub fn source_settings(self) -> SourceSettings {
        self.0.ops.settings.borrow().of_sources()
    }

    /// The request of the user `uid` with the URL and the credential that its source would get.
    pub async fn as_sent(self, uid: u32, request: Fetch) -> Option<Fetch> {
        let settings = self.0.ops.settings.borrow().of_sources();
        self.0.ops.sources.directed(settings, uid, request).await
    }

    /// The notes on this host.
    pub fn notes(self) -> &'a Arc<NoteStore> {
        &self.0.ops.notes
    }

    /// Gives notes the form in which a job carries them.
    #[dfnode_base::compiled_once]
    pub async fn for_job(&self, topic: &Url, notes: Vec<(String, Note)>) -> Vec<JobNote> {
        let topic = ops::Topic::here(&self.0.ops, topic).await;
        let carried = |(name, note): (String, Note)| JobNote::new(&topic.name(&name), note);
        notes.into_iter().map(carried).collect()
    }

    /// Says of each file whether a cache has all of one of its tasks. That is `None` if the file was not found, but some
    /// members were not asked, have not answered, or are too old to tell.
    #[dfnode_base::compiled_once]
    pub async fn find_files(
        &self,
        topic: &Url,
        files: &[Vec<ops::SoughtTask>],
        asks_members: bool,
    ) -> Vec<Option<bool>> {
        let topic = if asks_members {
            ops::Topic::of(&self.0.ops, topic).await
        } else {
            ops::Topic::here(&self.0.ops, topic).await
        };
        topic.find_files(files).await
    }

    /// Sends the keepers of a topic the notes that this host has under these names.
    pub async fn send_notes(self, topic: &Url, names: &[String]) {
        ops::Topic::of(&self.0.ops, topic).await.send(names).await;
    }

    /// Finds out which keepers of a topic are silent, so that the next searches for notes do not wait for them.
    pub async fn find_silent(self, topic: &Url) {
        ops::Topic::of(&self.0.ops, topic).await.find_silent().await;
    }

    /// The notes of the authorities that hold the content of `task`, all of which the caller has just downloaded.
    #[dfnode_base::compiled_once]
    pub async fn proofs(&self, task: TaskId, with_supplier: bool) -> Vec<JobNote> {
        let stored = self.store().and_then(|store| store.summary(task));
        match stored.and_then(|stored| crate::possession_proofs::of(&stored, with_supplier)) {
            Some((topic, notes)) => self.for_job(&topic, notes).await,
            None => Vec::new(),
        }
    }

    /// Whether `who` may know that the bytes of each of these tasks are here. That says nothing about their URLs.
    #[dfnode_base::compiled_once]
    pub async fn may_see(&self, who: Principal, tasks: Vec<TaskId>) -> bool {
        let command = |reply| Command::MaySee(who, tasks, reply);
        self.0.ops.ask_driver(command).await.unwrap_or(false)
    }

    /// Fails the downloads that the policy blocks.
    #[dfnode_base::compiled_once]
    pub async fn end_blocked_downloads(&self) {
        self.send(Command::EndBlocked).await;
    }

    /// Like [`ops::RemoveEverywhere`], whatever the policy says. `sign` makes the request for each member.
    ///
    /// # Errors
    /// If `sign` fails, or the node is stopping.
    pub async fn remove_everywhere<O: Operation<Reply = Removed>, F>(
        self,
        what: TaskName,
        sign: impl FnOnce(RemoveCopies) -> F,
    ) -> Result<Result<ClusterRemoval, RemoveError>, OpError>
    where
        F: Future<Output = Result<O, OpError>>,
    {
        let ask = |copies| async move { ops::ask_all(&self.0.ops, sign(copies).await?).await };
        ops::remove_by(&self.0.ops, what, ask).await
    }

    /// Runs an operation on every live member, this node first.
    ///
    /// # Errors
    /// If the node is stopping.
    pub async fn ask_all<O: Operation>(
        self,
        request: O,
    ) -> Result<Vec<ops::HostReply<O::Reply>>, OpError> {
        ops::ask_all(&self.0.ops, request).await
    }

    /// Removes a task from this node, if `who` may see it. Returns the bytes freed.
    ///
    /// # Errors
    /// If the task is unknown or in use, or the node is stopping.
    #[dfnode_base::compiled_once]
    pub async fn remove(&self, who: Principal, task: TaskId) -> Result<u64, RemoveError> {
        let outcome = self.0.call(who, ops::RemoveTask(TaskName::Id(task))).await;
        let outcome = outcome.map_err(|error| RemoveError::Internal {
            what: error.message,
        })?;
        Ok(outcome?.freed_bytes)
    }

    /// Like [`Self::remove`] for the program, but leaves the packs that have the file, maybe in another version.
    ///
    /// # Errors
    /// If the task is unknown or in use, or the node is stopping.
    #[dfnode_base::compiled_once]
    pub async fn remove_alone(&self, task: TaskId) -> Result<u64, RemoveError> {
        let outcome = crate::packs::remove_alone(&self.0.ops, task).await;
        let outcome = outcome.map_err(|error| RemoveError::Internal {
            what: error.message,
        })?;
        Ok(outcome?.freed_bytes)
    }

    /// Prepares the removal of the files whose URL `is_meant`. Each pack that has some of them, and that `who` may see, is
    /// dissolved into tasks of single files, unless it was asked for after `until_ms`. Returns the packs that are left.
    ///
    /// # Errors
    /// If the node is stopping.
    pub async fn single_out(
        self,
        (who, until_ms): (Principal, u64),
        is_meant: UrlPredicate,
        if_full: IfFull,
    ) -> Result<Vec<PackBlockingRemoval>, OpError> {
        crate::packs::single_out(&self.0.ops, who, until_ms, is_meant, if_full).await
    }

    /// Dissolves the packs that have a file with one of these blocked `digests`. Returns the tasks that still have such
    /// bytes. It takes long if many packs have never been hashed.
    pub async fn blocked_in_packs(self, digests: &[Digest]) -> Vec<(Blocked, TaskId)> {
        crate::packs::find_blocked(&self.0.ops, digests).await
    }

    /// Whether a task has had a caller on this node since this time, so that an earlier removal spares it.
    pub fn was_asked_for(self, task: TaskId, since_ms: u64) -> bool {
        self.0.ops.removals.was_asked_for(task, since_ms)
    }

    /// Does this node's part of a removal, whatever the policy says about roles. What was asked for after `until_ms` stays.
    ///
    /// # Errors
    /// If the node is stopping.
    #[dfnode_base::compiled_once]
    pub async fn remove_copies(
        &self,
        copies: RemoveCopies,
        until_ms: u64,
    ) -> Result<Removed, OpError> {
        ops::remove_here(&self.0.ops, copies, until_ms).await
    }

    async fn send(self, command: Command) {
        // This fails only while the node stops.
        let _ = self.0.ops.commands.send(command).await;
    }
}
