//! The node's API for programs in the same process and for the control socket.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dfnode_api::first_read_claims::ClaimRequest;
use dfnode_api::get::{
    Caller, Claim, Download, DownloadSender, Fetch, GetError, GetRequest, PeerView, RemoveError,
    RemoveOutcome, RemoveRequest, SourcePolicy, Status, TaskView, check_header_count,
};
use dfnode_api::policy::Blocked;
use dfnode_base::ambient::Clock;
use dfnode_base::metrics::{MetricRow, Metrics};
use dfnode_gossip::PeerId;
use dfnode_http::Routes;
use dfnode_source::hubs::{File, FileLookupOptions, HubPath};
use dfnode_source::is_web;
use dfnode_source::pack::is_in_store;
use dfnode_store::notes::{Found, Note, Reach};
use dfnode_store::{CacheRetries, SpaceWatch, SpaceWatchFactory, Store};
use dfnode_tracker::{SourceFailure, TaskId};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;
use url::Url;

use crate::checkup::{Checkup, ProxyState};
use crate::control::Service;
use crate::driver::{Activity, Command, DownloadJob};
use crate::internal_api::Hooks;
use crate::ops::row::Row;
use crate::ops::shares::make_if_empty;
use crate::ops::{
    AnnounceRemoval, Call, HandlerContext, ListPeers, ListTasks, ListWarnings, OpError, Operation,
    Principal, RemoveTask, RunCheckup, ShowStatus, Survey, Topic, survey,
};
use crate::settings::Settings;
use crate::telemetry::completion::DownloadStart;
use crate::telemetry::journal::DownloadTicket;
use crate::{Warning, packs, possession_proofs};

/// A handle to a running node. It is cheap to clone, and dropping it does not stop the node.
#[derive(Debug, Clone)]
pub struct Handle {
    pub(crate) ops: Arc<HandlerContext>,
    pub(crate) me: PeerId,
    pub(crate) activity: Arc<Activity>,
    pub(crate) space_watches: SpaceWatchFactory,
    pub(crate) metrics: Metrics,
    pub(crate) settings: watch::Sender<Settings>,
    pub(crate) routes: Arc<Routes>,
    /// A handle may outlive its node, but must not keep the cache locked.
    pub(crate) store: Weak<Store>,
}

impl Handle {
    /// Like [`fetch`](Self::fetch), for a request whose credentials are in its URL and headers.
    ///
    /// # Errors
    ///
    /// Only if the node is stopping.
    pub async fn get(&self, caller: Caller, request: GetRequest) -> Result<Download, GetError> {
        self.fetch(caller, request.into()).await
    }

    /// Starts a download, or joins a running one. Dropping the [`Download`] leaves it.
    ///
    /// # Errors
    ///
    /// Only if the node is stopping. The [`Download`] reports all other failures.
    pub async fn fetch(&self, caller: Caller, request: Fetch) -> Result<Download, GetError> {
        let (sender, download) = Download::channel();
        let ticket = self.ops.news.journal.begin(caller, &request, &download);
        let begun = DownloadStart::new(&self.ops, caller, &request, ticket);
        let proofs = possession_proofs::ProofRecorder::new(&self.ops, &self.store, &request);
        download.on_end(move |ending| {
            proofs.finish(&ending);
            begun.finish(&ending);
        });
        let (node, sender, wait) = (self.clone(), Arc::new(sender), download.wait_reason());
        let mut starting = node.start(caller, request, ticket, Arc::clone(&sender));
        // If the caller gives up, this must be dropped before the sender. Otherwise it ends as if the node were stopping.
        let awaited = download;
        tokio::select! {
            biased;
            started = &mut starting => return started.map(|()| awaited),
            () = wait.retried() => {}
        }
        // A busy hub may make the caller wait for minutes, which only the download can tell it.
        wait.set_source(wait.source());
        tokio::spawn(async move {
            tokio::select! {
                _ = starting => {}
                () = sender.gone() => {}
            }
        });
        Ok(awaited)
    }

