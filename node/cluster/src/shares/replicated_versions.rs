//! Remembers in `DATA/acknowledged.json` which versions of this host's names have been ready on all their hosts.
//!
//! That stays true for ever, so a lost, old or restored file only makes the host keep more versions. A version that is
//! missing from the file may still have been acknowledged.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dfnode_base::blocking::spawn_blocking;
use dfnode_base::private_file;
use parking_lot::Mutex;
use tracing::debug;

use crate::entries::share::Share;
use crate::jobs::Jobs;

const FILE: &str = "acknowledged.json";
const MAX_FILE_BYTES: u64 = 1024 * 1024;

pub(super) struct Acknowledged {
    path: PathBuf,
    /// The id and the time of creation of each version in the file.
    saved: Mutex<BTreeSet<(u32, u64)>>,
    writing: tokio::sync::Mutex<()>,
}

impl Acknowledged {
    pub(super) fn load(data: &Path) -> Self {
        let path = data.join(FILE);
        let text = private_file::read(&path, MAX_FILE_BYTES).unwrap_or_default();
        Self {
            path,
            saved: Mutex::new(serde_json::from_str(&text).unwrap_or_default()),
            writing: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn has(&self, share: &Share) -> bool {
        self.saved.lock().contains(&(share.id, share.created))
    }

    /// Adds the versions that are `ready`, and forgets those that have ended.
    pub(super) async fn save(&self, jobs: &Jobs, ready: &[&Share]) {
        if ready.iter().all(|it| self.has(it)) {
            return;
        }
        let _turn = self.writing.lock().await;
        let mut all = self.saved.lock().clone();
        all.retain(|(id, _)| jobs.get(*id).is_some());
        all.extend(ready.iter().map(|it| (it.id, it.created)));
        let bytes = serde_json::to_vec(&all).unwrap_or_default();
        let path = self.path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || private_file::replace(&path, &bytes)).await {
            // A full disk has its own warning.
            debug!(%error, "cannot save which versions are acknowledged");
            return;
        }
        *self.saved.lock() = all;
    }
}
