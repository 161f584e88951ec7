//! Limits a node's lanes, and counts the times that blocks had to do without one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_base::metrics::MetricRow;
use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limit on all lanes in both directions, if the process may open enough files. Further blocks use the links.
pub const MAX_LANES: usize = 2048;
/// Lanes may take one of this many file descriptors.
const DESCRIPTOR_SHARE: u64 = 4;

/// The places for a node's lanes.
#[derive(Debug)]
pub struct LaneBudget {
    limit: usize,
    permits: Arc<Semaphore>,
    refused: AtomicU64,
    fallbacks: AtomicU64,
}

impl LaneBudget {
    pub(super) fn of_process() -> Self {
        Self::new(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }

    fn new(descriptors: u64) -> Self {
        let share = usize::try_from(descriptors / DESCRIPTOR_SHARE).unwrap_or(usize::MAX);
        let limit = share.min(MAX_LANES);
        Self {
            limit,
            permits: Arc::new(Semaphore::new(limit)),
            refused: AtomicU64::new(0),
            fallbacks: AtomicU64::new(0),
        }
    }

    /// How many lanes the node may have.
    pub const fn limit(&self) -> usize {
        self.limit
    }

    /// How many lanes the limit has prevented.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// The counters for `/metrics`.
    pub fn rows(&self) -> Vec<MetricRow> {
        vec![
            (
                "peer_connections_refused",
                "TCP connections to or from peers that exceeded this host's limit",
                self.refused(),
            ),
            (
                "udp_fallbacks",
                "Times that the blocks for a peer moved to UDP for a minute, because TCP failed or was refused",
                self.fallbacks.load(Ordering::Relaxed),
            ),
        ]
    }

    pub(crate) fn permit(&self) -> io::Result<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().map_err(|_| {
            self.refused.fetch_add(1, Ordering::Relaxed);
            io::Error::other("there are too many lanes")
        })
    }

    pub(super) fn count_fallback(&self) {
        self.fallbacks.fetch_add(1, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn taken(&self) -> usize {
        self.limit - self.permits.available_permits()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_that_on_open_files() {
        for (descriptors, lanes) in [(1024, 256), (4096, 1024), (u64::MAX, MAX_LANES)] {
            let budget = LaneBudget::new(descriptors);
            let permits: Vec<_> = std::iter::from_fn(|| budget.permit().ok()).collect();
            assert_eq!((permits.len(), budget.refused()), (lanes, 1));
        }
    }
}
