//! Packs, in which a store's small files travel together. `ARCHITECTURE.md` has their rule.
//!
//! - `recent_listings` remembers what stores have just listed for whom, and `request` turns such entries into a pack's
//!   request.
//! - `reader` gets a pack's files from the source, and `cluster_dedup` those that the cluster has.
//! - `unpack` makes a packed file a task of its own, and `holders` finds the member that can do that, by `holder_hints`.
//! - `digests` finds the packed files whose digests are blocked.
//! - `driver_callbacks` does such work for the event loop.

mod cluster_dedup;
mod digests;
mod driver_callbacks;
mod holder_hints;
mod holders;
mod reader;
mod recent_listings;
mod request;
mod unpack;

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::limits::Limiter;
use dfnode_http::ExpiringMap;
use futures::future::{BoxFuture, Shared};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

pub(crate) use self::cluster_dedup::{ReadMemberFiles, SentFile, read_here};
pub(crate) use self::digests::find_blocked;
use self::holder_hints::Hints;
pub(crate) use self::holders::{UnpackFile, bring_out, unpack_here};
use self::recent_listings::ListedPages;
pub(crate) use self::request::{is_needless, prepare};
pub use self::unpack::{IfFull, PackBlockingRemoval, UnpackError, UrlPredicate};
pub(crate) use self::unpack::{remove_alone, single_out, single_out_task};

/// The folder of the packs' tables, in the data folder.
pub(crate) const FOLDER: &str = "packs";

/// How many downloads of a node keep their pack's files between reads. That is enough for two `get`s. A further
/// one asks the source again.
const MAX_KEPT: usize = 24;
/// For how long the hints of a bucket are used before they are read again.
const HINTS_LIFETIME: Duration = Duration::from_secs(5);

/// The search for the hints of a bucket, after the time at which it began.
type SharedHints = (Instant, Shared<BoxFuture<'static, Arc<Hints>>>);

/// A node's state for packs, apart from what the store has.
pub(crate) struct Packs {
    pub(crate) listed: ListedPages,
    started: Instant,
    /// The turns of each user's readers. A user's slow store must not hold up other users.
    turns: ExpiringMap<u32, Arc<Semaphore>>,
    /// The places of the downloads that keep their pack's files.
    kept: Arc<Semaphore>,
    /// Held while a pack is dissolved, during which its files are in memory.
    dissolving: Arc<Mutex<()>>,
    /// The hints of each bucket.
    hints: ExpiringMap<String, SharedHints>,
    /// The folders of which this host has lately left a hint.
    hinted: ExpiringMap<String>,
    /// The node's limit on uploads, unless it never uploads.
    upload: Option<Limiter>,
}

impl Packs {
    pub(crate) fn new(upload: Option<Limiter>) -> Self {
        Self {
            listed: ListedPages::new(),
            started: Instant::now(),
            turns: ExpiringMap::new(Duration::MAX),
            kept: Arc::new(Semaphore::new(MAX_KEPT)),
            dissolving: Arc::default(),
            hints: ExpiringMap::new(HINTS_LIFETIME),
            hinted: ExpiringMap::new(Duration::from_mins(1)),
            upload,
        }
    }
}
