//! Keeps the connections of finished downloads for the next ones.

use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_node::ambient::Clock;
use dfnode_node::control::Client;
use parking_lot::Mutex;

/// How long a connection is kept. This is two of a session's pauses after a lost node, so that the connections to a
/// stopping node cannot use up its attempts.
const MAX_IDLE: Duration = Duration::from_millis(200);

/// The idle connections to a node. Clones share them, so a download need not wait for another that looks for a node.
#[derive(Debug, Clone, Default)]
pub(in crate::get) struct IdleConnections(Arc<Mutex<Pool>>);

#[derive(Debug, Default)]
struct Pool {
    /// The connections, each with the time at which it became idle.
    clients: Vec<(Now, Client)>,
    is_closed: bool,
}

impl IdleConnections {
    pub(in crate::get) fn keep(&self, client: Client) {
        let mut pool = self.0.lock();
        if !pool.is_closed {
            pool.clients.push((Clock::now(), client));
        }
    }

    pub(in crate::get) fn take(&self) -> Option<Client> {
        let (clients, now) = (&mut self.0.lock().clients, Clock::now());
        clients.retain(|(since, _)| now.saturating_since(*since) < MAX_IDLE);
        clients.pop().map(|(_, client)| client)
    }

    /// Drops the connections, and keeps none from now on.
    pub(in crate::get) fn close(&self) {
        let mut pool = self.0.lock();
        pool.clients.clear();
        pool.is_closed = true;
    }
}
