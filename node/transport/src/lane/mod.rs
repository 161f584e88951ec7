//! Lanes: TCP connections beside a link that carry its blocks.
//!
//! TCP needs at most half of QUIC's CPU time per byte, because the kernel or network card segments and reassembles the
//! data. Blocks therefore use lanes, and fall back to QUIC streams where TCP is blocked. Each end opens a lane for the
//! blocks that it sends, and [further ones](scaling) on a fast path. The certificate must name a linked peer, so a lane
//! needs no admission of its own. A lane ends with its link, or when it has been idle for 10 to 20 s.
//!
//! The TLS handshake selects the protocol: [`framed`], or [`v1`] with the first release and for standard TLS.
//!
//! The receiver discards an unwanted block's bytes. A sender that hears nothing on the link for 150 ms sends a
//! keep-alive. A link's first blocks wait 300 ms for a lane. QUIC streams carry the blocks in flight on a broken lane,
//! and all for a minute after a lane fails.
//!
//! A broken lane's blocks are resent without a notice, which would cancel newer requests.

mod budget;
mod cipher;
mod connection;
mod framed;
#[cfg(any(fuzzing, test))]
pub(crate) mod fuzzing;
mod listen;
mod protocol;
mod queue;
mod receive;
mod records;
mod scaling;
mod send;
mod v1;

pub use self::budget::{LaneBudget, MAX_LANES};
pub(super) use self::cipher::has_fast_aegis;
pub(super) use self::connection::{Lane, LaneHandshaker};
pub(super) use self::listen::listen;
#[cfg(test)]
pub(super) use self::protocol::Stream;
pub(super) use self::queue::Lanes;
pub(super) use self::receive::accept;
pub(super) use self::scaling::LaneScaler;
pub(super) use self::send::open;
