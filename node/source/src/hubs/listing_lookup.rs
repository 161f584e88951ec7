//! Finds a file in the listing of its folder, where the head of the file leaves its digest in doubt.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dfnode_tracker::SourceFailure;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tracing::debug;

use super::file::File;
use super::listing_cache::{file_key, key_of};
use super::{HubPath, hugging_face};
use crate::request::metadata_requests::Requester;

/// The limit on remembered folders. The oldest is listed again when it is needed.
const MAX_FOLDERS: usize = 16;
/// The limits on what is read of one folder. A later file counts as unlisted.
const MAX_PAGES: usize = 10;
const MAX_FILES: usize = 10_000;
/// How long a file waits for its listing. The hub's clients give up after 10 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

type Key = [u8; 32];
type Files = BTreeMap<Key, File>;
type Folder = ([Key; 2], Arc<OnceCell<Files>>);

/// The last folders that were listed for this, by credential and commit. They authorize nothing.
#[derive(Debug, Default)]
pub(crate) struct RecentFolders(Mutex<VecDeque<Folder>>);

impl RecentFolders {
    /// Returns `None` if no listing names a digest for the file, because many mirrors have none. `place` names a commit.
    pub(super) async fn find(&self, requester: &Requester<'_>, place: &HubPath) -> Option<File> {
        let end = place.path.rfind('/').map_or(0, |at| at + 1);
        let folder = place.at(&place.revision, &place.path[..end]);
        let cell = self.cell([key_of(requester.request, &folder), file_key(&folder)]);
        let listing = Box::pin(cell.get_or_try_init(|| list(requester, &folder)));
        let files = timeout(LOOKUP_TIMEOUT, listing).await.ok()?;
        let files =
            files.inspect_err(|error| debug!(%error, "the hub does not list a file's folder"));
        files.ok()?.get(&file_key(place)).cloned()
    }

    fn cell(&self, key: [Key; 2]) -> Arc<OnceCell<Files>> {
        let mut folders = self.0.lock();
        if let Some((_, cell)) = folders.iter().find(|(known, _)| *known == key) {
            return Arc::clone(cell);
        }
        let cell = Arc::default();
        folders.push_front((key, Arc::clone(&cell)));
        folders.truncate(MAX_FOLDERS);
        cell
    }
}

async fn list(requester: &Requester<'_>, folder: &HubPath) -> Result<Files, SourceFailure> {
    let (mut files, mut query) = (Files::new(), "recursive=false&expand=false".to_owned());
    for _ in 0..MAX_PAGES {
        let (items, next) = hugging_face::tree(requester, folder, &query).await?;
        let listed = items.iter().map(|item| item.file(folder));
        let named = listed.filter(|(_, file)| file.digest.is_some());
        let kept = named.take(MAX_FILES - files.len());
        files.extend(kept.map(|(place, file)| (file_key(&place), file)));
        let Some(next) = next else { break };
        query = next;
    }
    Ok(files)
}
