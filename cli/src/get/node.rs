//! Selects the node for a download: the one running on this host, else an embedded one.
//!
//! An embedded node uses a temporary folder if another host is using the data folder, if its disk is full, or if its
//! file system has no locks or links. One that joins other hosts also avoids the default folder in a Slurm step
//! or on a network file system.

pub(crate) mod embedded;
pub(super) mod idle_connections;
pub(super) mod multi_host_rendezvous;
pub(super) mod output_offer;

use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_node::ambient::Clock;
use dfnode_node::control::{Client, ClientError, RemoteDownload, RemoteError};
use dfnode_node::get::{Caller, Download, Fetch, GetError, GetEvent, Role, WaitReasonCell};
use dfnode_node::ops::{
    InspectFile, ListFolder, OpError, Operation, Principal, RenewHubAccess, ReportBatch,
    ResolveStale, ShowReason, ShowUpstreamHub, TakesPacks,
};
use dfnode_node::{Handle, service_user, trusted_path};
use dfnode_source::is_web;
use dfnode_store::outside::UntrustedFd;
use rustix::fs::{Access, access};
use tokio::time::{sleep, timeout};

use self::embedded::{EmbeddedError, EmbeddedNode, cluster_flags};
use self::idle_connections::IdleConnections;
use crate::args::EmbeddedArgs;
use crate::config::temporary_folders;
use crate::exit::{Exit, ExitError};
use crate::find_node::{DataDir, SearchScope, connect_if_trusted};

/// The retry interval while a node is starting or stopping.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The number of attempts, ten seconds in total.
const MAX_ATTEMPTS: u32 = 200;

/// How long to wait for a lost daemon to restart before starting an embedded node.
const DAEMON_RESTART_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout for a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Finds a running node or starts an embedded one.
#[derive(Debug)]
pub(super) struct NodeFinder {
    args: EmbeddedArgs,
    embedded: Option<EmbeddedNode>,
    /// Another user's daemon began the last download.
    had_daemon: bool,
    /// The folder of the running node that began the last download.
    running: Option<DataDir>,
    /// Whether [`Self::take_notes`] has returned any.
    has_noted: bool,
    idle: IdleConnections,
}

/// Something to ask of whichever node there is.
pub(super) trait NodeCall: Sync {
    type Reply: Send;

    /// The request whose credentials the node gets.
    fn request(&self) -> &Fetch;

    fn in_process(
        &self,
        node: &Handle,
        caller: Caller,
    ) -> impl Future<Output = Result<Self::Reply, GetError>> + Send;

    fn over_socket(
        &self,
        client: Client,
    ) -> impl Future<Output = Result<Self::Reply, ClientError>> + Send;
}

impl NodeCall for Fetch {
    type Reply = ActiveDownload;

    fn request(&self) -> &Fetch {
        self
    }

    async fn in_process(&self, node: &Handle, caller: Caller) -> Result<Self::Reply, GetError> {
        let mut request = self.clone();
        request.set_may_offer_draft(true);
        node.fetch(caller, request)
            .await
            .map(ActiveDownload::Embedded)
    }

    async fn over_socket(&self, client: Client) -> Result<Self::Reply, ClientError> {
        // A daemon of an older release refuses a typed request.
        let download = match self.to_get_request().filter(|_| is_web(&self.url)) {
            Some(request) => client.get(request).await,
            None => client.fetch(self.clone()).await,
        };
        download.map(ActiveDownload::Daemon)
    }
}

/// Implements [`NodeCall`] for operations that have a `request`.
macro_rules! node_requests {
    ($($operation:ty),*) => {$(
        impl NodeCall for $operation {
            type Reply = Result<<Self as Operation>::Reply, OpError>;

            fn request(&self) -> &Fetch {
                &self.request
            }

            async fn in_process(&self, node: &Handle, caller: Caller) -> Result<Self::Reply, GetError> {
                Ok(node.call(Principal::Owner(caller), self.clone()).await)
            }

            async fn over_socket(&self, mut client: Client) -> Result<Self::Reply, ClientError> {
                client.call(self).await
            }
        }
    )*};
}

node_requests!(
    InspectFile,
    ListFolder,
    ResolveStale,
    RenewHubAccess,
    ReportBatch,
    ShowReason,
    ShowUpstreamHub,
    TakesPacks
);

/// A running download.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "the larger variant is the usual one"
)]
pub(super) enum ActiveDownload {
    /// Runs in another process on this host.
    Daemon(RemoteDownload),
    /// Runs in the embedded node.
    Embedded(Download),
}

