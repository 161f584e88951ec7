//! Keeps the [long lists](crate::entries::list) that the record names: whole in memory, and as pages on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfnode_base::private_file;
use dfnode_node::internal_api::JobNote;
use dfnode_record::{Record, SHARE_PREFIX, child_key};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::entries::job::{Files, SourceProgress, Spec, feed_key};
use crate::entries::list::{
    self, FILES, List, ListAssembler, ListId, Lists, MAX_PAGE_BYTES, NOTES, Page,
};
use crate::error::Error;

const FOLDER: &str = "lists";
/// The limits on the lists of active jobs, of shares and of ended jobs. Equal lists count once.
const MAX_JOB_BYTES: usize = 512 * 1024 * 1024;
const MAX_SHARE_BYTES: usize = 64 * 1024 * 1024;
const MAX_ENDED_BYTES: usize = 32 * 1024 * 1024;
/// How long a page or a new list stays although no entry names it.
pub(super) const GRACE: Duration = Duration::from_mins(1);
/// The same for the pages beside a record that is damaged or missing, because the members may bring their entries.
const LONG_GRACE: Duration = Duration::from_hours(7 * 24);

pub(crate) struct ListStore {
    folder: PathBuf,
    state: Mutex<State>,
    /// Held while files are written or deleted.
    disk: Mutex<()>,
}

#[derive(Default)]
struct State {
    lists: Lists,
    /// When this host made a list whose entry it may have yet to write.
    made: BTreeMap<String, Instant>,
    /// The digest of each page, with the time until which it stays in any case.
    pages: BTreeMap<String, Instant>,
    unsaved: BTreeMap<String, UnsavedPage>,
}

/// A page that is not on disk yet.
enum UnsavedPage {
    Received(String),
    /// It only points to its files. The texts of a long list would take as much memory as the list itself.
    Made(Page),
}

impl UnsavedPage {
    fn text(&self) -> String {
        match self {
            Self::Received(text) => text.clone(),
            Self::Made(page) => page.text(),
        }
    }
}

/// The lists that a record names, as far as they fit their limits. All hosts with that record choose the same.
#[derive(Default)]
pub(super) struct ReferencedLists {
    pub(super) lists: BTreeMap<String, ListId>,
    /// The number of lists of active jobs and shares that do not fit.
    pub(super) left_out: usize,
    /// The bytes under each limit.
    used: BTreeMap<usize, usize>,
}

fn limit_for(key: &str) -> usize {
    if key.starts_with(SHARE_PREFIX) {
        MAX_SHARE_BYTES
    } else {
        MAX_JOB_BYTES
    }
}

impl ReferencedLists {
    pub(super) fn of(record: &Record) -> Self {
        let (suffix, mut named) = (feed_key(""), Vec::new());
        let feeds = record.stored().filter_map(|entry| {
            let job = record.newest(entry.body.key.strip_suffix(&suffix)?)?;
            let feed: SourceProgress = entry.value()?;
            (feed.file_list.is_some() || feed.note_list.is_some()).then_some((job, feed))
        });
        for (job, feed) in feeds {
            let (key, number) = (&job.body.key, job.body.number);
            let is_cancelled = job.value().is_some_and(|it: Spec| it.is_cancelled);
            let has_ended = is_cancelled || feed.error.is_some() || feed.end.is_some();
            // The oldest active jobs come first, and the newest ended ones.
            let (rank, limit) = if has_ended && !key.starts_with(SHARE_PREFIX) {
                (u64::MAX - number, MAX_ENDED_BYTES)
            } else {
                (number, limit_for(key))
            };
            for (kind, id) in [(FILES, feed.file_list), (NOTES, feed.note_list)] {
                named.extend(id.map(|id| (rank, child_key(key, kind), id, limit)));
            }
        }
        named.sort();
        let (mut wanted, mut counted) = (Self::default(), BTreeSet::new());
        for (_, key, id, limit) in named {
            let used = wanted.used.entry(limit).or_default();
            let bytes = if counted.contains(&id) { 0 } else { id.bytes };
            if bytes <= limit - *used {
                *used += bytes;
                counted.insert(id.clone());
                wanted.lists.insert(key, id);
            } else if limit != MAX_ENDED_BYTES {
                wanted.left_out += 1;
            }
        }
        wanted
    }

    /// A host writes up to half of a limit, because the other side of a partition may do the same.
    fn has_room(&self, key: &str, id: &ListId) -> bool {
        let (limit, before) = (limit_for(key), self.lists.get(key).map_or(0, |it| it.bytes));
        self.used.get(&limit).unwrap_or(&0) + id.bytes <= limit / 2 + before
    }
}

