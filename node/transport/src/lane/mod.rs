//! Lanes: TCP connections beside a link that carry its blocks.
//!
//! TCP needs at most half of QUIC's CPU time per byte, because the kernel or network card segments and reassembles the
//! data. Blocks therefore use lanes, and fall back to QUIC streams where TCP is blocked. Each end opens a lane for the
//! blocks that it sends. The certificate must name a linked peer, so a lane needs no admission of its own. A lane ends
//! with its link.
//!
//! The TLS handshake selects the protocol: [`framed`], or [`v1`] with the first release and for standard TLS.

mod cipher;
mod framed;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod listen;
mod receive;
mod records;
mod send;
mod v1;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::PeerId;
use rustix::net::sockopt;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use super::block_stream::SendBlockError;
use super::receiving::Announced;
use super::tls::{self, LaneTls};
use cipher::Suite;
pub(super) use cipher::has_fast_aegis;
pub(super) use listen::listen;
pub(super) use receive::accept;
use records::{RecordReader, RecordWriter};
pub(super) use send::open;
use send::{Job, Jobs};

pub(super) type Stream = tokio_rustls::TlsStream<BufReader<TcpStream>>;

/// The read buffer of an incoming lane. Without it, rustls reads the socket 4 KiB at a time.
const READ_BYTES: usize = 64 * 1024;

/// The limit on all lanes in both directions. Each needs a file descriptor, and a process often has only 1024. Further
/// blocks use the links.
const MAX_LANES: usize = 256;
/// The TCP keep-alive interval, which detects dead peers.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// A lane ends if data stays unacknowledged or the peer's window stays closed for this long. Rate-limited peers need a
/// generous value.
const USER_TIMEOUT: Duration = Duration::from_secs(30);

/// The receiver's answers: the block arrived completely, or it is unwanted or incomplete.
const TAKEN: u8 = 1;
const NOT_TAKEN: u8 = 2;

/// Performs the TLS handshake for outgoing and incoming lanes.
#[derive(Clone, Debug)]
pub(crate) struct Opener {
    pub(super) tls: LaneTls,
    permits: Arc<Semaphore>,
}

/// An authenticated TCP connection.
pub(crate) struct Lane {
    wire: Wire,
    _permit: OwnedSemaphorePermit,
}

/// A lane's connection, by protocol.
enum Wire {
    V1(Box<Stream>),
    Framed(Box<RecordReader>, Box<RecordWriter>),
}

impl Lane {
    async fn start(stream: Stream, permit: OwnedSemaphorePermit) -> io::Result<Self> {
        let protocol = stream.get_ref().1.alpn_protocol();
        let protocol = protocol.and_then(|name| str::from_utf8(name).ok());
        tracing::debug!(protocol, "a lane is open");
        let wire = if let Some(suite) = protocol.and_then(Suite::of_protocol) {
            let (read, write) = Box::pin(framed::start(stream, suite)).await?;
            Wire::Framed(Box::new(read), Box::new(write))
        } else {
            Wire::V1(Box::new(stream))
        };
        Ok(Self {
            wire,
            _permit: permit,
        })
    }
}

impl Opener {
    pub(super) fn new(tls: LaneTls) -> Self {
        Self {
            tls,
            permits: Arc::new(Semaphore::new(MAX_LANES)),
        }
    }

    /// Opens a lane to `addr` and checks that it leads to `peer`.
    async fn connect(&self, addr: SocketAddr, peer: PeerId) -> io::Result<Lane> {
        let permit = self.permit()?;
        let stream = TcpStream::connect(addr).await?;
        prepare(&stream)?;
        // This end reads only one byte for each block.
        let stream = BufReader::new(stream);
        let stream = self.tls.connector.connect(tls::server_name(), stream);
        let stream = Stream::from(stream.await?);
        if tls::peer_behind(stream.get_ref().1) != Some(peer) {
            return Err(io::Error::other("another peer is there"));
        }
        Lane::start(stream, permit).await
    }

