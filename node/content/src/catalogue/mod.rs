//! What names stood for when this node last resolved them.
//!
//! The catalogue is on disk, and only the node writes it, from what sources have told the node itself. It never grants
//! access to content. A lost entry costs a question to the source, so entries are not synced.
//!
//! - `entry` is the format, and `entry_store` keeps the entries within their bounds.
//! - `images` and `listings` write and read the entries of images, and of folders and models. `job_entries` writes those
//!   of a job's names.
//! - `unwanted_names` sets apart the images and models that were removed or only asked about.
//! - `presence` says whether this host has all of a target, and `cache_match` compares entries with the cache for that.
//! - `name_resolution` decides what a name means while its source is down.
//! - `named_versions` lists the cached files by target.
//! - [`notes`] is the part that members share. Unlike the entries, it answers callers while a source is down.
//!
//! # What writes an entry
//!
//! | route | what the node records |
//! |---|---|
//! | `get` of a folder or model | each page that the node lists for the command, before any filter applies |
//! | `get` or the proxy, for a hub's file | the commit of the branch, and the file's task |
//! | a hub's client | a repository's description, and a recursive list of its files |
//! | an S3 client | each page of a listing that leaves out no file, with root as its witness |
//! | an engine, or a job that reads an image | the digest of the tag, and the parts of each manifest |
//! | a job, on each host that holds it | the version of each name, from the field `resolved` of the job's feed, and its files |
//! | the start of a daemon | cached manifests that have no entry, with their tags from the notes |
//!
//! A single file of a web server or store needs no entry, because its name leads to its task and the cache keeps its
//! URL. Shares are in the record. `ls` groups any other file by its URL. That covers folders that the node did not
//! list: those of `file://` and helpers, of S3 clients without a node key, and of a `get` without a daemon. A search of
//! the cache for such a URL looks at every task, unless a Bloom filter in the store rules the URL out.
//!
//! # Whose entry counts
//!
//! No request can write an entry. The node records only what a source has told it, and a page of a listing only if the
//! page before it named its cursor. Each entry has a *witness*: the endpoint, the user who chose it, and whether the
//! request had credentials. Entries of different witnesses never replace each other.
//!
//! `has` uses the newest entry that the asker may see and that comes from the endpoint which the asker's own download
//! would use. If the asker names no endpoint, its own entries count too, and so do those of root, the proxy and jobs.
//! The name of an image contains its registry, so images have only one witness.

mod cache_match;
mod entry;
mod entry_store;
mod images;
mod job_entries;
mod listings;
pub(crate) mod name_resolution;
mod named_versions;
pub mod notes;
mod presence;
#[cfg(test)]
mod tests;
mod unwanted_names;

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_node::Handle;
use dfnode_node::internal_api::ObserverHandle;
use dfnode_node::store::Store;
use tokio::time::{Instant, timeout};
use tracing::debug;

pub use self::cache_match::Presence;
use self::entry_store::EntryStore;
pub use self::job_entries::{JobFile, JobFiles, NameResolution};
pub use self::named_versions::{NamedVersion, VersionFile};
pub use self::presence::look_for;
pub(crate) use self::unwanted_names::LookupOnly;
use crate::registry::pending_notes::PendingNotes;
use crate::upstream::{ExpiringMap, KeyedLocks};

/// The catalogue's place in the data folder.
const FOLDER: &str = "catalogue";
/// How long a slow disk may delay a caller. A write that is already queued continues after the caller stops waiting.
const WRITE_PATIENCE: Duration = Duration::from_secs(2);
/// How often a public repository is entered again.
const RENEWAL: Duration = Duration::from_mins(1);

/// The version of a name that this host has numbered last.
#[derive(Debug, Clone)]
struct LastNumberedVersion {
    version: String,
    /// When the source was asked.
    asked: Instant,
    /// When the keepers were asked for their numbers.
    numbered: Instant,
}

/// The catalogue of one node.
#[derive(Debug)]
pub struct Catalogue {
    local: ObserverHandle,
    shelf: Arc<EntryStore>,
    /// The repositories that were lately entered as public.
    public: ExpiringMap<String>,
    /// The proxy's listeners, `get` and jobs take turns to number the versions of a name.
    numbering: KeyedLocks<[u8; 32]>,
    sightings: ExpiringMap<[u8; 32], LastNumberedVersion>,
    /// The notes of images that the proxy and jobs have yet to write.
    pub(crate) pending: PendingNotes,
}

impl Catalogue {
    /// The catalogue of `node`. From the first call on, it follows the node's listings and downloads.
    pub fn of(node: &Handle) -> Arc<Self> {
        let observer: Arc<dyn Any + Send + Sync> = node.hooks().observer(|local| {
            let shelf = Arc::new(EntryStore::new(local.data().join(FOLDER)));
            Arc::new(Self {
                local,
                shelf,
                public: ExpiringMap::new(RENEWAL),
                numbering: KeyedLocks::default(),
                sightings: ExpiringMap::new(RENEWAL),
                pending: PendingNotes::default(),
            })
        });
        observer.downcast().expect("a node has no other observer")
    }

    /// Runs blocking `work`. Returns the default value if the node is stopping.
    async fn with_disk<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&EntryStore, &Store) -> T + Send + 'static,
    ) -> T {
        let (disk, local) = (Arc::clone(&self.shelf), self.local.clone());
        let done = spawn_blocking(move || local.store().map(|store| work(&disk, &store)));
        done.await.ok().flatten().unwrap_or_default()
    }

    /// No download fails because its name cannot be written.
    async fn write(&self, work: impl FnOnce(&EntryStore) -> io::Result<()> + Send + 'static) {
        let writing = async {
            let turn = self.shelf.turn().await;
            let disk = Arc::clone(&self.shelf);
            let write = move || {
                if let Err(error) = work(&disk) {
                    debug!(%error, "cannot write to the catalogue");
                }
                drop(turn);
            };
            let disk = Arc::clone(&self.shelf);
            let queued = async move {
                let _first = disk.queue.lock().await;
                spawn_blocking(write).await
            };
            tokio::spawn(queued).await
        };
        let _ = timeout(WRITE_PATIENCE, writing).await;
    }
}