impl ListStore {
    /// Reads the lists of `record` in a node's folder.
    pub(super) fn load(data: &Path, record: &Record, is_intact: bool) -> Self {
        let folder = data.join(FOLDER);
        let until = Instant::now() + if is_intact { GRACE } else { LONG_GRACE };
        let files = folder.read_dir().into_iter().flatten().flatten();
        let pages = files.filter_map(|it| Some((it.file_name().into_string().ok()?, until)));
        let state = Mutex::new(State {
            pages: pages.collect(),
            ..State::default()
        });
        let store = Self {
            folder,
            state,
            disk: Mutex::default(),
        };
        for (key, id) in ReferencedLists::of(record).lists {
            let mut reader = store.reader(&key, id);
            if store.read_pages(&mut reader).is_none() {
                store.insert(key, reader.finish());
            }
        }
        store
    }

    pub(crate) fn all(&self) -> Lists {
        self.state.lock().lists.clone()
    }

    /// Makes the list `key` of an `earlier` one and these items, of which there must be some.
    pub(super) fn make(
        &self,
        wanted: &ReferencedLists,
        key: String,
        earlier: Option<ListId>,
        files: &Files,
        notes: &[JobNote],
    ) -> Result<Arc<List>, Error> {
        let is_first = earlier.is_none();
        let (made, id) = list::pages(earlier, files, notes);
        let id = id.filter(|id| wanted.has_room(&key, id)).ok_or_else(|| {
            let what = if key.starts_with(SHARE_PREFIX) { "shares" } else { "pins and running preheats" };
            Error::Failed(format!("the cluster's {what} have too many files together; end some, which `dfnode jobs` lists"))
        })?;
        let pages: Vec<String> = made.iter().map(|it| it.0.clone()).collect();
        let mut reader = self.reader(&key, id.clone());
        let is_new = reader.wanted().is_some();
        for (digest, page) in made.into_iter().filter(|_| is_new) {
            self.add_unsaved(digest, UnsavedPage::Made(page));
        }
        let list = if is_new && is_first {
            Arc::new(List {
                id,
                pages,
                files: files.clone(),
                notes: notes.to_vec(),
            })
        } else if self.read_pages(&mut reader).is_none() {
            reader.finish()
        } else {
            return Err(Error::Failed(
                "this host has lost the list of files; try again".to_owned(),
            ));
        };
        self.state.lock().made.insert(key.clone(), Instant::now());
        self.insert(key, Arc::clone(&list));
        Ok(list)
    }

    /// Drops the lists that are not `wanted`, and returns the wanted ones that are missing.
    pub(super) fn keep(&self, mut wanted: BTreeMap<String, ListId>) -> BTreeMap<String, ListId> {
        let State { lists, made, .. } = &mut *self.state.lock();
        made.retain(|_, at| at.elapsed() < GRACE);
        lists.retain(|key, _| wanted.contains_key(key) || made.contains_key(key));
        wanted.retain(|key, id| {
            !made.contains_key(key) && lists.get(key).is_none_or(|it| it.id != *id)
        });
        wanted
    }

    pub(super) fn reader(&self, key: &str, id: ListId) -> ListAssembler {
        let lists = &self.state.lock().lists;
        let same = lists.values().find(|list| list.id == id);
        ListAssembler::new(id, same.or_else(|| lists.get(key)).cloned())
    }

    pub(super) fn insert(&self, key: String, list: Arc<List>) {
        let lists = &mut self.state.lock().lists;
        let same = lists.values().find(|known| **known == list).cloned();
        lists.insert(key, same.unwrap_or(list));
    }

    /// Gives `reader` the pages that are here. Returns the digest of the first that is not. This blocks.
    pub(super) fn read_pages(&self, reader: &mut ListAssembler) -> Option<String> {
        loop {
            let digest = reader.wanted()?;
            if self.page(&digest).and_then(|it| reader.take(&it)).is_none() {
                return Some(digest);
            }
        }
    }

    /// The text of a page. This blocks.
    pub(super) fn page(&self, digest: &str) -> Option<String> {
        let mut state = self.state.lock();
        let until = state.pages.get_mut(digest)?;
        *until = (Instant::now() + GRACE).max(*until);
        if let Some(page) = state.unsaved.get(digest) {
            return Some(page.text());
        }
        drop(state);
        let path = self.folder.join(digest);
        let text = private_file::read(&path, MAX_PAGE_BYTES as u64).ok();
        text.filter(|text| list::digest_of(text) == digest).or_else(|| {
            warn!(path = %path.display(), "a list of files is damaged or unreadable; taking it from the members");
            self.state.lock().pages.remove(digest);
            None
        })
    }

    pub(super) fn add_page(&self, text: String) {
        self.add_unsaved(list::digest_of(&text), UnsavedPage::Received(text));
    }

