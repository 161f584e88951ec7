//! Opens and accepts the TCP connection of a lane.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use rustix::net::sockopt;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use super::budget::LaneBudget;
use super::cipher::Suite;
use super::framed;
use super::protocol::Stream;
use super::records::{RecordReader, RecordWriter};
use super::scaling::LaneScaler;
use crate::crypto::tls::{self, LANE_5_AEGIS, LANE_5_GCM, LaneTls};

/// The read buffer of an incoming lane. Without it, rustls reads the socket 4 KiB at a time.
const READ_BYTES: usize = 64 * 1024;
/// The TCP keep-alive interval, which detects dead peers.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// A lane ends if data stays unacknowledged or the peer's window stays closed for this long. Rate-limited peers need a
/// generous value.
const USER_TIMEOUT: Duration = Duration::from_secs(30);

/// Performs the TLS handshake for outgoing and incoming lanes.
#[derive(Clone, Debug)]
pub(crate) struct LaneHandshaker {
    pub(crate) tls: LaneTls,
    pub(super) spread: LaneScaler,
    pub(crate) budget: Arc<LaneBudget>,
}

/// An authenticated TCP connection.
pub(crate) struct Lane {
    pub(super) wire: LaneStream,
    /// Whether the acceptor reads several lanes of a link at once.
    pub(super) allows_more: bool,
    _permit: OwnedSemaphorePermit,
}

/// A lane's connection, by protocol.
pub(super) enum LaneStream {
    V1(Box<Stream>),
    Framed(Box<RecordReader>, Box<RecordWriter>),
}

impl Lane {
    async fn start(stream: Stream, permit: OwnedSemaphorePermit) -> io::Result<Self> {
        let protocol = stream.get_ref().1.alpn_protocol();
        let protocol = protocol.and_then(|name| str::from_utf8(name).ok());
        tracing::debug!(protocol, "a lane is open");
        let allows_more = matches!(protocol, Some(LANE_5_AEGIS | LANE_5_GCM));
        let wire = if let Some(suite) = protocol.and_then(Suite::of_protocol) {
            let (read, write) = Box::pin(framed::start(stream, suite)).await?;
            LaneStream::Framed(Box::new(read), Box::new(write))
        } else {
            LaneStream::V1(Box::new(stream))
        };
        Ok(Self {
            wire,
            allows_more,
            _permit: permit,
        })
    }
}

impl LaneHandshaker {
    pub(crate) fn new(tls: LaneTls, spread: LaneScaler) -> Self {
        Self {
            tls,
            spread,
            budget: Arc::new(LaneBudget::of_process()),
        }
    }

    /// Opens a lane to `addr` and checks that it leads to `peer`.
    pub(super) async fn connect(&self, addr: SocketAddr, peer: PeerId) -> io::Result<Lane> {
        let permit = self.budget.permit()?;
        let stream = dfnode_base::simulated::connect(addr).await?;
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
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<(PeerId, Lane)> {
        prepare(&stream)?;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let stream = Stream::from(self.tls.acceptor.accept(stream).await?);
        let peer = tls::peer_behind(stream.get_ref().1);
        let peer = peer.ok_or_else(|| io::Error::other("it shows no peer's certificate"))?;
        // Take the permit last, so that unfinished handshakes cannot exhaust the lanes.
        let permit = self.budget.permit()?;
        Ok((peer, Lane::start(stream, permit).await?))
    }

    /// The number of this node's lanes, in both directions.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.budget.taken()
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
