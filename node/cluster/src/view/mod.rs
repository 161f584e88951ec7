//! This daemon's part in the view of the whole cluster. [`dfnode_view`] has the summaries and the tree.
//!
//! - `gather` asks the members, and answers them. `asking` begins that for a command, and caches the result.
//! - `here` is this host's own summary, from its `inventory`, its `runs` and its `history`.
//! - `names` says which image, model, share or folder a URL belongs to. `members` describes the roster's hosts.

mod asking;
mod gather;
mod here;
mod history;
mod inventory;
pub(crate) mod members;
mod names;
mod runs;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_node::hooks::Confidential;
use dfnode_view::content::File;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

pub(crate) use self::asking::Asker;
use self::asking::Recent;
use self::history::History;
pub(crate) use self::history::save;
use self::names::Catalog;
use crate::context::Shared;

/// A list with this many entries is costly to make, and so is kept for [`LARGE_LIST_AGE`].
const LARGE_LIST: usize = 1000;
const LARGE_LIST_AGE: Duration = Duration::from_secs(10);
/// It is kept at least this many times as long as it took to make.
const AGE_PER_COST: u32 = 50;

/// The state of the view.
pub(crate) struct View {
    data: PathBuf,
    history: History,
    recent: Recent,
    catalog: Kept<Catalog>,
    files: Kept<Vec<Confidential<File>>>,
    /// Bounds the threads that make pages of content.
    pages: Arc<tokio::sync::Semaphore>,
}

impl View {
    /// Reads the history from the data folder.
    pub(crate) fn load(data: &Path) -> Self {
        Self {
            data: data.to_owned(),
            history: History::load(data),
            recent: Recent::default(),
            catalog: Kept(Arc::default()),
            files: Kept(Arc::default()),
            pages: Arc::new(tokio::sync::Semaphore::new(2)),
        }
    }
}

/// Begins to answer members and to keep the history.
pub(crate) fn start(shared: &Arc<Shared>) {
    gather::offer_to_members(shared);
    shared.spawn(history::keep(Arc::clone(shared)));
}

/// A list that is made when somebody asks.
struct Kept<T>(Arc<Mutex<Option<Arc<T>>>>);

impl<T: Default + Send + Sync + 'static> Kept<T> {
    /// `make` returns the list and its length. It runs on if the asker gives up, so that the next one finds the list.
    async fn get(
        &self,
        shared: &Shared,
        make: impl Future<Output = (T, usize)> + Send + 'static,
    ) -> Arc<T> {
        let mut kept = Arc::clone(&self.0).lock_owned().await;
        if let Some(list) = &*kept {
            return Arc::clone(list);
        }
        let (reply, replied) = tokio::sync::oneshot::channel();
        let slot = Arc::clone(&self.0);
        shared.spawn(async move {
            let began = Instant::now();
            let (list, length) = make.await;
            let list = Arc::new(list);
            *kept = (length >= LARGE_LIST).then(|| Arc::clone(&list));
            drop((kept, reply.send(list)));
            if length >= LARGE_LIST {
                sleep(LARGE_LIST_AGE.max(began.elapsed() * AGE_PER_COST)).await;
                *slot.lock().await = None;
            }
        });
        replied.await.unwrap_or_default()
    }
}
