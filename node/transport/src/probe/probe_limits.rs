//! Limits the visits that a node serves, and remembers the nodes that came with another cluster key.

use std::collections::VecDeque;
use std::net::SocketAddr;

use parking_lot::Mutex;
use quinn::Connection;
use tokio::sync::Semaphore;

use crate::connection::key_proof::AdmissionError;
use crate::crypto::tls::PROBE_PROTOCOL;
use crate::streams::request_reply;

/// The limit on visits that a node serves at once. It hangs up on further ones.
const MAX_VISITS: usize = 8;
/// The limit on remembered addresses of nodes with another key.
const MAX_STRANGERS: usize = 16;

/// The state of the accepting side.
#[derive(Debug)]
pub(crate) struct IncomingProbes {
    pub(super) permits: Semaphore,
    pub(super) strangers: Mutex<VecDeque<SocketAddr>>,
}

impl IncomingProbes {
    pub(crate) fn new() -> Self {
        Self {
            permits: Semaphore::new(MAX_VISITS),
            strangers: Mutex::default(),
        }
    }

    /// Remembers the address of a node that was not admitted because of its key.
    pub(crate) fn note_refusal(&self, connection: &Connection, error: &AdmissionError) {
        if matches!(error, AdmissionError::WrongClusterKey) && !is_visit(connection) {
            let addr = crate::net::demux::canonical(connection.remote_address());
            let mut strangers = self.strangers.lock();
            strangers.retain(|known| *known != addr);
            strangers.push_front(addr);
            strangers.truncate(MAX_STRANGERS);
        }
    }
}

/// Whether the handshake has chosen the protocol of visits.
pub(crate) fn is_visit(connection: &Connection) -> bool {
    request_reply::speaks(connection, PROBE_PROTOCOL)
}
