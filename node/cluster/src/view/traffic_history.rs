//! Keeps this host's traffic and savings in `DATA/traffic.json`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::private_file;
use dfnode_node::Handle;
use dfnode_node::get::Status;
use dfnode_view::traffic::{Span, TrafficHistory};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

const FILE: &str = "traffic.json";
const MAX_FILE_BYTES: u64 = 256 * 1024;
/// The least time between two writes, which is what a crash may lose.
const SAVE_PAUSE: Duration = Duration::from_secs(30);

pub(crate) struct History {
    node: Handle,
    path: PathBuf,
    ledger: Mutex<TrafficHistory>,
    is_unsaved: AtomicBool,
}

impl History {
    pub(super) fn load(node: Handle, data: &Path) -> Self {
        let path = data.join(FILE);
        let read = private_file::read(&path, MAX_FILE_BYTES);
        let ledger = read.and_then(|text| Ok(serde_json::from_str(&text)?));
        if let Some(error) = ledger
            .as_ref()
            .err()
            .filter(|it| it.kind() != ErrorKind::NotFound)
        {
            warn!(path = %path.display(), %error, "cannot read the history of traffic; the savings start at zero");
        }
        Self {
            node,
            path,
            ledger: Mutex::new(ledger.unwrap_or_default()),
            is_unsaved: AtomicBool::new(false),
        }
    }

    /// Brings the ledger up to `status`, and returns it.
    pub(super) fn update(&self, status: &Status) -> MutexGuard<'_, TrafficHistory> {
        let bytes = status.bytes;
        let delivered = self.node.hooks().journal().delivered();
        let counters = [
            bytes.from_peers,
            bytes.from_source,
            bytes.from_cache,
            bytes.to_peers,
            delivered,
        ];
        let (mut ledger, now) = (self.ledger.lock(), unix_millis());
        let hooks = self.node.hooks();
        ledger.record_parts(now, hooks.parent_bytes(), hooks.cross_zone_bytes());
        self.is_unsaved
            .fetch_or(ledger.record(now, counters), Relaxed);
        ledger
    }

    /// Reads the counters whenever a step begins.
    pub(super) async fn keep(&self) {
        let ((step, _), mut next_save) = (Span::Minutes.steps(), Instant::now());
        loop {
            let status = self.node.status().await;
            drop(self.update(&status));
            if next_save <= Instant::now() && self.write().await {
                next_save = Instant::now() + SAVE_PAUSE;
            }
            sleep(Duration::from_millis(step - unix_millis() % step + 1)).await;
        }
    }

    /// Reads the counters, and writes the file.
    pub(crate) async fn save(&self) {
        let status = self.node.status().await;
        drop(self.update(&status));
        self.write().await;
    }

    /// Returns whether there was anything to write.
    async fn write(&self) -> bool {
        if !self.is_unsaved.swap(false, Relaxed) {
            return false;
        }
        let bytes = serde_json::to_vec(&*self.ledger.lock()).unwrap_or_default();
        let path = self.path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || private_file::replace(&path, &bytes)).await {
            // A full disk has its own warning.
            debug!(%error, "cannot write the history of traffic");
            self.is_unsaved.store(true, Relaxed);
        }
        true
    }
}
