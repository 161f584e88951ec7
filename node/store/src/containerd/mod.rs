//! Finds the layers in containerd's content store that the node does not offer yet, and hashes them.
//!
//! The store is a folder of files that are named by their SHA-256 and never change. The node only reads them.
//!
//! The node lists up to 65,536 files every 5 s. It takes those that have over 256 KiB and are at least a minute old, or
//! of any age on a tight disk. It hashes one at a time at 100 MB/s, the largest first, and tries the same file again only
//! after an hour. A layer of which this node has a fresh copy does not wait (`deduplicate_layers.rs`).

pub(crate) mod deduplicate_layers;
pub(crate) mod layout;

use std::collections::BTreeMap;
use std::fs::{self, DirEntry};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfnode_base::ambient;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_base::metrics::{Metric, Metrics};
use dfnode_tracker::{Digest, MAX_SMALL_FILE_BYTES, TaskId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

pub use self::deduplicate_layers::replace_new_layers;
pub use self::layout::BLOBS_FOLDER;
use self::layout::{MAX_LISTED_FILES, open_blob};
use crate::Store;
use crate::outside::HashedFile;

/// How often the folder is listed.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The same on a tight disk, for [`RECENT_USE_MS`] after a download. The cache gives up its copy of a layer at once there,
/// so peers need containerd's, however young it is.
const TIGHT_SCAN_INTERVAL: Duration = Duration::from_millis(250);
const RECENT_USE_MS: u64 = 10_000;
/// Smaller files are manifests, or cost the registry less to send once than to prove to every host.
const MIN_LAYER_BYTES: u64 = MAX_SMALL_FILE_BYTES + 1;
/// Younger files are left alone, because containerd may be set to delete each layer once it is unpacked.
const MIN_AGE_SECS: u64 = 60;
/// The bytes per second that are read for hashing.
const MAX_HASH_RATE: ByteRate = ByteRate::per_sec(NonZeroU64::new(100_000_000).unwrap());
/// A file that was hashed and is not offered waits this long for another attempt.
const RETRY_AFTER: Duration = Duration::from_hours(1);

const LAYERS: Metric = Metric::new(
    "containerd_layers",
    "Layers that the node offers from containerd's files",
);
const BYTES: Metric = Metric::new(
    "containerd_layer_bytes",
    "The length of the layers in containerd_layers",
);
const REJECTED: Metric = Metric::new(
    "containerd_layers_rejected",
    "Files of containerd that could not be read or did not match their digests",
);

/// What the last scan of containerd's content store found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Layers {
    /// containerd's root folder, unless the node is set to leave it alone.
    pub root: Option<PathBuf>,
    /// How many layers the node offers.
    pub offered: usize,
    /// Their length.
    pub offered_bytes: u64,
    /// How many are left out, because the node offers as many as it may.
    pub beyond_limit: usize,
    /// Whether the root has no content store.
    pub is_missing: bool,
    /// Why the layers cannot be read.
    pub error: Option<String>,
}

/// Watches containerd's content store.
#[derive(Debug)]
pub struct Scanner {
    root: Option<PathBuf>,
    store: Store,
    metrics: Metrics,
    limit: Limiter,
    found: watch::Sender<Layers>,
    /// The files that are left of the last scan, the largest last.
    queue: Vec<Blob>,
    /// When each file was last hashed, by its inode and its modification time.
    hashed: BTreeMap<(u64, i64), Instant>,
}

#[derive(Debug)]
struct Blob {
    path: PathBuf,
    digest: Digest,
    length: u64,
    identity: (u64, i64),
}

impl Scanner {
    /// Creates a scanner for the containerd with this `root`, which publishes each scan in `found`.
    pub fn new(
        root: Option<PathBuf>,
        store: Store,
        metrics: Metrics,
        found: watch::Sender<Layers>,
    ) -> Self {
        Self {
            root,
            store,
            metrics,
            limit: Limiter::new(MAX_HASH_RATE),
            found,
            queue: Vec::new(),
            hashed: BTreeMap::new(),
        }
    }

    /// Waits for the next layer that matches its digest and is not offered yet. Without a root, it ends the references to
    /// containerd's files and returns `None`.
    #[dfnode_base::compiled_once]
    pub async fn next(&mut self) -> Option<HashedFile> {
        loop {
            if let Some(file) = self.next_of_scan().await {
                return Some(file);
            }
            self.scan().await;
            self.root.as_ref()?;
            if self.queue.is_empty() {
                self.pause().await;
            }
        }
    }

    async fn pause(&self) {
        let end = Instant::now() + SCAN_INTERVAL;
        while self.store.is_tight() && Instant::now() < end {
            sleep(TIGHT_SCAN_INTERVAL).await;
            let last_use_ms = self.store.inner().catalog().last_use_ms;
            if ambient::unix_millis().abs_diff(last_use_ms) < RECENT_USE_MS {
                return;
            }
        }
        sleep_until(end).await;
    }

