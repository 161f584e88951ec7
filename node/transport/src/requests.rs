//! Requests between members, outside the tracker.
//!
//! Each is an exchange on a connection of its own, so it needs no link and disturbs none. The asker
//! offers only the protocol of requests, so a release without it fails the handshake.

use std::net::SocketAddr;
use std::time::Duration;

use dfnode_gossip::PeerId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quinn::{ClientConfig, Connection, ConnectionError, TransportErrorCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use crate::connection::dial::{HANDSHAKE_TIMEOUT, race};
use crate::connection::key_proof::{self, AdmissionError, AdmittedConnection};
use crate::crypto::tls::{self, SERVER_NAME};
use crate::streams::request_reply;
pub use crate::streams::request_reply::RequestError;
use crate::{Close, Shared, Transport};

/// The size limit of a request.
pub(crate) const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// The size limit of a reply.
pub(crate) const MAX_REPLY_BYTES: usize = 256 * 1024;
/// The limit on requests that a node serves at once.
const MAX_SERVED: usize = 16;
/// The limit on requests that wait to be served. A node hangs up on further ones.
pub(crate) const MAX_WAITING: usize = 64;
/// How long each side spends on one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The TLS alert of an acceptor that knows none of the offered protocols.
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// The state of both sides.
#[derive(Debug)]
pub(crate) struct Requests {
    client: ClientConfig,
    queue: mpsc::Sender<AdmittedConnection>,
    waiting: Mutex<mpsc::Receiver<AdmittedConnection>>,
}

impl Requests {
    pub(crate) fn new(client: ClientConfig) -> Self {
        let (queue, waiting) = mpsc::channel(MAX_WAITING);
        Self {
            client,
            queue,
            waiting: Mutex::new(waiting),
        }
    }

    /// Queues the connection of an asker that has proved that it holds the cluster key.
    pub(crate) fn enqueue(&self, admitted: AdmittedConnection) {
        if let Err(full) = self.queue.try_send(admitted) {
            Close::Busy.close(&full.into_inner().connection);
        }
    }
}

/// Answers requests with `handler` until the transport stops. A handler that takes too long is dropped.
pub async fn serve<Q: DeserializeOwned, R: Serialize, F: Future<Output = R>>(
    transport: Transport,
    handler: impl Fn(PeerId, Q) -> F,
) {
    let mut waiting = transport.0.requests.waiting.lock().await;
    let mut serving = FuturesUnordered::new();
    loop {
        tokio::select! {
            () = transport.0.stop.cancelled() => return,
            Some(_) = serving.next() => {}
            Some(admitted) = waiting.recv(), if serving.len() < MAX_SERVED => {
                serving.push(timeout(REQUEST_TIMEOUT, answer(admitted, &handler)));
            }
        }
    }
}

async fn answer<Q: DeserializeOwned, R: Serialize, F: Future<Output = R>>(
    admitted: AdmittedConnection,
    handler: &impl Fn(PeerId, Q) -> F,
) {
    let peer = admitted.peer;
    let reply = |request| async move { Some(handler(peer, request).await) };
    request_reply::answer(admitted, MAX_REQUEST_BYTES, reply).await;
}

/// Sends `request` once to `peer`, which advertises `addrs`, and returns its reply.
///
/// # Errors
///
/// See [`RequestError`].
pub async fn ask<R: DeserializeOwned>(
    transport: &Transport,
    peer: PeerId,
    addrs: &[SocketAddr],
    request: &(impl Serialize + Sync),
) -> Result<R, RequestError> {
    let request = encode(request)?;
    let asking = async { open(transport, peer, addrs).await?.send(&request).await };
    let reply = timeout(REQUEST_TIMEOUT, asking).await;
    reply.unwrap_or(Err(RequestError::Silent))
}

/// A connection for one request. Its handshake has shown that the peer runs.
#[derive(Debug)]
pub struct RequestConnection(AdmittedConnection);

/// Like [`ask`] up to the request. The caller limits the time.
///
/// # Errors
///
/// See [`RequestError`].
pub async fn open(
    transport: &Transport,
    peer: PeerId,
    addrs: &[SocketAddr],
) -> Result<RequestConnection, RequestError> {
    let shared = &*transport.0;
    if shared.refused.has(&peer) {
        return Err(RequestError::Refused);
    }
    let used = transport.places_of(&peer)[0];
    let mut addrs = addrs.to_vec();
    addrs.retain(|addr| Some(*addr) != used && !shared.demux.is_blocked(*addr));
    addrs.splice(..0, used);
    let connection = race(&addrs, |addr| connect(shared, peer, addr))
        .await
        .map_err(|errors| errors.into_iter().max().unwrap_or(RequestError::Silent))?;
    let admitted = key_proof::dial(shared.admission(), connection, peer).await;
    admitted
        .map(RequestConnection)
        .map_err(|error| match error {
            AdmissionError::WrongClusterKey => RequestError::Refused,
            AdmissionError::Malformed => RequestError::Malformed,
            AdmissionError::TimedOut => RequestError::Silent,
            AdmissionError::Ended(end) => why(&end),
        })
}

impl RequestConnection {
    /// Sends `request`, and returns the reply.
    ///
    /// # Errors
    ///
    /// See [`RequestError`].
    pub async fn ask<R: DeserializeOwned>(
        self,
        request: &(impl Serialize + Sync),
    ) -> Result<R, RequestError> {
        self.send(&encode(request)?).await
    }

    async fn send<R: DeserializeOwned>(self, request: &[u8]) -> Result<R, RequestError> {
        let connection = self.0.connection.clone();
        let reply = request_reply::ask(self.0, request, MAX_REPLY_BYTES).await;
        let end = connection.close_reason();
        reply.map_err(|error| end.map_or(error, |end| why(&end).max(error)))
    }
}

fn encode(request: &impl Serialize) -> Result<Vec<u8>, RequestError> {
    let request = serde_json::to_vec(request).ok();
    let request = request.filter(|bytes| bytes.len() <= MAX_REQUEST_BYTES);
    request.ok_or(RequestError::Malformed)
}

#[dfnode_base::compiled_once(Sync)]
pub(crate) async fn connect(
    shared: &Shared,
    peer: PeerId,
    addr: SocketAddr,
) -> Result<Connection, RequestError> {
    let client = shared.requests.client.clone();
    let connecting = shared.endpoint.connect_with(client, addr, SERVER_NAME);
    let connecting = connecting.map_err(|_| RequestError::Silent)?;
    match timeout(HANDSHAKE_TIMEOUT, connecting).await {
        Ok(Ok(connection)) if tls::peer_at(&connection) == Some(peer) => Ok(connection),
        Ok(Err(end)) => Err(why(&end)),
        Ok(Ok(_)) | Err(_) => Err(RequestError::Silent),
    }
}

/// Classifies the end of a connection.
fn why(end: &ConnectionError) -> RequestError {
    if let ConnectionError::ConnectionClosed(frame) = end {
        let is_old = frame.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL);
        return if is_old {
            RequestError::TooOld
        } else {
            RequestError::Refused
        };
    }
    match Close::of(end) {
        Some(Close::Busy | Close::Refused | Close::WrongClusterKey) => RequestError::Refused,
        _ => RequestError::Silent,
    }
}
