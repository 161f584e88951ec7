//! The client side of the control socket.

mod download;

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use dfnode_api::get::{
    Fetch, GetError, GetRequest, PeerView, RemoveError, RemoveOutcome, RemoveRequest, Status,
    TaskView,
};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

pub use self::download::RemoteDownload;
use super::channel::{Channel, FrameError};
use super::listener::with_short_path;
use super::wire::{
    MAX_HANDLED_BYTES, MAX_REPLY_BYTES, MAX_REQUEST_BYTES, NO_SUCH_REQUEST, Reply, Request, decode,
    encode,
};
use crate::Warning;
use crate::checkup::Checkup;
use crate::ops::{Call, OpError, Operation};

/// A node that sends nothing for this long, not even a keep-alive, is considered dead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay between connection attempts while the node's listen backlog is full.
const RETRY_CONNECT: Duration = Duration::from_millis(10);

type CallResult = Result<Result<Value, OpError>, ClientError>;

/// A failure to communicate with the node, as opposed to a failure of the requested operation.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No node listens on the socket.
    #[error("no node listens there")]
    Absent,
    /// The socket cannot be opened.
    #[error("cannot reach the node")]
    Connect(#[source] io::Error),
    /// The node uses another protocol version or sent an oversized frame.
    #[error(transparent)]
    Frame(FrameError),
    /// The node died, or hung up.
    #[error("the node hung up")]
    Gone,
    /// The node did not respond in time.
    #[error("the node does not answer")]
    Silent,
    /// The node refused the request.
    #[error("{0}")]
    Refused(String),
    /// The response is malformed or unexpected.
    #[error("the node sent an invalid response")]
    Nonsense,
    /// The request does not fit a frame.
    #[error("the request is too long")]
    TooLong,
}

impl From<FrameError> for ClientError {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Io(_) => Self::Gone,
            FrameError::Version { .. } | FrameError::TooLong(_) => Self::Frame(error),
        }
    }
}

/// Why a download over the socket ended.
#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    /// The download itself failed: asking another node would not help.
    #[error(transparent)]
    Get(GetError),
    /// The node was lost; another one can resume the download.
    #[error("lost the node: {0}")]
    Lost(#[source] ClientError),
}

/// A connection to a node on this host.
#[derive(Debug)]
pub struct Client {
    channel: Channel,
}

impl Client {
    /// Connects to the node whose socket is at `path`.
    ///
    /// # Errors
    ///
    /// [`ClientError::Absent`] if there is none, or it died; [`ClientError::Connect`] otherwise.
    pub async fn connect(path: &Path) -> Result<Self, ClientError> {
        let stream = connect(path).await.map_err(not_connected)?;
        Ok(Self {
            channel: Channel::taking_files(stream),
        })
    }

    /// Runs an [operation](crate::ops), however long it takes.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked. The inner result is the node's response. A node that is too old
    /// for the operation may have hung up.
    pub async fn call<O: Operation>(
        &mut self,
        request: &O,
    ) -> Result<Result<O::Reply, OpError>, ClientError> {
        self.call_with(request, None).await
    }

    /// Like [`Self::call`], for an operation that may take an open file.
    #[doc(hidden)]
    pub async fn call_with<O: Operation>(
        &mut self,
        request: &O,
        file: Option<&File>,
    ) -> Result<Result<O::Reply, OpError>, ClientError> {
        let call = Call::of(request).map_err(|error| ClientError::Refused(error.message))?;
        let outcome = self.call_json(O::NAME, call, file).await?;
        Ok(outcome.and_then(|reply| Ok(serde_json::from_value(reply)?)))
    }

