//! Outputs of the state machine.

use bytes::Bytes;

use crate::{Event, EventKind, Member, PeerId, Subject};

/// Identifies a signature request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SignRequestId(pub(crate) u64);

/// An action or notification for the driver. Outputs are returned in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Seal these bytes (at most [`MAX_DATAGRAM_BYTES`](crate::MAX_DATAGRAM_BYTES)) and send them.
    Datagram {
        /// The recipient.
        to: Member,
        /// The payload.
        bytes: Bytes,
    },
    /// A member joined.
    Up(Member),
    /// A member has a new generation, new addresses or new labels.
    Changed(Member),
    /// A member left or died.
    Down(PeerId),
    /// Another node's slot has new content.
    Event(Event),
    /// A slot is empty: withdrawn, ended by a [`EventKind::FileRemove`], evicted, or its origin has been down for too
    /// long.
    Removed {
        /// The node that published the event.
        origin: PeerId,
        /// The event's subject.
        subject: Subject,
        /// The event's type.
        kind: EventKind,
    },
    /// It is time for a push/pull with this member: open a stream to it and drive `sync_*`.
    ///
    /// The member may be one that we think is down, so that partitions heal.
    SyncWith(Member),
    /// Sign these bytes with the node's key and hand the result to
    /// [`Gossip::handle_signature`](crate::Gossip::handle_signature).
    Sign {
        /// The id to pass back with the signature.
        request: SignRequestId,
        /// The bytes to sign.
        bytes: Vec<u8>,
    },
    /// Our own record changed: store its generation.
    Renewed(Member),
}