    fn add_unsaved(&self, digest: String, page: UnsavedPage) {
        let mut state = self.state.lock();
        state.pages.insert(digest.clone(), Instant::now() + GRACE);
        state.unsaved.insert(digest, page);
    }

    pub(super) fn is_saved(&self) -> bool {
        self.state.lock().unsaved.is_empty()
    }

    /// Brings the new pages to the disk. This blocks.
    pub(super) fn save(&self) -> io::Result<()> {
        let _turn = self.disk.lock();
        if !self.folder.exists() {
            DirBuilder::new().mode(0o700).create(&self.folder)?;
            std::fs::File::open(self.folder.join(".."))?.sync_all()?;
        }
        let digests: Vec<_> = self.state.lock().unsaved.keys().cloned().collect();
        for digest in digests {
            let text = self
                .state
                .lock()
                .unsaved
                .get(&digest)
                .map(UnsavedPage::text);
            private_file::replace(
                &self.folder.join(&digest),
                text.unwrap_or_default().as_bytes(),
            )?;
            self.state.lock().unsaved.remove(&digest);
        }
        Ok(())
    }

    /// Deletes the pages that have belonged to no list for a while. This blocks.
    pub(super) fn sweep(&self) {
        let (_turn, now, mut state) = (self.disk.lock(), Instant::now(), self.state.lock());
        let State {
            lists,
            pages,
            unsaved,
            ..
        } = &mut *state;
        for digest in lists.values().flat_map(|list| &list.pages) {
            pages.insert(digest.clone(), now + GRACE);
        }
        let unused: Vec<_> = pages.extract_if(.., |_, until| *until < now).collect();
        unsaved.retain(|digest, _| pages.contains_key(digest));
        drop(state);
        for (digest, _) in unused {
            // The page may never have been saved. If the removal fails for another reason, the next start finds the
            // file again.
            let _ = std::fs::remove_file(self.folder.join(digest));
        }
    }
}

#[cfg(test)]
mod tests {
    use dfnode_record::{SecretKey, Signer as _, UnsignedEntry};

    use super::*;
    use crate::entries::draft;
    use crate::entries::job::Job;

    /// A record with a job for each key, list and error, the oldest first.
    fn record_of(jobs: &[(&str, &ListId, Option<&str>)]) -> Record {
        let (mut record, signer) = (Record::new(BTreeSet::new()), SecretKey::from_bytes([1; 32]));
        for (number, &(key, id, error)) in (1..).zip(jobs) {
            let own = UnsignedEntry {
                number,
                delegate: Some(signer.public()),
                ..draft(key.to_owned(), Some(&1)).unwrap()
            };
            let feed = SourceProgress {
                file_list: Some(id.clone()),
                error: error.map(str::to_owned),
                ..SourceProgress::default()
            };
            let feed = draft(feed_key(key), Some(&feed)).unwrap();
            record.apply(0, vec![own.sign(&signer), feed.sign(&signer)]);
        }
        record
    }

    #[test]
    fn each_kind_of_list_has_its_limit() {
        let id = |digest: &str, bytes| ListId {
            digest: digest.to_owned(),
            bytes,
        };
        let wanted = ReferencedLists::of(&record_of(&[
            ("share/a/1", &id("a", MAX_SHARE_BYTES), None),
            ("share/a/2", &id("b", usize::MAX), None),
            ("job/1", &id("c", 1), Some("failed")),
            ("job/2", &id("d", MAX_ENDED_BYTES), Some("failed")),
            ("job/3", &id("e", MAX_JOB_BYTES), None),
            ("job/4", &id("e", MAX_JOB_BYTES), None),
        ]));
        let kept = wanted.lists.values().map(|it| it.digest.as_str());
        assert_eq!(
            (kept.collect::<String>().as_str(), wanted.left_out),
            ("deea", 1)
        );
        assert!(!wanted.has_room("job/5", &id("f", 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn pages_stay_as_long_as_their_job() {
        let (data, files) = (
            tempfile::tempdir().unwrap(),
            Job::example(1, true, 1, 1).files,
        );
        let load = |record: &Record, is_intact| ListStore::load(data.path(), record, is_intact);
        let (empty, key) = (record_of(&[]), child_key("job/1", FILES));
        let store = load(&empty, true);
        let list = store
            .make(&ReferencedLists::default(), key, None, &files, &[])
            .unwrap();
        store.save().unwrap();
        let named = record_of(&[("job/1", &list.id, None)]);
        for (record, is_intact, left) in [(&named, true, 1), (&empty, false, 1), (&empty, true, 0)]
        {
            let store = load(record, is_intact);
            tokio::time::advance(GRACE * 2).await;
            store.sweep();
            assert_eq!(load(&named, true).all().len(), left);
        }
    }
}
