//! A link: one admitted connection to a peer, with everything that runs over it.

mod run;

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::lane::{Lane, Lanes};
use crate::blocks::body::BlockAnnouncement;
use crate::blocks::header::BlockHeader;
use crate::blocks::receiving::Receiving;
use crate::blocks::stream::{self, Outbox, SendBlockError};
use crate::blocks::throttle::Throttle;
use crate::connection::close::Close;
use crate::connection::key_proof::{AdmittedConnection, StartId};
use crate::net::demux::canonical;
use crate::streams::control::{KEEPALIVE_MESSAGE, Queue, SendMessageError};
use crate::streams::push_pull::{self, SyncAnswer, SyncError};

/// How often to check for link activity while a block is sent over a lane. Twice this plus a round trip must be below
/// the session's silence timeout of 500 ms. Both grow with a longer round trip.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(150);

/// An admitted connection to a peer. Cheap to clone. Dropping it does not close the link.
#[derive(Clone, Debug)]
pub struct Link(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    peer: PeerId,
    peer_start: StartId,
    since: Now,
    /// The peer's address. It never changes, because connection migration is disabled.
    remote: SocketAddr,
    connection: Connection,
    queue: Queue,
    receiving: Receiving,
    outbox: Outbox,
    lanes: Lanes,
    /// Cancelled once `LinkDown` has been reported.
    ended: CancellationToken,
}

/// The streams and queues that [`Link::run`] consumes.
#[derive(Debug)]
pub(crate) struct Streams {
    messages: mpsc::Receiver<Bytes>,
    lanes: mpsc::Receiver<Lane>,
    send: SendStream,
    recv: RecvStream,
}

impl Link {
    pub(crate) fn new(admitted: AdmittedConnection, since: Now) -> (Self, Streams) {
        let AdmittedConnection {
            connection,
            peer,
            peer_start,
            send,
            recv,
        } = admitted;
        let (queue, messages) = Queue::new();
        let (lanes, entered) = Lanes::new();
        let link = Self(Arc::new(Inner {
            peer,
            peer_start,
            since,
            remote: canonical(connection.remote_address()),
            connection,
            queue,
            receiving: Receiving::default(),
            outbox: Outbox::default(),
            lanes,
            ended: CancellationToken::new(),
        }));
        let streams = Streams {
            messages,
            lanes: entered,
            send,
            recv,
        };
        (link, streams)
    }

    /// The peer's id.
    pub fn peer(&self) -> PeerId {
        self.0.peer
    }

    /// The peer's address.
    pub fn remote(&self) -> SocketAddr {
        self.0.remote
    }

    /// The link's local address, if the kernel reported it.
    pub fn local_ip(&self) -> Option<IpAddr> {
        let ip = self.0.connection.local_ip();
        ip.map(|ip| ip.to_canonical())
    }

    /// QUIC's estimate of the round trip.
    pub fn rtt(&self) -> Duration {
        self.0.connection.rtt()
    }

    /// The shortest round trip so far.
    #[doc(hidden)]
    pub fn least_rtt(&self) -> Duration {
        let added = dfnode_base::simulated::host().map(|host| host.distance());
        self.0.connection.stats().path.min_rtt + added.unwrap_or_default()
    }

    /// Whether the connection has ended. If so, `LinkDown` has been or will be reported.
    pub fn is_closed(&self) -> bool {
        self.0.connection.close_reason().is_some()
    }

    /// The number of datagrams received.
    #[doc(hidden)]
    pub fn datagrams_received(&self) -> u64 {
        self.0.connection.stats().udp_rx.datagrams
    }

    /// Queues a message on the control stream. Messages keep their order and have priority over blocks.
    ///
    /// # Errors
    ///
    /// If the link is closed, the message is too long, or the peer has stopped reading. The last case closes the link.
    pub fn try_send(&self, message: Bytes) -> Result<(), SendMessageError> {
        if self.is_closed() {
            return Err(SendMessageError::Closed);
        }
        let sent = self.0.queue.push(message);
        if sent == Err(SendMessageError::Overflow) {
            self.close(Close::Overflow);
        }
        sent
    }

    /// Sends a block; resolves when the receiver's transport has all of it.
    ///
    /// # Errors
    ///
    /// If the receiver stopped it or the link ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the block, unless it has already arrived completely.
    pub async fn send_block(&self, header: BlockHeader, body: Bytes) -> Result<(), SendBlockError> {
        self.send_plain(header, body, None).await
    }

