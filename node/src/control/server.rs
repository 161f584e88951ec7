//! The server side of the control socket: accepts callers, and names the principal of their requests.

mod relay;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::get::{Caller, Fetch, RemoveError, RemoveRequest, SourceWait, WaitReason};
use dfnode_api::names::Confidential;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::Service;
use super::channel::{Channel, FrameError};
use super::limiter::{ConnectionPermit, Limiter};
use super::listener::ControlListener;
use super::unmapped_users::SyntheticUids;
use super::wire::{
    DownloadEvent, MAX_REPLY_BYTES, MAX_REQUEST_BYTES, NO_SUCH_REQUEST, Reply, Request, decode,
    encode,
};
use crate::ops::{AnnounceRemoval, Call, Principal, Right, StopNode, may};

/// The limit on connections of all users together.
const MAX_CONNECTIONS: usize = 4096;

/// The limit on connections of one user, except root and the node's user.
const MAX_CONNECTIONS_PER_USER: usize = 2048;

/// The limit on concurrent downloads. Further ones wait.
const MAX_DOWNLOADS: usize = 1024;

/// The limit on concurrent downloads of one user, except root and the node's user.
pub(super) const MAX_DOWNLOADS_PER_USER: usize = 256;

/// A caller that sends no request for this long is disconnected.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A caller that reads nothing for this long, such as a suspended process, is disconnected. It can resume with a new
/// request.
const WRITE_TIMEOUT: Duration = Duration::from_mins(1);

/// How often a waiting caller gets a keep-alive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);

/// How long shutdown waits for open connections to finish.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TAKES_NO_FILES: &str =
    "the node cannot accept files at the moment, because too many file systems are not responding";

/// Serves callers until `stop` is cancelled, then waits briefly for open connections.
///
/// `owner` is the user that the node runs as. Only this user and root may stop the node.
pub async fn serve<S: Service>(
    listener: ControlListener,
    owner: Caller,
    service: S,
    stop: CancellationToken,
) {
    let server = Server::of(owner);
    let tasks = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.inner.accept() => accepted,
        };
        match accepted.and_then(|(stream, _)| server.admit(stream)) {
            Ok(Some(connection)) => {
                let service = service.clone();
                tasks.spawn(async move { connection.serve(&service).await });
            }
            Ok(None) => {}
            Err(error) => {
                warn!(%error, "cannot accept a connection on the control socket");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    tasks.close();
    let _ = timeout(SHUTDOWN_TIMEOUT, tasks.wait()).await;
}

/// The limits and access rules that all connections share.
#[derive(Debug, Clone)]
pub(super) struct Server {
    owner: Caller,
    unmapped_users: Arc<SyntheticUids>,
    connections: Arc<Limiter>,
    downloads: Arc<Limiter>,
}

impl Server {
    /// Creates the state for a node that runs as `owner`.
    pub(super) fn of(owner: Caller) -> Self {
        Self {
            owner,
            unmapped_users: Arc::new(SyntheticUids::here()),
            connections: Limiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_USER),
            downloads: Limiter::new(MAX_DOWNLOADS, MAX_DOWNLOADS_PER_USER),
        }
    }

    /// Admits a caller unless a connection limit is reached.
    fn admit(&self, stream: UnixStream) -> io::Result<Option<Connection>> {
        let caller = Caller {
            uid: stream.peer_cred()?.uid(),
        };
        let connection = self.admit_as(caller, stream);
        if connection.is_none() {
            debug!(uid = caller.uid, "too many local callers");
        }
        Ok(connection)
    }

    /// Like [`Self::admit`], for a caller whose user id is known.
    pub(super) fn admit_as(&self, named: Caller, stream: UnixStream) -> Option<Connection> {
        let permit = self
            .connections
            .take(named, self.principal(named).has(Right::Manage))?;
        Some(Connection {
            caller: self.unmapped_users.identify(named),
            named,
            server: self.clone(),
            channel: Channel::new(stream),
            wants_wait_reason: false,
            wants_source_wait: false,
            _permit: permit,
        })
    }

    const fn principal(&self, caller: Caller) -> Principal {
        if caller.uid == self.owner.uid {
            Principal::Owner(caller)
        } else {
            Principal::User(caller)
        }
    }
}

