//! One controller for each server decides how many requests this host has open there.
//!
//! Parts, files, packs, listings and authorizations all pass its [`Gate`]. The `controller` is a pure state machine that is
//! handed the time. It has two halves: `rates` and `concurrency_levels` find the width that pays, and `admission` the
//! width that the server allows. `cold_cache` finds servers at which each range costs a copy. `request_gate` makes
//! requests wait, `response_meter` reports their bytes, and `fair_share` divides the width among long reads.
//!
//! A server includes those that it redirects to. Each host has its own controllers.

mod admission;
mod cold_cache;
mod concurrency_levels;
mod controller;
mod fair_share;
mod rates;
mod request_gate;
mod response_meter;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::Instant;
use url::{Position, Url};

pub use self::admission::{AnsweredBy, Urgency};
pub(crate) use self::concurrency_levels::TargetConcurrency;
use self::controller::Controller;
pub(crate) use self::controller::MAX_WEB_CONNECTIONS;
use self::fair_share::HostReservations;
pub(crate) use self::fair_share::{ReadAllowance, ReadResources, ReservationGuard};
use self::request_gate::Permit;
pub(crate) use self::request_gate::is_refusal;
pub use self::request_gate::{Gate, RequestOutcome};
pub(crate) use self::response_meter::ResponseMeter;

/// Beyond this many servers, those without a request are forgotten, unless they have lately refused one.
const MAX_SERVERS: usize = 256;
/// Beyond this many, those are forgotten too.
const MAX_STRICT_SERVERS: usize = 1024;

/// Returns the operator's limit on the connections for a request with this URL.
pub type ConnectionCaps = Box<dyn Fn(&Url) -> Option<usize> + Send + Sync>;

/// The number of requests that wait for their turn, for each download that has any.
type QueuedDownloads = Mutex<BTreeMap<[u8; 32], usize>>;

/// The controllers of all servers.
#[derive(Default)]
pub(crate) struct ServerControllers {
    all: Mutex<BTreeMap<String, Arc<Server>>>,
    memory: Arc<HostReservations>,
    caps: RwLock<Option<ConnectionCaps>>,
    queued: Arc<QueuedDownloads>,
}

impl ServerControllers {
    /// The server of a web `url`.
    pub(crate) fn of(&self, url: &Url) -> Arc<Server> {
        let name = &url[Position::BeforeHost..Position::AfterPort];
        let mut all = self.all.lock();
        if let Some(server) = all.get(name) {
            return Arc::clone(server);
        }
        if all.len() >= MAX_SERVERS {
            let (now, has_room) = (Instant::now(), all.len() < MAX_STRICT_SERVERS);
            let is_strict = |it: &Server| it.controller.lock().admission.has_limits(now);
            all.retain(|_, it| Arc::strong_count(it) > 1 || has_room && is_strict(it));
        }
        let server = Arc::new(Server {
            name: name.to_owned(),
            controller: Mutex::default(),
            memory: Arc::clone(&self.memory),
            queued: Arc::clone(&self.queued),
            served_path: Mutex::default(),
        });
        all.insert(name.to_owned(), Arc::clone(&server));
        server
    }

    pub(crate) fn is_queued(&self, download: &[u8; 32]) -> bool {
        self.queued.lock().contains_key(download)
    }

    pub(crate) fn set_caps(&self, caps: Option<ConnectionCaps>) {
        *self.caps.write() = caps;
    }

    /// The lowest cap of any of the `urls` that name one request.
    pub(crate) fn cap(&self, urls: [&Url; 2]) -> usize {
        let caps = self.caps.read();
        let found = caps.iter().flat_map(|cap_of| urls.map(cap_of)).flatten();
        found.min().unwrap_or(usize::MAX)
    }
}

impl fmt::Debug for ServerControllers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Servers(…)")
    }
}

/// What is known of one server.
pub(crate) struct Server {
    name: String,
    controller: Mutex<Controller<oneshot::Sender<Permit>>>,
    memory: Arc<HostReservations>,
    queued: Arc<QueuedDownloads>,
    /// The caller and the path of the request that was served last.
    served_path: Mutex<(u64, String)>,
}

impl Server {
    /// Whether further connections are known to pay, while few reads are under way.
    pub(crate) fn pays(&self) -> bool {
        self.controller.lock().rates.pays(Instant::now())
    }

    /// When the server last sent a byte of any body.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.controller.lock().rates.heard
    }

    /// Notes that an object store gives this server's content.
    pub(crate) fn note_store(&self) {
        self.controller.lock().is_store = true;
    }

    /// The time after which the first byte of a range that does not begin its file is late.
    pub(crate) fn range_patience(&self) -> Duration {
        self.controller
            .lock()
            .range_patience()
            .unwrap_or(Duration::MAX)
    }

    /// Notes that such a byte is late after this `wait`, so that the server may be a cache that lacks the file.
    pub(crate) fn note_late_range(&self, wait: Duration) {
        self.controller.lock().on_late_range(Instant::now(), wait);
    }

    /// Whether a late range at `offset` is worth more than this `wait`, because it may yet show that it was late by chance.
    pub(crate) fn may_be_chance(&self, wait: Duration, offset: u64) -> bool {
        let controller = self.controller.lock();
        let to_reach = controller.rates.time_for(offset);
        controller
            .cold_cache
            .may_be_chance(Instant::now(), wait, to_reach)
    }

    /// Notes the first byte of a range at `offset`. Returns whether it was late, but calls for a second trial.
    pub(crate) fn note_first_byte(&self, wait: Duration, offset: u64) -> bool {
        self.controller
            .lock()
            .on_first_byte(Instant::now(), wait, offset)
    }

    /// How long such a cache may take to reach `offset`. It is zero if the server does not seem to be one.
    pub(crate) fn time_to_reach(&self, offset: u64) -> Duration {
        self.controller.lock().time_to_reach(Instant::now(), offset)
    }
}
