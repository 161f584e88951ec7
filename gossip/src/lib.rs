//! Membership, failure detection and event dissemination as a sans-IO state machine.
//!
//! Pass inputs and the current time to [`Gossip`] ([`handle_datagram`](Gossip::handle_datagram),
//! [`handle_timeout`](Gossip::handle_timeout) and so on), drain [`poll_output`](Gossip::poll_output), then wait for
//! [`poll_timeout`](Gossip::poll_timeout) or the next input. Runs are deterministic for a given seed and inputs.
//!
//! `swim` wraps foca and reconciles conflicting views of which members are down. `roster` lists the live members.
//! `slots` stores the latest events, `broadcast` relays them, and `outbox` rate-limits our own. `wire` does all
//! encoding. `gossip` only connects these modules. `docs/internals/protocol-gossip.md` has the format.

mod broadcast;
mod config;
mod error;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod gossip;
mod labels;
mod member;
mod now;
mod outbox;
mod output;
mod peer_id;
mod published_event;
mod roster;
mod slots;
mod swim;
mod wire;

pub use broadcast::MAX_BACKLOG;
pub use config::Config;
pub use error::{PublishError, Violation};
pub use gossip::{Footprint, Gossip};
pub use labels::{InvalidZone, Labels, MAX_ZONE_BYTES, Zone};
pub use member::{MAX_ADDRS, Member, Rival};
pub use now::Now;
pub use output::{Output, SignRequestId};
pub use peer_id::{ParsePeerIdError, PeerId};
pub use published_event::{Event, EventKind, MAX_BODY_BYTES, Subject};
pub use slots::{MAX_SLOTS, MAX_SLOTS_PER_ORIGIN, MAX_SLOTS_PER_SUBJECT};
pub use wire::datagram_sender;

/// Maximum length of an [`Output::Datagram`]. With the seal and the headers of IPv6 and UDP it stays below the 1280
/// bytes that every IPv6 link carries.
pub const MAX_DATAGRAM_BYTES: usize = 1164;

/// Maximum length of one event on the wire, keys and signature included.
pub const MAX_ITEM_BYTES: usize = 512;

/// Maximum length of one push/pull message.
pub const MAX_SYNC_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of known members, including dead ones that are still remembered.
pub const MAX_MEMBERS: usize = 20_000;
