//! Reports the bytes of one response to its server's controller.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Server;
use super::rates::Burst;
use crate::events::SourceEvent;

/// Measures one response, from its request until this is dropped.
pub(crate) struct ResponseMeter {
    pub(crate) server: Arc<Server>,
    asked: Instant,
    last: Mutex<Option<Burst>>,
}

impl ResponseMeter {
    pub(crate) fn new(server: Arc<Server>) -> Self {
        Self {
            server,
            asked: Instant::now(),
            last: Mutex::default(),
        }
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.last.lock().is_some()
    }

    pub(crate) fn see(&self, event: &SourceEvent) {
        if let SourceEvent::Bytes(bytes) = event {
            let (mut controller, mut last) = (self.server.controller.lock(), self.last.lock());
            let rates = &mut controller.rates;
            rates.on_bytes(Instant::now(), self.asked, &mut last, bytes.len());
        }
    }
}

impl Drop for ResponseMeter {
    fn drop(&mut self) {
        if self.last.get_mut().is_some() {
            self.server.controller.lock().rates.on_end(Instant::now());
        }
    }
}