    /// Prepares a request and hands it to the driver.
    #[dfnode_base::compiled_once]
    async fn start(
        self,
        caller: Caller,
        mut request: Fetch,
        ticket: DownloadTicket,
        sender: Arc<DownloadSender>,
    ) -> Result<(), GetError> {
        if let Err(error) = check_header_count(&request.headers) {
            sender.fail(error);
            return Ok(());
        }
        let usual = self.ops.settings.borrow().max_age();
        if usual.is_zero() && request.max_age == Some(Fetch::ANY_AGE) {
            request.max_age = Some(usual);
        }
        if let Some(asked) = request.max_age_of_headers() {
            request.max_age = Some(asked.min(request.max_age.unwrap_or(usual)));
        }
        let files = request.take_files();
        if !is_web(&request.url) {
            // A hub's file is checked again under its digest.
            if let Err(blocked) = Box::pin(self.check_blocks(&request.url)).await {
                sender.fail(blocked.into());
                return Ok(());
            }
            if let Some(store) = self.hooks().store() {
                Box::pin(make_if_empty(&self.ops, &store, &request.url)).await;
            }
            let (settings, limit) = (self.ops.settings.borrow().of_sources(), request.timeout);
            let revision = HubPath::of(&request.url).and_then(|place| Some(place.ok()?.revision));
            let prepared = self
                .ops
                .sources
                .prepare(settings, caller.uid, request, &sender);
            match timeout(limit.unwrap_or(Duration::MAX), prepared).await {
                Ok(Ok(prepared)) => {
                    self.ops.news.journal.prepared(ticket, &prepared);
                    request = prepared;
                    if let Some((observer, revision)) = self.ops.observer.get().zip(revision) {
                        observer
                            .pinned(Some(caller.uid), revision, request.clone())
                            .await;
                    }
                }
                failed => {
                    sender.fail(
                        failed
                            .ok()
                            .and_then(Result::err)
                            .unwrap_or(GetError::Timeout),
                    );
                    return Ok(());
                }
            }
        }
        if request.allowlist().is_some()
            && let Err(error) = Box::pin(self.confine(&mut request)).await
        {
            sender.fail(error);
            return Ok(());
        }
        if let Some(files) = files {
            match packs::prepare(&self.ops, caller.uid, request, files).await {
                Ok(prepared) => request = prepared,
                Err(error) => {
                    sender.fail(error);
                    return Ok(());
                }
            }
            self.ops.news.journal.prepared(ticket, &request);
        } else {
            self.ops.host_local.localise(&mut request).await;
            if is_in_store(&request.url) {
                packs::bring_out(&self.ops, &request).await;
            }
        }
        if request.source == SourcePolicy::Never {
            Box::pin(possession_proofs::recall(
                &self.ops,
                &self.store,
                &mut request,
            ))
            .await;
        }
        let job = DownloadJob {
            caller,
            is_sparse: self.ops.is_sparse_download(&request).await,
            request: Arc::new(request),
            sender,
        };
        self.ops
            .commands
            .send(Command::Get(job))
            .await
            .map_err(|_| GetError::Cancelled)
    }

    /// Checks a URL with the endpoint and revision that its download will have.
    async fn check_blocks(&self, url: &Url) -> Result<(), Blocked> {
        if !self.ops.policy.has_blocks() {
            return Ok(());
        }
        let settings = self.ops.settings.borrow().of_sources();
        self.ops
            .policy
            .check_url(&self.ops.sources.name(settings, url).await)
    }

    async fn confine(&self, request: &mut Fetch) -> Result<(), GetError> {
        // The source of blocked content is not asked.
        self.ops.policy.check_request(request)?;
        self.ops.sources.confine(request).await
    }

