//! How long a failing source is retried, by a coordinator and by a download that needs none.

use std::time::Duration;

use crate::file::meta::SourceFailure;

/// A task fails after this many consecutive failures without any data.
pub const MAX_FAILURES: u32 = 5;
/// A task fails after this long without data, regardless of the failure count. A single read times out after five
/// minutes.
pub const NO_BYTE_TIMEOUT: Duration = Duration::from_secs(290);
/// Minimum time to keep retrying once the version is known. Otherwise a network outage of a few seconds would make
/// every reader fall back to downloading its own copy.
pub const MIN_RETRY_TIME: Duration = Duration::from_secs(15);
/// The backoff after the first transient failure. It doubles with each further failure.
pub const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
/// Maximum number of times that the backoff doubles.
pub const MAX_DOUBLINGS: u32 = 3;
/// The task fails if the source's `Retry-After` exceeds this.
pub const MAX_RETRY_AFTER: Duration = Duration::from_mins(1);

/// Ends the text of a failure in which nothing was heard of the source. A text passes through coordinators of all releases.
const GAP: &str = "; check the address and the network";

impl SourceFailure {
    /// The failure of a request that found no way to its source.
    #[doc(hidden)]
    pub fn gap(cause: &str) -> Self {
        let what = format!("{cause}{GAP}");
        Self::Transient { what }
    }

    /// Whether this is such a failure. A download that has made progress outlasts them for [`NO_BYTE_TIMEOUT`].
    #[doc(hidden)]
    pub fn is_gap(&self) -> bool {
        matches!(self, Self::Transient { what } if what.ends_with(GAP))
    }
}
