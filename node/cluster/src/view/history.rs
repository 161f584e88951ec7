//! Keeps this host's traffic and savings in `DATA/traffic.json`.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_base::private_file;
use dfnode_node::get::Status;
use dfnode_view::traffic::{Ledger, Span};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::context::{Shared, lock};

const FILE: &str = "traffic.json";
const MAX_FILE_BYTES: u64 = 256 * 1024;
/// The least time between two writes, which is what a crash may lose.
const SAVE_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct History {
    ledger: Mutex<Ledger>,
    is_unsaved: AtomicBool,
}

impl History {
    pub(super) fn load(data: &Path) -> Self {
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
            ledger: Mutex::new(ledger.unwrap_or_default()),
            is_unsaved: AtomicBool::new(false),
        }
    }
}

/// Brings the ledger up to `status`, and returns it.
pub(super) fn update<'a>(shared: &'a Shared, status: &Status) -> MutexGuard<'a, Ledger> {
    let (history, bytes) = (&shared.view.history, status.bytes);
    let delivered = shared.node.hooks().journal().delivered();
    let counters = [
        bytes.from_peers,
        bytes.from_source,
        bytes.from_cache,
        bytes.to_peers,
        delivered,
    ];
    let mut ledger = lock(&history.ledger);
    history
        .is_unsaved
        .fetch_or(ledger.record(unix_millis(), counters), Relaxed);
    ledger
}

/// Reads the counters whenever a step begins.
pub(super) async fn keep(shared: Arc<Shared>) {
    let ((step, _), mut next_save) = (Span::Minutes.steps(), Instant::now());
    loop {
        let status = shared.node.status().await;
        drop(update(&shared, &status));
        if next_save <= Instant::now() && write(&shared).await {
            next_save = Instant::now() + SAVE_PAUSE;
        }
        sleep(Duration::from_millis(step - unix_millis() % step + 1)).await;
    }
}

/// Reads the counters, and writes the file.
pub(crate) async fn save(shared: &Shared) {
    let status = shared.node.status().await;
    drop(update(shared, &status));
    write(shared).await;
}

/// Returns whether there was anything to write.
async fn write(shared: &Shared) -> bool {
    let history = &shared.view.history;
    if !history.is_unsaved.swap(false, Relaxed) {
        return false;
    }
    let bytes = serde_json::to_vec(&*lock(&history.ledger)).unwrap_or_default();
    let path = shared.view.data.join(FILE);
    if let Ok(Err(error)) = spawn_blocking(move || private_file::replace(&path, &bytes)).await {
        // A full disk has its own warning.
        debug!(%error, "cannot write the history of traffic");
        history.is_unsaved.store(true, Relaxed);
    }
    true
}