    /// Completes the handshake of an incoming lane and identifies the peer.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<(PeerId, Lane)> {
        prepare(&stream)?;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let stream = Stream::from(self.tls.acceptor.accept(stream).await?);
        let peer = tls::peer_behind(stream.get_ref().1);
        let peer = peer.ok_or_else(|| io::Error::other("it shows no peer's certificate"))?;
        // Take the permit last, so that unfinished handshakes cannot exhaust the lanes.
        let permit = self.permit()?;
        Ok((peer, Lane::start(stream, permit).await?))
    }

    fn permit(&self) -> io::Result<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        permit.map_err(|_| io::Error::other("there are too many lanes"))
    }
}

/// The state of the outgoing lane.
#[derive(Clone, Debug)]
enum Outgoing {
    /// No block has needed a lane yet.
    Unused,
    /// Blocks wait for it.
    Opening,
    /// Blocks use the link instead.
    Closed,
    Open(Jobs),
}

/// A link's lanes.
#[derive(Debug)]
pub(super) struct Lanes {
    outgoing: watch::Sender<Outgoing>,
    /// Passes incoming lanes to the task that reads them.
    entered: mpsc::Sender<Lane>,
}

impl Lanes {
    pub(super) fn new() -> (Self, mpsc::Receiver<Lane>) {
        let (entered, lanes_of_peer) = mpsc::channel(1);
        let lanes = Self {
            outgoing: watch::Sender::new(Outgoing::Unused),
            entered,
        };
        (lanes, lanes_of_peer)
    }

    /// Sends a block over the outgoing lane. Returns `None` if no lane can carry it or the lane broke. The caller must
    /// then use the link, because the receiver expects every requested block while the link is up.
    pub(super) async fn send(
        &self,
        block: Announced,
        payload: &Bytes,
    ) -> Option<Result<(), SendBlockError>> {
        let jobs = self.jobs().await?;
        if block.compressed.is_some() && !jobs.carries_compressed {
            return None;
        }
        let (job, outcome) = Job::new(block, payload.clone());
        jobs.queue.send(job).await.ok()?;
        // A job queued on a broken lane is dropped only with the last sender, and `outcome` waits for that.
        drop(jobs);
        outcome.await
    }

    /// Whether the outgoing lane is open and carries compressed blocks.
    pub(super) fn carries_compressed(&self) -> bool {
        matches!(&*self.outgoing.borrow(), Outgoing::Open(jobs) if jobs.carries_compressed)
    }

    /// Like [`Self::carries_compressed`], but opens the lane and waits for it.
    pub(super) async fn opens_compressed(&self) -> bool {
        self.jobs()
            .await
            .is_some_and(|jobs| jobs.carries_compressed)
    }

    /// Queues an incoming lane, or drops it if one is already queued.
    pub(super) fn enter(&self, lane: Lane) {
        let _superfluous = self.entered.try_send(lane);
    }

    /// Wakes all senders that wait for a lane, because the link has ended.
    pub(super) fn close(&self) {
        self.outgoing.send_replace(Outgoing::Closed);
    }

    async fn jobs(&self) -> Option<Jobs> {
        self.outgoing.send_if_modified(|outgoing| {
            let is_first = matches!(outgoing, Outgoing::Unused);
            if is_first {
                *outgoing = Outgoing::Opening;
            }
            is_first
        });
        let mut outgoing = self.outgoing.subscribe();
        match &*outgoing
            .wait_for(|outgoing| !matches!(outgoing, Outgoing::Opening))
            .await
            .ok()?
        {
            Outgoing::Open(jobs) => Some(jobs.clone()),
            Outgoing::Unused | Outgoing::Opening | Outgoing::Closed => None,
        }
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let timeout_ms = u32::try_from(USER_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(stream, timeout_ms)?;
    // Use CUBIC, as links do: it shares bandwidth equally and needs no pacing timers. If it is unavailable, the system
    // default will do.
    let _ = sockopt::set_tcp_congestion(stream, "cubic");
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}
