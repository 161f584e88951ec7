//! The queue of incoming events.
//!
//! All events share one bounded queue, which preserves their order: a link's blocks come before its `LinkDown`. Queued
//! blocks are also limited in bytes, so they delay messages only briefly. Gossip overtakes a long queue, because members
//! would otherwise take a busy node for dead.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_gossip::PeerId;
use dfnode_tracker::BlockDigest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::link::Link;
use crate::blocks::header::BlockHeader;
use crate::connection::close::Close;
use crate::crypto::seal::PacketKind;
use crate::streams::push_pull::SyncReply;

/// The queue's capacity. When it is full, links wait and packets are dropped.
const MAX_WAITING: usize = 4096;
/// The part of the queue that packets may not use, because they have no flow control.
const KEPT_FROM_PACKETS: usize = MAX_WAITING / 4;
/// With more events waiting than this, gossip uses a queue of its own.
const LONG_QUEUE: usize = 128;
/// The capacity of that queue. Further packets wait with the other events.
const MAX_OVERTAKING: usize = 256;

/// An event from the network.
#[derive(Debug)]
pub enum Arrival {
    /// A sealed packet: whole, authentic, not seen before.
    Packet {
        /// The state machine that it is for.
        kind: PacketKind,
        /// The claimed sender. Any holder of the cluster key can claim any id.
        from: PeerId,
        /// Where it came from.
        addr: SocketAddr,
        /// Its body.
        bytes: Bytes,
    },
    /// A peer is linked. For each peer, this and `LinkDown` alternate.
    LinkUp(Link),
    /// A peer's link ended. All of its events precede this one.
    LinkDown {
        /// The peer.
        peer: PeerId,
    },
    /// A message on a link.
    Message {
        /// The sender.
        from: PeerId,
        /// Its bytes.
        bytes: Bytes,
    },
    /// A block is arriving. Reported at its start, then at most every 100 ms.
    Flow {
        /// The sender.
        from: PeerId,
        /// The block's header, as sent by the peer.
        header: BlockHeader,
    },
    /// A complete block arrived. It has not been verified.
    Block {
        /// The sender.
        from: PeerId,
        /// The block's header, as sent by the peer.
        header: BlockHeader,
        /// Its bytes.
        body: Bytes,
        /// Their digest.
        digest: BlockDigest,
        /// The block's memory reservation, released on drop.
        room: BlockPermit,
    },
    /// A complete block arrived compressed. It has not been decoded.
    Compressed {
        /// The sender.
        from: PeerId,
        /// The block's header, with its plain length.
        header: BlockHeader,
        /// The zstd frame, which is shorter than the block.
        frame: Bytes,
        /// The block's memory reservation, released on drop.
        room: BlockPermit,
    },
    /// A peer opens a push/pull.
    Sync {
        /// The sender.
        from: PeerId,
        /// The first frame.
        open: Bytes,
        /// The handle for the response.
        reply: SyncReply,
    },
}

struct QueuedArrival {
    arrival: Arrival,
    /// A message's memory reservation, released when the event loop receives it.
    _permit: Option<OwnedSemaphorePermit>,
}

/// A block's reservation in the memory budget for incoming blocks.
#[derive(Debug)]
pub struct BlockPermit {
    _of_all: OwnedSemaphorePermit,
    _of_link: OwnedSemaphorePermit,
}

/// One link's share of the memory budget, so that no peer can exhaust it.
#[derive(Debug)]
pub(crate) struct LinkBudget(Arc<Semaphore>);

impl Default for LinkBudget {
    fn default() -> Self {
        Self(Arc::new(units(MAX_LINK_ROOM_BYTES)))
    }
}

/// The sending side of the queue.
#[derive(Clone)]
pub(crate) struct EventSender {
    queue: mpsc::Sender<QueuedArrival>,
    overtaking: mpsc::Sender<Arrival>,
    room: Arc<Semaphore>,
    message_room: Arc<Semaphore>,
}