/// The connection of an admitted caller.
#[derive(Debug)]
pub(super) struct Connection {
    caller: Caller,
    /// The user that the kernel reported. Limits count against this user.
    named: Caller,
    server: Server,
    channel: Channel,
    wants_wait_reason: bool,
    wants_source_wait: bool,
    _permit: ConnectionPermit,
}

/// The caller violated the protocol, disconnected or timed out.
#[derive(Debug)]
struct Disconnected;

impl From<FrameError> for Disconnected {
    fn from(_: FrameError) -> Self {
        Self
    }
}

impl Connection {
    pub(super) async fn serve<S: Service>(mut self, service: &S) {
        loop {
            let request = timeout(REQUEST_TIMEOUT, self.channel.read(MAX_REQUEST_BYTES)).await;
            let answered = match request {
                Ok(Ok(Some(body))) => match decode::<Request>(&body) {
                    Ok(request) => self.answer(service, request).await,
                    Err(error) => self
                        .refuse(format!("{NO_SUCH_REQUEST}: {error}"))
                        .await
                        .and(Err(Disconnected)),
                },
                Ok(Err(error @ (FrameError::Version { .. } | FrameError::TooLong(_)))) => {
                    self.refuse(error.to_string()).await.and(Err(Disconnected))
                }
                Ok(Ok(None) | Err(FrameError::Io(_))) | Err(_) => Err(Disconnected),
            };
            if answered.is_err() {
                return;
            }
        }
    }

    async fn answer<S: Service>(
        &mut self,
        service: &S,
        request: Request,
    ) -> Result<(), Disconnected> {
        match request {
            Request::Get {
                request,
                wants_wait_reason,
                wants_source_wait,
            } => {
                self.wants_wait_reason = wants_wait_reason;
                self.wants_source_wait = wants_source_wait;
                self.get(service, (*request).into()).await
            }
            Request::Fetch(request) => {
                (self.wants_wait_reason, self.wants_source_wait) = (true, true);
                self.get(service, *request).await
            }
            Request::Status => {
                self.reply(&Reply::Status(Box::new(service.status().await)))
                    .await
            }
            Request::Warnings => {
                let warnings = service.warnings_for(self.principal()).await;
                self.reply(&Reply::Warnings(warnings)).await
            }
            Request::Peers => self.reply(&Reply::Peers(service.peers().await)).await,
            Request::Tasks => {
                let all = service.tasks().await.into_iter().map(Confidential::from);
                let tasks = all
                    .filter_map(|task| task.give_to(self.principal()))
                    .collect();
                self.reply(&Reply::Tasks(tasks)).await
            }
            Request::Remove(request) => self.remove(service, request).await,
            Request::Checkup => {
                let checkup = service.checkup().await.map(Box::new);
                self.reply(&Reply::Checkup(checkup)).await
            }
            Request::Shutdown => self.shutdown(service).await,
            Request::Call(call) => self.call(service, call).await,
            Request::CallWithFile(mut call) => {
                let Some(descriptor) = self.receive_descriptor().await? else {
                    return self.refuse(TAKES_NO_FILES.to_owned()).await;
                };
                call.file = Some(Arc::new(descriptor));
                self.call(service, call).await
            }
            // A late message about a download that has ended.
            Request::Handled(_) | Request::Output => Ok(()),
        }
    }

