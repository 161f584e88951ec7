//! Protocol violations and publishing errors.

use crate::published_event::MAX_BODY_BYTES;

/// A peer violated the protocol. Our state is still consistent, and any valid parts of the message were applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The bytes do not follow the layout.
    #[error("malformed {0}")]
    Malformed(&'static str),
    /// The message is longer than its kind may be.
    #[error("message of {length} bytes, at most {limit} allowed")]
    TooLarge {
        /// The received length in bytes.
        length: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The peer speaks a version of the protocol that we do not.
    #[error("unknown protocol version {0}")]
    UnknownVersion(u8),
    /// A message of another kind was expected.
    #[error("unexpected message kind {0}")]
    UnexpectedKind(u8),
    /// The sender named in the message is not the authenticated peer, or is this node.
    #[error("the message names the wrong sender")]
    SenderMismatch,
    /// The peer passed on an event whose signature does not verify; honest peers check first.
    #[error("an event's signature does not verify")]
    BadSignature,
    /// The cluster is full: the sender is unknown and there is no room for one more member.
    #[error("the member limit is reached")]
    TooManyMembers,
}

/// An event was not published; nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// The body is longer than [`MAX_BODY_BYTES`].
    #[error("an event's body of {length} bytes, at most {MAX_BODY_BYTES} allowed")]
    BodyTooLarge {
        /// The body's length in bytes.
        length: usize,
    },
    /// This node has reached its slot limit. Withdraw some events first.
    #[error("this node has reached its event slot limit")]
    TooManySlots,
    /// Too many events wait for their signature. Try again once some are signed.
    #[error("too many events wait for a signature")]
    TooManyUnsigned,
    /// The node has left the cluster.
    #[error("the node has left the cluster")]
    Left,
}