/// The receiving side of the event queue. Dropping it stops the transport.
pub struct Incoming {
    queue: mpsc::Receiver<QueuedArrival>,
    overtaking: mpsc::Receiver<Arrival>,
    _stop: tokio_util::sync::DropGuard,
}

/// Bytes of blocks that may be in flight to the node's loop, over all links.
const MAX_BLOCK_ROOM_BYTES: usize = 128 * 1024 * 1024;
/// The budget of one link. It covers all maximum-size blocks requested from one peer at a time; otherwise they would
/// fill the link's receive window and hold up messages.
const MAX_LINK_ROOM_BYTES: usize = MAX_BLOCK_ROOM_BYTES / 2;
/// Bytes of messages and push/pulls that may wait for the node's loop.
const MAX_MESSAGE_ROOM_BYTES: usize = 64 * 1024 * 1024;
const ROOM_UNIT_BYTES: u32 = 1024;

/// Creates the queue. Dropping its receiver stops the transport.
pub(crate) fn queue(stop: tokio_util::sync::DropGuard) -> (EventSender, Incoming) {
    let (sender, receiver) = mpsc::channel(MAX_WAITING);
    let overtaking = mpsc::channel(MAX_OVERTAKING);
    let arrivals = EventSender {
        queue: sender,
        overtaking: overtaking.0,
        room: Arc::new(units(MAX_BLOCK_ROOM_BYTES)),
        message_room: Arc::new(units(MAX_MESSAGE_ROOM_BYTES)),
    };
    let incoming = Incoming {
        queue: receiver,
        overtaking: overtaking.1,
        _stop: stop,
    };
    (arrivals, incoming)
}

impl EventSender {
    /// Queues an event, waiting for capacity. Fails if the receiver is gone.
    pub(crate) async fn send(&self, arrival: Arrival) -> Result<(), Close> {
        let room = match arrival.message_bytes() {
            0 => None,
            bytes => Some(take(&self.message_room, bytes).await?),
        };
        let waiting = QueuedArrival {
            arrival,
            _permit: room,
        };
        self.queue.send(waiting).await.map_err(|_| Close::Shutdown)
    }

    /// Queues a packet, or drops it if the queue is nearly full.
    pub(crate) fn offer_packet(&self, packet: Arrival) {
        let is_gossip =
            matches!(packet, Arrival::Packet { kind, .. } if kind == PacketKind::Gossip);
        if is_gossip
            && MAX_WAITING - self.queue.capacity() > LONG_QUEUE
            && let Ok(place) = self.overtaking.try_reserve()
        {
            place.send(packet);
        } else if self.queue.capacity() > KEPT_FROM_PACKETS {
            // Packets are unreliable, so dropping one is fine.
            let _ = self.queue.try_send(QueuedArrival {
                arrival: packet,
                _permit: None,
            });
        }
    }

    /// Reserves memory for a block of `length` bytes, from the link's `share` and from the total.
    pub(crate) async fn permit_for(
        &self,
        share: &LinkBudget,
        length: u32,
    ) -> Result<BlockPermit, Close> {
        // Take the link's share first, so that waiting for it does not block other links.
        let of_link = take(&share.0, length as usize).await?;
        let of_all = take(&self.room, length as usize).await?;
        Ok(BlockPermit {
            _of_all: of_all,
            _of_link: of_link,
        })
    }
}

impl Arrival {
    /// The bytes that count against the memory budget for messages.
    fn message_bytes(&self) -> usize {
        match self {
            Self::Message { bytes, .. } => bytes.len(),
            Self::Sync { open, .. } => open.len(),
            Self::Packet { .. }
            | Self::LinkUp(_)
            | Self::LinkDown { .. }
            | Self::Flow { .. }
            | Self::Block { .. }
            | Self::Compressed { .. } => 0,
        }
    }
}

const fn units(bytes: usize) -> Semaphore {
    Semaphore::const_new(bytes / ROOM_UNIT_BYTES as usize)
}

