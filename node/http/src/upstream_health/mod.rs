//! The one record of each upstream's health, which all of a node's requests share.
//!
//! A slow request is no evidence against its server. If something could stand in for a late answer, the node asks a
//! *question* that concerns no content, on a new connection (`client/health_probe.rs`). The server is down once it has
//! stayed silent for long enough (`probe_schedule.rs`). A question that fails only continues the silence, because a server may
//! refuse a second connection and still answer on the first. Any answer to any request ends the silence, and also the
//! entry in the list of problems (`incidents.rs`).

mod incidents;
mod probe_schedule;

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::{HeaderMap, StatusCode};
use parking_lot::Mutex;

pub use self::incidents::{Incident, Incidents, Occurrences};
pub use self::probe_schedule::{FallbackTimeout, StopWaitingReason};
pub(crate) use self::probe_schedule::{PERIOD, ProbeSchedule, ProbeStage};
use crate::origin::Origin;
use crate::response_class::classify;

/// The limit on upstreams that are watched. A further one replaces the one that was asked longest ago.
const MAX_WATCHED: usize = 256;

/// What a node knows about its upstreams. One that has never been late or down has no entry.
#[derive(Debug, Default)]
pub(crate) struct Health {
    watches: Mutex<BTreeMap<Origin, ProbeSchedule>>,
    pub(crate) incidents: Arc<Incidents>,
}

impl Health {
    /// Reads or changes the entry of `origin`, which this creates if necessary.
    pub(crate) fn watch<T>(
        &self,
        origin: &Origin,
        change: impl FnOnce(&mut ProbeSchedule) -> T,
    ) -> T {
        let mut watches = self.watches.lock();
        if watches.len() >= MAX_WATCHED && !watches.contains_key(origin) {
            let oldest = watches.iter().min_by_key(|(_, watch)| watch.asked());
            if let Some(oldest) = oldest.map(|(origin, _)| origin.clone()) {
                watches.remove(&oldest);
            }
        }
        change(watches.entry(origin.clone()).or_default())
    }

    /// Records a response that does not [say](says_down) that the server is down.
    pub(crate) fn answered(&self, origin: &Origin, status: StatusCode) {
        if let Some(watch) = self.watches.lock().get_mut(origin) {
            watch.answered();
        }
        let has_failed = classify(status, &HeaderMap::new()).is_outage();
        if !has_failed && !self.incidents.is_empty() {
            self.incidents
                .end(Incident::Down, &origin.authority.to_string());
        }
    }
}

/// Whether a status concerns the whole server, and not only one request.
pub(crate) const fn says_down(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}