/// Why a download ended without success.
#[derive(Debug)]
pub(super) enum DownloadError {
    /// The download failed.
    Failed(GetError),
    /// The node went away. Another node can resume the download.
    Lost(ClientError),
}

impl NodeFinder {
    /// Creates a finder for the node that `args` select.
    pub(super) fn new(args: EmbeddedArgs, idle: IdleConnections) -> Self {
        Self {
            args,
            embedded: None,
            had_daemon: false,
            running: None,
            has_noted: false,
            idle,
        }
    }

    /// Runs `node_request` on a node. Call it again when that node is lost.
    ///
    /// An embedded node resumes from a lost daemon's cache. If the daemon belongs to another user, this waits for it to
    /// restart first, because an embedded node would have to download everything again.
    ///
    /// # Errors
    ///
    /// If no node is running and none can be started.
    pub(super) async fn run<E: NodeCall>(
        &mut self,
        node_request: &E,
    ) -> Result<E::Reply, ExitError> {
        if let Some(client) = self.idle.take()
            && let Ok(reply) = node_request.over_socket(client).await
        {
            return Ok(reply);
        }
        let mut last = None;
        let began = Clock::now();
        let had_daemon = std::mem::take(&mut self.had_daemon);
        let mut attempts = 0;
        while attempts < MAX_ATTEMPTS {
            let is_at_once = attempts == 0 && last.is_none();
            if let Some(reply) = self.run_embedded(node_request).await? {
                return Ok(reply);
            }
            match self.connect().await? {
                Ok((data_dir, client)) => match self.ask(&data_dir, client, node_request).await {
                    Ok(reply) if self.running.as_ref() == Some(&data_dir) && is_at_once => {
                        self.had_daemon = had_daemon;
                        return Ok(reply);
                    }
                    Ok(reply) => {
                        let is_others = access(data_dir.folder(), Access::WRITE_OK).is_err()
                            || service_user::owner_of(data_dir.folder()).is_some();
                        self.had_daemon = is_others
                            && (had_daemon || role_of(&data_dir).await == Some(Role::Daemon));
                        self.running = Some(data_dir);
                        return Ok(reply);
                    }
                    Err(ClientError::TooLong) => {
                        return Err(ExitError::usage("the request is too long"));
                    }
                    Err(ClientError::Connect(error))
                        if error.kind() == ErrorKind::PermissionDenied =>
                    {
                        let what = format!(
                            "the node in {} is not trusted with this request's credentials",
                            data_dir.folder().display()
                        );
                        return Err(ExitError::new(Exit::Other, anyhow!(error).context(what)));
                    }
                    Err(error) => last = Some((data_dir, error)),
                },
                Err(missed) => {
                    last = missed.into_iter().next();
                    if had_daemon && Clock::now().saturating_since(began) < DAEMON_RESTART_TIMEOUT {
                        sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                    match EmbeddedNode::start(&self.args).await {
                        Ok(embedded) => {
                            self.embedded = Some(embedded);
                            attempts += 1;
                            continue;
                        }
                        // Another process has locked the folder. Its control socket should appear shortly.
                        Err(EmbeddedError::Busy) => {}
                        Err(EmbeddedError::Unusable(failure) | EmbeddedError::Failed(failure)) => {
                            return Err(failure);
                        }
                    }
                }
            }
            sleep(RETRY_INTERVAL).await;
            attempts += 1;
        }
        let (data_dir, error) =
            last.ok_or_else(|| ExitError::usage("there is nowhere to look for a node"))?;
        let what = format!(
            "another process uses {} and does not answer",
            data_dir.folder().display()
        );
        let failure = ExitError::new(Exit::Other, anyhow!(error).context(what));
        if self.args.data.is_some() {
            return Err(failure);
        }
        // The process may be on another host that shares the folder over a network file system.
        self.embedded = Some(EmbeddedNode::start_elsewhere(&self.args, failure).await?);
        let reply = self.run_embedded(node_request).await?;
        reply.ok_or_else(|| GetError::Cancelled.into())
    }

    /// Runs `node_request` on the node that has served the last one. It neither waits for a node nor starts one, and may be
    /// cancelled.
    pub(super) async fn tell<E: NodeCall>(&self, node_request: &E) -> Option<E::Reply> {
        if let Some(embedded) = &self.embedded {
            let uid = rustix::process::getuid().as_raw();
            let reply = node_request.in_process(embedded.handle(), Caller { uid });
            return reply.await.ok();
        }
        let client = connect_if_trusted(self.running.as_ref()?).await.ok()?;
        node_request.over_socket(client).await.ok()
    }

    /// Whether a node runs, or the command line asks for one that joins other hosts.
    pub(super) async fn has_node(&self) -> bool {
        self.embedded.is_some()
            || self.running.is_some()
            || cluster_flags(&self.args).is_some()
            || matches!(self.connect().await, Ok(Ok(_)))
    }

    /// Sends `node_request` to the node at `data_dir`.
    ///
    /// If another user may have planted the socket, a request with credentials is refused: naming a folder implies
    /// trust for a download, but not for credentials. No connection is kept from then on, as it would skip this check.
    async fn ask<E: NodeCall>(
        &mut self,
        data_dir: &DataDir,
        client: Client,
        node_request: &E,
    ) -> Result<E::Reply, ClientError> {
        if let Err(why) = trusted_path::check(&data_dir.socket()) {
            self.idle.close();
            if node_request.request().has_credentials()
                || node_request.request().descriptor().is_some()
            {
                return Err(ClientError::Connect(why));
            }
            let (folder, why) = (data_dir.folder().display(), why.to_string());
            tracing::warn!(%folder, why, "downloading through another user's node, which could return a forged file");
        }
        node_request.over_socket(client).await
    }

    /// Connects to the node that served the last request, or else to any.
    async fn connect(
        &self,
    ) -> Result<Result<(DataDir, Client), Vec<(DataDir, ClientError)>>, ExitError> {
        if let Some(data_dir) = &self.running
            && let Ok(client) = connect_if_trusted(data_dir).await
        {
            return Ok(Ok((data_dir.clone(), client)));
        }
        let search = SearchScope::of(self.args.data.as_deref(), self.args.config.as_deref())?;
        let found = search.find().await;
        if found.is_err() && self.args.data.is_none() && matches!(search, SearchScope::Named(_)) {
            // If the folder cannot be used, another download has started its node in a temporary one.
            for data_dir in temporary_folders().map(DataDir::new) {
                if let Ok(client) = connect_if_trusted(&data_dir).await
                    && role_of(&data_dir).await == Some(Role::Embedded)
                {
                    return Ok(Ok((data_dir, client)));
                }
            }
        }
        Ok(found)
    }

    /// Explains, once, why the download does not use the cluster that the user asked for.
    pub(super) async fn take_notes(&mut self) -> Vec<String> {
        if self.has_noted {
            return Vec::new();
        }
        let notes = match (&self.embedded, &self.running, cluster_flags(&self.args)) {
            (Some(embedded), ..) => embedded.join_problems().await,
            // The tasks of one job all have the same flags, and one of them runs the node.
            (None, Some(running), Some(flags)) if role_of(running).await == Some(Role::Daemon) => {
                vec![format!(
                    "ignoring {flags}: the running node in {} decides which cluster is used; \
                 to use another cluster, name another folder with --data",
                    running.folder().display()
                )]
            }
            (None, ..) => Vec::new(),
        };
        self.has_noted = !notes.is_empty();
        notes
    }

    /// The node in this process, if there is one.
    pub(super) fn into_embedded(self) -> Option<EmbeddedNode> {
        self.embedded
    }

    async fn run_embedded<E: NodeCall>(
        &mut self,
        node_request: &E,
    ) -> Result<Option<E::Reply>, ExitError> {
        let caller = Caller {
            uid: rustix::process::getuid().as_raw(),
        };
        while let Some(embedded) = &self.embedded {
            match node_request.in_process(embedded.handle(), caller).await {
                Ok(reply) => return Ok(Some(reply)),
                // The node takes a new identity, or a daemon is taking over the folder and will resume from its cache.
                Err(GetError::Cancelled) => {
                    if let Some(embedded) = self.embedded.take() {
                        self.embedded = Box::pin(embedded.successor()).await;
                    }
                }
                Err(error) => return Err(ExitError::from(error)),
            }
        }
        Ok(None)
    }
}

/// Whether the node at `data_dir` is a daemon or another download's embedded node.
async fn role_of(data_dir: &DataDir) -> Option<Role> {
    let ask = async {
        let mut client = Client::connect(&data_dir.socket()).await?;
        client.status().await
    };
    let status = timeout(STATUS_TIMEOUT, ask).await;
    Some(status.ok()?.ok()?.role)
}

impl ActiveDownload {
    /// After `Done`, how many of the bytes from peers did not cross the link, if the node says.
    pub(super) fn saved(&self) -> Option<u64> {
        match self {
            Self::Daemon(download) => download.saved(),
            Self::Embedded(download) => Some(download.saved()),
        }
    }