async fn take(room: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, Close> {
    let units = u32::try_from(bytes)
        .unwrap_or(u32::MAX)
        .div_ceil(ROOM_UNIT_BYTES);
    Arc::clone(room)
        .acquire_many_owned(units)
        .await
        .map_err(|_| Close::Shutdown)
}

impl Incoming {
    /// Receives the next event, or `None` once the transport has shut down. Cancel safe.
    pub async fn recv(&mut self) -> Option<Arrival> {
        // The choice is random, so that a flood of gossip does not hold up the rest.
        tokio::select! {
            Some(packet) = self.overtaking.recv() => Some(packet),
            waiting = self.queue.recv() => waiting.map(|waiting| waiting.arrival),
        }
    }

    /// Returns the next event if one is queued.
    pub fn try_recv(&mut self) -> Option<Arrival> {
        let packet = self.overtaking.try_recv().ok();
        packet.or_else(|| self.queue.try_recv().ok().map(|waiting| waiting.arrival))
    }
}

impl std::fmt::Debug for EventSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Arrivals")
    }
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Incoming")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dfnode_tracker::MAX_BLOCK_BYTES;
    use dfnode_tracker::wire::MAX_MESSAGE_BYTES;
    use tokio::time::timeout;

    use super::*;

    const SOON: Duration = Duration::from_millis(50);

    fn new_queue() -> (EventSender, Incoming) {
        queue(tokio_util::sync::CancellationToken::new().drop_guard())
    }

    #[tokio::test]
    async fn one_link_cannot_exhaust_block_memory() {
        let (arrivals, _incoming) = new_queue();
        let (greedy, other) = (LinkBudget::default(), LinkBudget::default());
        let mut held = Vec::new();
        while let Ok(room) = timeout(SOON, arrivals.permit_for(&greedy, MAX_BLOCK_BYTES)).await {
            held.push(room.unwrap());
        }
        let bytes = held.len() * MAX_BLOCK_BYTES as usize;
        assert_eq!(bytes, MAX_LINK_ROOM_BYTES);
        for _ in 0..held.len() {
            let room = timeout(SOON, arrivals.permit_for(&other, MAX_BLOCK_BYTES)).await;
            held.push(room.expect("there is room for others").unwrap());
        }
        held.remove(0);
        let room = timeout(SOON, arrivals.permit_for(&greedy, MAX_BLOCK_BYTES)).await;
        assert!(room.is_ok(), "what was let go is there again");
    }

    #[tokio::test]
    async fn messages_that_wait_are_bounded_in_bytes() {
        let (arrivals, mut incoming) = new_queue();
        let from = PeerId::from_bytes([1; 32]);
        let bytes = Bytes::from(vec![0; MAX_MESSAGE_BYTES]);
        let send = async || {
            let bytes = bytes.clone();
            timeout(SOON, arrivals.send(Arrival::Message { from, bytes })).await
        };
        for _ in 0..MAX_MESSAGE_ROOM_BYTES / MAX_MESSAGE_BYTES {
            assert!(send().await.is_ok());
        }
        assert!(send().await.is_err());
        assert!(incoming.try_recv().is_some());
        assert!(send().await.is_ok());
    }

    #[tokio::test]
    async fn gossip_overtakes_a_full_queue() {
        let (arrivals, mut incoming) = new_queue();
        for kind in
            std::iter::repeat_n(PacketKind::Tracker, MAX_WAITING).chain([PacketKind::Gossip])
        {
            arrivals.offer_packet(Arrival::Packet {
                kind,
                from: PeerId::from_bytes([1; 32]),
                addr: ([127, 0, 0, 1], 1).into(),
                bytes: Bytes::new(),
            });
        }
        let mut before = 0;
        while matches!(incoming.recv().await, Some(Arrival::Packet { kind, .. }) if kind == PacketKind::Tracker)
        {
            before += 1;
            assert!(before < LONG_QUEUE);
        }
    }
}
