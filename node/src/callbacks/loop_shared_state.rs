//! What the driver's loop tells the rest of the program.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use dfnode_gossip::PeerId;
use dfnode_http::Incidents;
use tokio::sync::{Mutex, Notify, mpsc};

use crate::bypassed_versions::UncachedResponses;
use crate::callbacks::file_counts::FileCountCorrector;
use crate::callbacks::loop_heartbeat::LoopHeartbeat;
use crate::callbacks::packed_files::PackedFileActions;
use crate::callbacks::pin_holders::Holders;
use crate::telemetry::counters::Counter;
use crate::telemetry::display_names::HostAndUserNames;
use crate::telemetry::journal::Journal;
use crate::telemetry::log_bursts::Bursts;
use crate::telemetry::round_trips::PeerRoundTrips;

/// The limit on hints that wait for the program. Further ones are dropped, like any packet.
const MAX_WAITING_HINTS: usize = 256;

/// Carries news between the driver's loop and the program.
#[derive(Debug)]
pub(crate) struct LoopSharedState {
    pub(crate) members: Notify,
    /// Signals that a version is whole while an earlier one is held.
    pub(crate) successors: Notify,
    pub(crate) holders: OnceLock<Box<dyn Holders>>,
    pub(crate) file_counts: OnceLock<Box<dyn FileCountCorrector>>,
    pub(crate) unpacker: OnceLock<Box<dyn PackedFileActions>>,
    pub(crate) names: HostAndUserNames,
    pub(crate) journal: Journal,
    pub(crate) uncached: UncachedResponses,
    /// The bytes of the blocks that a parent cluster has supplied.
    pub(crate) from_parent: Counter,
    pub(crate) distances: PeerRoundTrips,
    pub(crate) incidents: Arc<Incidents>,
    pub(crate) bursts: Bursts,
    pub(crate) heartbeat: LoopHeartbeat,
    pub(crate) hints: mpsc::Sender<(PeerId, Bytes)>,
    pub(crate) waiting_hints: Mutex<mpsc::Receiver<(PeerId, Bytes)>>,
}

impl LoopSharedState {
    pub(crate) fn new(incidents: Arc<Incidents>) -> Self {
        let (hints, waiting) = mpsc::channel(MAX_WAITING_HINTS);
        Self {
            members: Notify::new(),
            successors: Notify::new(),
            holders: OnceLock::new(),
            file_counts: OnceLock::new(),
            unpacker: OnceLock::new(),
            names: HostAndUserNames::default(),
            journal: Journal::default(),
            uncached: UncachedResponses::new(),
            from_parent: Counter::default(),
            distances: PeerRoundTrips::default(),
            incidents,
            bursts: Bursts::default(),
            heartbeat: LoopHeartbeat::default(),
            hints,
            waiting_hints: Mutex::new(waiting),
        }
    }
}