    /// The part of a call that is compiled once for all operations.
    fn call_json<'a>(
        &'a mut self,
        name: &'a str,
        call: Call,
        file: Option<&'a File>,
    ) -> Pin<Box<dyn Future<Output = CallResult> + Send + Sync + 'a>> {
        Box::pin(async move {
            let kind = file.map_or(Request::Call as fn(_) -> _, |_| Request::CallWithFile);
            let mut reply = self.ask(&kind(call)).await?;
            loop {
                match (&reply, file) {
                    (Reply::Working, _) => {}
                    (Reply::WantsDescriptor, Some(file)) => self.send_file(file).await,
                    _ => break,
                }
                reply = read_reply(&mut self.channel).await?;
            }
            if matches!(&reply, Reply::Refused(why) if why.starts_with(NO_SUCH_REQUEST)) {
                return Ok(Err(OpError::too_old(name)));
            }
            let Reply::Called(outcome) = reply else {
                return Err(unexpected(reply));
            };
            Ok(outcome)
        })
    }

    /// Returns the node's status.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked.
    pub async fn status(&mut self) -> Result<Status, ClientError> {
        let reply = self.ask(&Request::Status).await?;
        let Reply::Status(status) = reply else {
            return Err(unexpected(reply));
        };
        Ok(*status)
    }

    /// Lists the node's current problems. It ends the connection, because an older node hangs up and lists none.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked.
    pub async fn warnings(mut self) -> Result<Vec<Warning>, ClientError> {
        match self.ask(&Request::Warnings).await {
            Ok(Reply::Warnings(warnings)) => Ok(warnings),
            Ok(Reply::Refused(_)) => Ok(Vec::new()),
            Ok(reply) => Err(unexpected(reply)),
            Err(error) => Err(error),
        }
    }

    /// Every peer that the node knows.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked.
    pub async fn peers(&mut self) -> Result<Vec<PeerView>, ClientError> {
        let reply = self.ask(&Request::Peers).await?;
        let Reply::Peers(peers) = reply else {
            return Err(unexpected(reply));
        };
        Ok(peers)
    }

    /// The tasks that the node stores, as far as this user may see them.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked.
    pub async fn tasks(&mut self) -> Result<Vec<TaskView>, ClientError> {
        let reply = self.ask(&Request::Tasks).await?;
        let Reply::Tasks(tasks) = reply else {
            return Err(unexpected(reply));
        };
        Ok(tasks)
    }

    /// Removes a task from the node.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked. The inner result is the node's response.
    pub async fn remove(
        &mut self,
        request: RemoveRequest,
    ) -> Result<Result<RemoveOutcome, RemoveError>, ClientError> {
        let reply = self.ask(&Request::Remove(request)).await?;
        let Reply::Removed(outcome) = reply else {
            return Err(unexpected(reply));
        };
        Ok(outcome)
    }

    /// Has the node probe other hosts and its disk. Returns `None` if it is stopping or cannot open a socket.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] if the node is of a release without checkups.
    pub async fn checkup(&mut self) -> Result<Option<Checkup>, ClientError> {
        let reply = self.ask(&Request::Checkup).await?;
        let Reply::Checkup(checkup) = reply else {
            return Err(unexpected(reply));
        };
        Ok(checkup.map(|checkup| *checkup))
    }

    /// Makes the node stop.
    ///
    /// # Errors
    ///
    /// [`ClientError::Refused`] for all but root and the node's own user.
    pub async fn shutdown(&mut self) -> Result<(), ClientError> {
        let reply = self.ask(&Request::Shutdown).await?;
        let Reply::Stopping = reply else {
            return Err(unexpected(reply));
        };
        Ok(())
    }

    /// Begins a download.
    ///
    /// # Errors
    ///
    /// [`ClientError`] if the node could not be asked; its own errors come as events.
    pub async fn get(self, request: GetRequest) -> Result<RemoteDownload, ClientError> {
        let request = Request::Get {
            request: Box::new(request),
            wants_wait_reason: true,
            wants_source_wait: true,
        };
        self.download(&request).await
    }

    /// Begins a download with a typed request.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get). If the node is too old for the request, the first event is [`ClientError::Refused`];
    /// [`Fetch::to_get_request`] avoids that where possible.
    pub async fn fetch(self, request: Fetch) -> Result<RemoteDownload, ClientError> {
        let descriptor = request.descriptor().cloned();
        let download = self.download(&Request::Fetch(Box::new(request))).await?;
        Ok(download.with_descriptor(descriptor))
    }

    async fn download(mut self, request: &Request) -> Result<RemoteDownload, ClientError> {
        self.send(request).await?;
        Ok(RemoteDownload::new(self))
    }

    /// A broken connection shows in the next reply.
    async fn send_file(&mut self, file: &File) {
        let frame = encode(&Request::Output, MAX_HANDLED_BYTES).unwrap_or_default();
        let sending = self.channel.write(&frame, Some(file.as_fd()));
        let _ = timeout(RESPONSE_TIMEOUT, sending).await;
    }

    async fn ask(&mut self, request: &Request) -> Result<Reply, ClientError> {
        self.send(request).await?;
        read_reply(&mut self.channel).await
    }

    #[dfnode_base::compiled_once(Sync)]
    async fn send(&mut self, request: &Request) -> Result<(), ClientError> {
        let frame = encode(request, MAX_REQUEST_BYTES).ok_or(ClientError::TooLong)?;
        timeout(RESPONSE_TIMEOUT, self.channel.write(&frame, None))
            .await
            .map_err(|_| ClientError::Silent)??;
        Ok(())
    }
}

/// Connects without blocking, because the listen backlog of a suspended node stays full.
#[dfnode_base::compiled_once(Sync)]
async fn connect(path: &Path) -> io::Result<UnixStream> {
    let dial = async {
        loop {
            match with_short_path(path, connect_now) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    sleep(RETRY_CONNECT).await;
                }
                Err(error) => return Err(error),
                Ok(stream) => return UnixStream::from_std(stream),
            }
        }
    };
    timeout(RESPONSE_TIMEOUT, dial)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

fn connect_now(path: &Path) -> io::Result<std::os::unix::net::UnixStream> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket.into())
}

fn not_connected(error: io::Error) -> ClientError {
    use io::ErrorKind::{ConnectionRefused, NotADirectory, NotFound};
    if matches!(error.kind(), NotFound | ConnectionRefused | NotADirectory) {
        ClientError::Absent
    } else {
        ClientError::Connect(error)
    }
}

#[dfnode_base::compiled_once(Sync)]
async fn read_reply(channel: &mut Channel) -> Result<Reply, ClientError> {
    let body = timeout(RESPONSE_TIMEOUT, channel.read(MAX_REPLY_BYTES))
        .await
        .map_err(|_| ClientError::Silent)??;
    decode(&body.ok_or(ClientError::Gone)?).map_err(|_| ClientError::Nonsense)
}

fn unexpected(reply: Reply) -> ClientError {
    if let Reply::Refused(why) = reply {
        ClientError::Refused(why)
    } else {
        ClientError::Nonsense
    }
}