    /// Lists the folder, and queues the files to hash.
    pub(crate) async fn scan(&mut self) {
        let (root, store) = (self.root.clone(), self.store.clone());
        let Ok((mut found, mut new)) = spawn_blocking(move || survey(root, &store)).await else {
            return;
        };
        self.hashed.retain(|_, at| at.elapsed() < RETRY_AFTER);
        new.retain(|blob| !self.hashed.contains_key(&blob.identity));
        new.sort_by_key(|blob| blob.length);
        if !self.store.has_room_for_reference() {
            found.beyond_limit = std::mem::take(&mut new).len();
        }
        self.queue = new;
        if found.root.is_some() && !found.is_missing {
            let gauge = |metric, value: Option<i64>| {
                self.metrics.set(metric, &[], value.unwrap_or(i64::MAX));
            };
            gauge(LAYERS, found.offered.try_into().ok());
            gauge(BYTES, found.offered_bytes.try_into().ok());
        }
        if let Some(error) = found
            .error
            .as_ref()
            .filter(|_| self.found.borrow().error.is_none())
        {
            info!(
                error,
                "cannot read containerd's layers, so the cluster does not get them; see `dfnode doctor`"
            );
        }
        self.found.send_replace(found);
    }

    /// Hashes queued files until one matches its name.
    pub(crate) async fn next_of_scan(&mut self) -> Option<HashedFile> {
        while self.store.has_room_for_reference() {
            let blob = self.queue.pop()?;
            if self.hashed.len() >= MAX_LISTED_FILES {
                self.hashed.pop_first();
            }
            self.hashed.insert(blob.identity, Instant::now());
            let why = match hash(blob.path.clone(), &self.limit).await {
                Ok(file) if *file.digest() == blob.digest => return Some(file),
                Ok(_) => "it does not match its digest".to_owned(),
                // The garbage collection came first.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => error.to_string(),
            };
            warn!(path = %blob.path.display(), why, "a layer of containerd is not offered to the cluster");
            self.metrics.add(REJECTED, &[], 1);
        }
        None
    }
}

async fn hash(path: PathBuf, limit: &Limiter) -> io::Result<HashedFile> {
    HashedFile::of(spawn_blocking(move || open_blob(&path)).await??, limit).await
}

/// Returns the state of the folder, and its layers that are not offered. Ends the references to layers elsewhere, and to
/// all once the node may not read the folder. Blocking.
fn survey(root: Option<PathBuf>, store: &Store) -> (Layers, Vec<Blob>) {
    let (mut found, mut new) = (Layers::default(), Vec::new());
    let mut list = |root: &PathBuf| {
        let folder = root.join(BLOBS_FOLDER).canonicalize()?;
        let files = fs::read_dir(&folder)?.take(MAX_LISTED_FILES);
        for blob in files.filter_map(|file| layer_of(&file.ok()?)) {
            let (task, changed) = (TaskId::of_digest(&blob.digest), blob.identity.1);
            let age = (ambient::unix_millis() / 1000).abs_diff(changed.unsigned_abs());
            if store.has_outside(task) {
                found.offered += 1;
                found.offered_bytes += blob.length;
            } else if (age >= MIN_AGE_SECS || store.is_tight())
                && !store.summary(task).is_some_and(|it| it.pinned)
            {
                new.push(blob);
            }
        }
        // A folder may be open to a user to whom its files are not.
        match new.first().map(|blob| open_blob(&blob.path)) {
            Some(Err(error))
                if error.kind() == io::ErrorKind::PermissionDenied && found.offered == 0 =>
            {
                Err(error)
            }
            Some(_) | None => Ok(folder),
        }
    };
    let folder = match root.as_ref().map(&mut list).transpose() {
        Ok(folder) => folder,
        Err(error) => {
            new.clear();
            found.is_missing = error.kind() == io::ErrorKind::NotFound;
            found.error = (!found.is_missing).then(|| error.to_string());
            if !found.is_missing && error.kind() != io::ErrorKind::PermissionDenied {
                // The error may pass, and every layer would be hashed again.
                return (Layers { root, ..found }, new);
            }
            None
        }
    };
    let is_elsewhere =
        |parent: &Path| Some(parent) != folder.as_deref() && parent.ends_with("blobs/sha256");
    store.release_references(|path| path.parent().is_some_and(is_elsewhere));
    (Layers { root, ..found }, new)
}

fn layer_of(file: &DirEntry) -> Option<Blob> {
    let mut sum = [0; 32];
    hex::decode_to_slice(file.file_name().as_encoded_bytes(), &mut sum).ok()?;
    let found = file.metadata().ok()?;
    (found.is_file() && found.len() >= MIN_LAYER_BYTES).then(|| Blob {
        path: file.path(),
        digest: Digest::Sha256(sum),
        length: found.len(),
        identity: (found.ino(), found.mtime()),
    })
}