    /// After `Done`, how long ago the source confirmed the version, if it was not asked for this download.
    pub(super) fn confirmed_seconds_ago(&self) -> Option<u64> {
        match self {
            Self::Daemon(download) => download.confirmed_seconds_ago(),
            Self::Embedded(download) => download.confirmation_age().map(|age| age.as_secs()),
        }
    }

    /// What the download waits for.
    pub(super) fn wait_reason(&self) -> WaitReasonCell {
        match self {
            Self::Daemon(download) => download.wait_reason(),
            Self::Embedded(download) => download.wait_reason(),
        }
    }

    /// Whether the last `Started` has asked for the caller's draft.
    pub(super) fn wants_draft(&self) -> bool {
        match self {
            Self::Daemon(download) => download.wants_output(),
            Self::Embedded(download) => download.output().ask(),
        }
    }

    /// Answers `Started` with the draft that the node may write, if there is one.
    pub(super) async fn offer(&mut self, draft: Option<&File>) {
        match (self, draft) {
            (Self::Daemon(download), Some(draft)) => download.send_output(draft).await,
            (Self::Daemon(_), None) => {}
            (Self::Embedded(download), Some(draft)) => download.output().offer(duplicate(draft)),
            (Self::Embedded(download), None) => download.output().withdraw_invitation(),
        }
    }

