//! A pool of idle connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::client::Connection;
use super::origin::Origin;
use crate::upstream_health::FallbackTimeout;

/// Maximum number of idle connections per origin. The parts of a wide read end at about the same time.
const MAX_PER_ORIGIN: usize = 128;
/// How often a request that is still connecting looks for an idle connection.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between sweeps for expired connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct IdleConnections {
    connections: BTreeMap<Origin, Vec<Connection>>,
    /// Whether the expiry task is running.
    is_watched: bool,
}

/// Idle connections by origin. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Pool {
    idle: Arc<Mutex<IdleConnections>>,
}

impl Pool {
    /// Takes the most recently used connection to `origin` that still appears open.
    pub(super) fn take(&self, origin: &Origin) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let connections = idle.connections.get_mut(origin)?;
        while let Some(connection) = connections.pop() {
            if connection.is_ready() {
                return Some(connection);
            }
        }
        None
    }

    /// Waits for a connection that another request leaves, for a request whose own is slow to open.
    pub(super) async fn take_late(&self, origin: &Origin) -> Connection {
        sleep(FallbackTimeout::LATE).await;
        loop {
            if let Some(connection) = self.take(origin) {
                return connection;
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Adds a connection that is ready for a request.
    pub(super) fn keep(&self, origin: Origin, connection: Connection) {
        keep(&self.idle, origin, connection);
    }

    /// Adds a connection once its response has been read, if it is still open.
    pub(super) fn keep_when_ready(&self, origin: Origin, mut connection: Connection) {
        let idle = Arc::downgrade(&self.idle);
        tokio::spawn(async move {
            if connection.is_done().await
                && let Some(idle) = idle.upgrade()
            {
                keep(&idle, origin, connection);
            }
        });
    }

    /// Closes all idle connections to `origin`.
    pub(super) fn clear(&self, origin: &Origin) {
        self.idle.lock().connections.remove(origin);
    }
}

fn keep(idle: &Arc<Mutex<IdleConnections>>, origin: Origin, connection: Connection) {
    let mut all = idle.lock();
    if !all.is_watched {
        all.is_watched = true;
        tokio::spawn(expire(Arc::downgrade(idle)));
    }
    let connections = all.connections.entry(origin).or_default();
    if connections.len() < MAX_PER_ORIGIN {
        connections.push(connection);
    }
}

/// Closes expired connections periodically, until the pool is empty.
async fn expire(idle: Weak<Mutex<IdleConnections>>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(idle) = idle.upgrade() else {
            return;
        };
        let mut all = idle.lock();
        all.connections.retain(|_, connections| {
            connections.retain(Connection::is_ready);
            !connections.is_empty()
        });
        if all.connections.is_empty() {
            all.is_watched = false;
            return;
        }
    }
}