    /// Asks for the first read of a file that no node has. Make the request only after this has returned.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn claim(&self, mut request: Fetch) -> Option<Claim> {
        // The first bytes of such content should come from the parent cluster, or wait for their turn.
        let source = self.ops.sources.source();
        let is_capped = || {
            source
                .gate(&request.url, &[], dfnode_source::Urgency::Content)
                .is_capped()
        };
        if request.content.is_some() && (self.ops.parents.is_some() || is_capped()) {
            return None;
        }
        self.ops.host_local.localise(&mut request).await;
        let (claim, answer) = ClaimRequest::new(request);
        let command = Command::Claim(Box::new(claim));
        self.ops.commands.send(command).await.ok()?;
        answer.await
    }

    /// Asks a hub once about the file at `place`, with only the credentials of `request`, whose URL names that place.
    #[doc(hidden)]
    pub async fn describe(
        &self,
        request: &Fetch,
        place: &HubPath,
        question: FileLookupOptions,
    ) -> Result<File, SourceFailure> {
        self.ops.sources.describe(request, place, question).await
    }

    /// The node's ways to its sources.
    #[doc(hidden)]
    pub fn sources(&self) -> &dfnode_api::sources::Sources {
        &self.ops.sources
    }

    /// The request that reads `url` with the node's own key, if one covers it. Use it only for a client to whom the
    /// store has just given that object.
    #[doc(hidden)]
    pub async fn with_own_key(&self, url: &Url) -> Result<Option<Fetch>, String> {
        let settings = self.ops.settings.borrow().of_sources();
        self.ops.sources.with_own_key(settings, url).await
    }

    /// The side of this handle that is internal to dfnode.
    #[doc(hidden)]
    pub const fn hooks(&self) -> Hooks<'_> {
        Hooks(self)
    }

    /// Runs an [operation](crate::ops) for `who`. The program vouches for that principal.
    ///
    /// # Errors
    ///
    /// If `who` lacks the right, the node has no handler for it, or the handler fails.
    pub async fn call<O: Operation>(
        &self,
        who: Principal,
        request: O,
    ) -> Result<O::Reply, OpError> {
        self.ops.table.call(who, request).await
    }

    /// Sets the handler of an operation that the program performs. It runs only for principals with the right.
    ///
    /// The handler lives as long as any handle of this node, including one that it holds itself.
    pub fn offer<O: Operation, F>(
        &self,
        handler: impl Fn(Principal, O) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Result<O::Reply, OpError>> + Send + 'static,
    {
        let row = Row::new(O::NAME, O::RIGHT, "");
        self.offer_rows(vec![
            row.handled_by(move |who, request| Ok(handler(who, request))),
        ]);
    }

    /// Adds a crate's rows to the table of operations.
    #[doc(hidden)]
    pub fn offer_rows(&self, rows: Vec<Row>) {
        self.ops.table.add(rows);
    }

    /// Offers an operation `A` that runs the operation `O` on every member. `request` makes the `O` from the `A`, and
    /// `O` must require the right `Member`.
    pub fn offer_survey<A, O>(&self, request: fn(A) -> O)
    where
        A: Operation<Reply = Survey<O::Reply>>,
        O: Operation,
    {
        let node = Arc::downgrade(&self.ops);
        self.offer(move |_, all: A| {
            let node = node.upgrade().ok_or_else(OpError::stopping);
            async move { survey(node?, request(all)).await }
        });
    }

    /// Looks up the [notes](crate::notes) of each name. This takes a few seconds if members are silent.
    pub async fn find_notes(&self, topic: &Url, names: &[String], reach: Reach) -> Vec<Found> {
        let topic = if reach == Reach::Here {
            Topic::here(&self.ops, topic).await
        } else {
            Topic::of(&self.ops, topic).await
        };
        topic.find(names, reach).await
    }

    /// Replaces this host's notes of these names. The topic's keepers get those that travel and have no age.
    pub async fn write_notes(&self, topic: &Url, notes: Vec<(String, Note)>) {
        Topic::of(&self.ops, topic).await.write(notes).await;
    }

    /// Lists the notes that this host wrote.
    pub fn own_notes(&self) -> Vec<Note> {
        self.ops.notes.own()
    }

    /// Returns the settings in effect.
    pub fn settings(&self) -> Settings {
        self.settings.borrow().clone()
    }

    /// Changes settings, for running downloads too. Later calls of this handle find them in effect.
    ///
    /// `change` runs under a lock, so it must not call the node. It does not run if the node has stopped.
    pub async fn update(&self, change: impl FnOnce(&mut Settings)) {
        if let Ok(permit) = self.ops.commands.reserve().await {
            self.settings.send_modify(change);
            permit.send(Command::SettingsChanged);
        }
    }

    /// Returns the node's upstream proxies, which its own proxy uses too.
    pub const fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Watches for free space on behalf of a download that bypasses the full cache. Pass its `task` if known.
    pub fn watch_space(&self, task: Option<TaskId>) -> SpaceWatch {
        self.space_watches.watch(task, CacheRetries::default())
    }

    /// Another name of [`Self::watch_space`].
    pub fn watch_place(&self, task: Option<TaskId>) -> SpaceWatch {
        self.watch_space(task)
    }

    /// Returns the node's status, or the default value if the node is stopping.
    pub async fn status(&self) -> Status {
        self.ops.view(Principal::Program, ShowStatus).await
    }

    /// Lists the node's current problems, such as a failing join.
    pub async fn warnings(&self) -> Vec<Warning> {
        self.ops.view(Principal::Program, ListWarnings).await
    }

    /// Adds the program's own problems to [`warnings`](Self::warnings). Only the first call has an effect.
    pub fn show_warnings(&self, warnings: impl Fn() -> Vec<Warning> + Send + Sync + 'static) {
        self.hooks().show_warnings(move |_| warnings());
    }

    /// Waits until another running node turns out to have this node's identity, as hosts from one image do.
    ///
    /// Such nodes share no files. Call [`Identity::replace`](crate::identity::Identity::replace) and restart the node.
    pub async fn identity_is_shared(&self) {
        self.ops.has_twin.cancelled().await;
    }

    /// Waits until the node has had its first peer, which may be never.
    pub async fn joined(&self) {
        self.ops.joined.cancelled().await;
    }

    /// Lists all known peers.
    pub async fn peers(&self) -> Vec<PeerView> {
        self.ops.view(Principal::Program, ListPeers).await
    }

    /// Lists all stored or requested tasks, of all users.
    pub async fn tasks(&self) -> Vec<TaskView> {
        self.ops
            .view(Principal::Program, ListTasks { newest: None })
            .await
    }

    /// Removes a task from this node or from the whole cluster.
    ///
    /// # Errors
    ///
    /// If the task is unknown or in use, or the node is stopping. Nothing is removed.
    pub async fn remove(
        &self,
        caller: Caller,
        request: RemoveRequest,
    ) -> Result<RemoveOutcome, RemoveError> {
        let outcome = if request.cluster {
            self.call(Principal::Program, AnnounceRemoval(request.what))
                .await
        } else {
            self.call(Principal::User(caller), RemoveTask(request.what))
                .await
        };
        outcome.map_err(|error| RemoveError::Internal {
            what: error.message,
        })?
    }

    /// Makes `/readyz` report that the node is about to stop. It keeps serving until [`shutdown`](Self::shutdown).
    pub fn announce_stop(&self) {
        self.ops.stopping.cancel();
    }

    /// Starts a graceful shutdown, which notifies peers and flushes the store. Returns immediately.
    pub fn shutdown(&self) {
        self.ops.leave.cancel();
    }

    /// Adds counters to `/metrics`, which prefixes their names with `dfnode_`. Rows of the same name are summed.
    pub fn show_metrics(&self, rows: impl Fn() -> Vec<MetricRow> + Send + Sync + 'static) {
        self.metrics.add_rows(rows);
    }

    /// Returns the registry behind `/metrics`.
    pub const fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Adds the proxy's state to checkups. Only the first call has an effect.
    pub fn show_proxy(&self, state: impl Fn() -> Option<ProxyState> + Send + Sync + 'static) {
        let _ = self.ops.checker.proxy.set(Box::new(state));
    }

    /// How long there has been neither a download nor an upload; `None` while there is one.
    pub fn idle_for(&self) -> Option<Duration> {
        self.activity.idle_for(Clock::now())
    }

    /// The node's peer id.
    pub const fn peer(&self) -> PeerId {
        self.me
    }
}