    /// Runs an operation to its end, even if the caller leaves, and sends keep-alives meanwhile.
    async fn call<S: Service>(&mut self, service: &S, call: Call) -> Result<(), Disconnected> {
        let mut running = pin!(service.perform(self.principal(), call));
        loop {
            match timeout(KEEPALIVE_INTERVAL, &mut running).await {
                Ok(outcome) => return self.reply(&Reply::Called(outcome)).await,
                Err(_) => _ = self.reply(&Reply::Working).await,
            }
        }
    }

    async fn remove<S: Service>(
        &mut self,
        service: &S,
        request: RemoveRequest,
    ) -> Result<(), Disconnected> {
        let outcome = if request.cluster && may::<AnnounceRemoval>(self.principal()).is_err() {
            Err(RemoveError::Forbidden)
        } else {
            service.remove(self.caller, request).await
        };
        self.reply(&Reply::Removed(outcome)).await
    }

    async fn shutdown<S: Service>(&mut self, service: &S) -> Result<(), Disconnected> {
        if let Err(error) = may::<StopNode>(self.principal()) {
            return self.refuse(error.message).await;
        }
        info!(uid = self.caller.uid, "asked to stop");
        self.reply(&Reply::Stopping).await?;
        service.shutdown().await;
        Ok(())
    }

    const fn principal(&self) -> Principal {
        self.server.principal(self.caller)
    }

    /// Waits for a download permit, sending keep-alives meanwhile.
    async fn wait_for_turn(&mut self) -> Result<ConnectionPermit, Disconnected> {
        let downloads = Arc::clone(&self.server.downloads);
        let mut turn = pin!(downloads.wait(self.named, self.principal().has(Right::Manage)));
        loop {
            tokio::select! {
                biased;
                permit = &mut turn => return Ok(permit),
                () = self.channel.hung_up() => return Err(Disconnected),
                () = sleep(KEEPALIVE_INTERVAL) => self.keep_alive(Some(WaitReason::Limit), None).await?,
            }
        }
    }

    async fn get<S: Service>(
        &mut self,
        service: &S,
        mut request: Fetch,
    ) -> Result<(), Disconnected> {
        let _turn = self.wait_for_turn().await?;
        if request.lacks_descriptor() {
            let Some(descriptor) = self.receive_descriptor().await? else {
                return self.refuse(TAKES_NO_FILES.to_owned()).await;
            };
            let helper = request.helper().map(Into::into);
            request = request.with_descriptor(descriptor, helper);
        }
        request.set_may_offer_draft(true);
        let mut begin = Box::pin(service.fetch(self.caller, request));
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut begin => break outcome,
                () = self.channel.hung_up() => return Err(Disconnected),
                () = sleep(KEEPALIVE_INTERVAL) => self.keep_alive(None, None).await?,
            }
        };
        match outcome {
            Ok(download) => self.relay(download).await,
            Err(error) => self.report(DownloadEvent::Failed(error)).await,
        }
    }

    async fn keep_alive(
        &mut self,
        reason: Option<WaitReason>,
        source: Option<SourceWait>,
    ) -> Result<(), Disconnected> {
        if let Some(source) = source.filter(|_| self.wants_source_wait) {
            return self.report(DownloadEvent::Stalled { reason, source }).await;
        }
        let reason = reason.filter(|_| self.wants_wait_reason);
        self.report(reason.map_or(DownloadEvent::Waiting, DownloadEvent::WaitingFor))
            .await
    }

    async fn report(&mut self, event: DownloadEvent) -> Result<(), Disconnected> {
        self.reply(&Reply::Download(event)).await
    }

    async fn refuse(&mut self, why: String) -> Result<(), Disconnected> {
        self.reply(&Reply::Refused(why)).await
    }

    async fn reply(&mut self, reply: &Reply) -> Result<(), Disconnected> {
        let frame = encode(reply, MAX_REPLY_BYTES).ok_or(Disconnected)?;
        Ok(timeout(WRITE_TIMEOUT, self.channel.write(&frame, None))
            .await
            .map_err(|_| Disconnected)??)
    }
}
