//! Timeouts for sources.

use std::time::Duration;

use dfnode_http::CONNECT_LIMIT;

/// Timeouts for sources. Time spent waiting for local receivers and rate limits does not count.
///
/// There is no minimum rate: a slow source still makes progress, and received bytes are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    /// Connect timeout. Default: 150 s.
    pub connect: Duration,
    /// Timeout for the response head. It is long because some servers build an archive first. Default: 5 min.
    pub answer: Duration,
    /// Timeout for the next byte of a body. Default: 5 min.
    pub silence: Duration,
    /// Replaces `silence` once a resumable body has delivered bytes, since the connection may be dead. Default: 15 s.
    ///
    /// A node keeps the connection, and asks for the rest on another one as well.
    pub stall: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            connect: CONNECT_LIMIT,
            answer: Duration::from_mins(5),
            silence: Duration::from_mins(5),
            stall: Duration::from_secs(15),
        }
    }
}