impl Service for Handle {
    async fn get(&self, caller: Caller, request: GetRequest) -> Result<Download, GetError> {
        Self::get(self, caller, request).await
    }

    async fn fetch(&self, caller: Caller, request: Fetch) -> Result<Download, GetError> {
        Self::fetch(self, caller, request).await
    }

    async fn status(&self) -> Status {
        Self::status(self).await
    }

    async fn warnings(&self) -> Vec<Warning> {
        Self::warnings(self).await
    }

    async fn warnings_for(&self, who: Principal) -> Vec<Warning> {
        self.ops.view(who, ListWarnings).await
    }

    async fn peers(&self) -> Vec<PeerView> {
        Self::peers(self).await
    }

    async fn tasks(&self) -> Vec<TaskView> {
        Self::tasks(self).await
    }

    async fn remove(
        &self,
        caller: Caller,
        request: RemoveRequest,
    ) -> Result<RemoveOutcome, RemoveError> {
        Self::remove(self, caller, request).await
    }

    async fn checkup(&self) -> Option<Checkup> {
        self.ops.view(Principal::Program, RunCheckup).await
    }

    async fn perform(&self, who: Principal, call: Call) -> Result<Value, OpError> {
        self.ops.table.perform(who, call).await
    }

    async fn shutdown(&self) {
        Self::shutdown(self);
    }
}