    /// Like [`Self::send_block`], within an upload limit.
    #[doc(hidden)]
    pub async fn send_plain(
        &self,
        header: BlockHeader,
        body: Bytes,
        throttle: Option<&Throttle>,
    ) -> Result<(), SendBlockError> {
        if body.len() != header.length as usize {
            return Err(SendBlockError::WrongLength);
        }
        let Inner {
            lanes,
            connection,
            outbox,
            ..
        } = &*self.0;
        self.with_keepalives(async {
            let block = BlockAnnouncement::plain(header);
            if !self.overtakes(&header, throttle)
                && let Some(outcome) = lanes.send(block, &body, throttle).await
            {
                return outcome;
            }
            Box::pin(stream::send(connection, outbox, header, body, throttle)).await
        })
        .await
    }

    /// Whether a block should take a QUIC stream, because the limit holds up larger ones on the lane. A lane carries one
    /// block at a time, so files would otherwise share the limit in proportion to their block sizes.
    #[doc(hidden)]
    pub fn overtakes(&self, header: &BlockHeader, throttle: Option<&Throttle>) -> bool {
        throttle.is_some_and(Throttle::is_exhausted) && self.0.lanes.backlog.has_larger_than(header)
    }

    /// Whether [`Self::send_compressed`] is likely to work.
    #[doc(hidden)]
    pub fn carries_compressed(&self) -> bool {
        self.0.lanes.carries_compressed()
    }

    /// Like [`Self::carries_compressed`], but waits for the lane, as a block would.
    #[doc(hidden)]
    pub async fn opens_compressed(&self) -> bool {
        self.carries_compressed() || self.with_keepalives(self.0.lanes.opens_compressed()).await
    }

    /// Like [`Self::send_block`], for a block's zstd frame. Returns `None` if the plain block must be sent instead.
    #[doc(hidden)]
    pub async fn send_compressed(
        &self,
        header: BlockHeader,
        frame: &Bytes,
        throttle: Option<&Throttle>,
    ) -> Option<Result<(), SendBlockError>> {
        let compressed = Some(u32::try_from(frame.len()).ok()?);
        self.with_keepalives(self.0.lanes.send(
            BlockAnnouncement { header, compressed },
            frame,
            throttle,
        ))
        .await
    }

    /// Awaits a transfer and sends keep-alives while the link is quiet. Lane traffic causes no QUIC
    /// acknowledgements, and without any the peer would be considered dead.
    pub(super) async fn with_keepalives<T>(&self, sending: impl Future<Output = T>) -> T {
        let mut sending = pin!(sending);
        let mut received = self.datagrams_received();
        let mut interval = KEEPALIVE_INTERVAL;
        loop {
            if let Ok(sent) = timeout(interval, &mut sending).await {
                return sent;
            }
            interval = KEEPALIVE_INTERVAL.max(self.rtt());
            let before = std::mem::replace(&mut received, self.datagrams_received());
            if received == before {
                // If it fails, the link ends.
                let _ = self.try_send(KEEPALIVE_MESSAGE);
            }
        }
    }

    /// Opens a push/pull with its first frame and waits for the answer.
    ///
    /// # Errors
    ///
    /// If no response arrives. This does not close the link.
    pub async fn sync(&self, open: Vec<u8>) -> Result<SyncAnswer, SyncError> {
        push_pull::open(&self.0.connection, open).await
    }

    #[doc(hidden)]
    pub fn close(&self, why: Close) {
        // Closing again would overwrite the peer's reason.
        if self.0.connection.close_reason().is_none() {
            why.close(&self.0.connection);
        }
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.0.connection
    }

    pub(crate) fn queue(&self) -> &Queue {
        &self.0.queue
    }

    pub(crate) fn receiving(&self) -> &Receiving {
        &self.0.receiving
    }

    pub(super) fn lanes(&self) -> &Lanes {
        &self.0.lanes
    }

    pub(crate) fn peer_start(&self) -> StartId {
        self.0.peer_start
    }

    pub(crate) fn since(&self) -> Now {
        self.0.since
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Resolves once `LinkDown` has been reported.
    pub(crate) async fn ended(&self) {
        self.0.ended.cancelled().await;
    }
}