    /// The ranges that the node has written into the draft. Ask after every event.
    pub(super) fn take_placed(&mut self) -> Option<Vec<Range<u64>>> {
        match self {
            Self::Daemon(download) => download.take_placed(),
            Self::Embedded(download) => download.output().take_answer(),
        }
    }

    /// After `Done`, hands over the finished output, from which the node serves its peers.
    pub(super) async fn hand_over(&mut self, output: &File) {
        match self {
            Self::Daemon(download) => download.send_output(output).await,
            Self::Embedded(download) => download.output().keep(duplicate(output)).await,
        }
    }

    /// Whether the node has a parent cluster, and the bytes from there if it says.
    pub(super) fn parent(&self) -> (bool, Option<u64>) {
        match self {
            Self::Daemon(download) => (download.has_parent(), download.parent_bytes()),
            Self::Embedded(download) => {
                let has_parent = download.has_parent();
                (has_parent, has_parent.then(|| download.parent_bytes()))
            }
        }
    }

    /// The connection, if the download is done and another may follow on it.
    pub(super) fn into_client(self) -> Option<Client> {
        match self {
            Self::Daemon(download) => download.into_client(),
            Self::Embedded(_) => None,
        }
    }

    /// Waits for the next event. Must not be called after an error.
    pub(super) async fn next(&mut self) -> Result<GetEvent, DownloadError> {
        match self {
            Self::Daemon(download) => match download.next().await {
                Some(Ok(event)) => Ok(event),
                Some(Err(RemoteError::Get(error))) => Err(DownloadError::of(error)),
                Some(Err(RemoteError::Lost(error))) => Err(DownloadError::Lost(error)),
                None => Err(DownloadError::Lost(ClientError::Gone)),
            },
            Self::Embedded(download) => match download.next().await {
                Some(Ok(event)) => Ok(event),
                Some(Err(error)) => Err(DownloadError::of(error)),
                None => Err(DownloadError::Lost(ClientError::Gone)),
            },
        }
    }
}

fn duplicate(file: &File) -> Option<UntrustedFd> {
    Some(OwnedFd::from(file.try_clone().ok()?).into())
}

impl DownloadError {
    fn of(error: GetError) -> Self {
        if error == GetError::Cancelled {
            Self::Lost(ClientError::Gone)
        } else {
            Self::Failed(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::{options, request, tests};
    use super::*;
    use crate::args::{Cli, Command};

    /// Sets `had_daemon` directly, so that the test needs no second user.
    #[tokio::test]
    async fn another_users_daemon_that_restarts_is_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().display().to_string();
        let words = ["dfnode", "get", "http://source/file", "--data", &data];
        let Command::Get(args) = Cli::try_parse_from(words).unwrap().command else {
            panic!("a get")
        };
        let request = request::build(&args, &options(&args).unwrap(), &args.urls[0]).unwrap();
        let mut finder = NodeFinder::new(args.node, IdleConnections::default());
        finder.had_daemon = true;
        let begins = tokio::spawn(async move { finder.run(&request).await });
        sleep(RETRY_INTERVAL * 6).await;
        let (_node, _asked) = tests::start(&folder);
        let download = begins.await.unwrap();
        assert!(
            matches!(download, Ok(ActiveDownload::Daemon(_))),
            "{download:?}"
        );
    }
}
