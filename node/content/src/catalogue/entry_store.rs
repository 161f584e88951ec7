//! Keeps entries as files whose paths follow from their names, so that no index is needed. All methods block.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, DirEntry, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dfnode_base::ambient::unix_millis;
use dfnode_base::{folder, simulated};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::entry::{self, END, Entry, EntryKey, EntryKind, Item};

/// The limit on the size of all entries together. Users' entries are removed first, and older ones before newer ones.
const MAX_BYTES: u64 = 256 << 20;
/// An entry counts in whole blocks, which limits the number of entries too.
const BLOCK_BYTES: u64 = 4096;
/// The limit on the writes that wait for the disk.
const MAX_WRITERS: usize = 256;
/// The extension of an entry that is still being written.
const DRAFT: &str = "draft";

#[derive(Debug)]
pub(super) struct EntryStore {
    folder: PathBuf,
    pub(super) max_bytes: u64,
    /// How much may be written before the entries are measured again. Writers hold this lock.
    room: Mutex<u64>,
    writers: Arc<Semaphore>,
    /// Keeps waiting writes in order, without a thread for each.
    pub(super) queue: tokio::sync::Mutex<()>,
}

impl EntryStore {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            max_bytes: MAX_BYTES,
            room: Mutex::new(0),
            queue: tokio::sync::Mutex::default(),
            writers: Arc::new(Semaphore::new(MAX_WRITERS)),
        }
    }

    pub(super) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.writers).acquire_owned().await.ok()
    }

    /// The entries of a name, the newest first.
    pub(super) fn named(&self, name: &str) -> Vec<Entry> {
        let hash = hash(name.as_bytes());
        let is_named = |file: &DirEntry| {
            file.file_name()
                .as_encoded_bytes()
                .starts_with(hash.as_bytes())
        };
        newest_first(children(&self.folder.join(&hash[..2])).filter(is_named))
    }

    /// The entry that `head` would replace.
    pub(super) fn get(&self, head: &EntryKey) -> Option<Entry> {
        Entry::read(self.path_of(head))
    }

    /// All entries, the newest first.
    pub(super) fn all(&self) -> Vec<Entry> {
        newest_first(self.files())
    }

    /// Writes what was true at `unix_ms`, unless the entry is newer. It `is_whole` if there are no other items.
    pub(super) fn put(
        &self,
        head: &EntryKey,
        items: &[Item],
        is_whole: bool,
        unix_ms: u64,
    ) -> io::Result<()> {
        self.put_each(head, items, is_whole, unix_ms)
    }

    /// Like [`Self::put`], for items that need not all be in memory.
    pub(super) fn put_each(
        &self,
        head: &EntryKey,
        items: impl IntoIterator<Item: Borrow<Item>>,
        is_whole: bool,
        unix_ms: u64,
    ) -> io::Result<()> {
        let (mut room, path, mut bytes) = (self.room.lock(), self.path_of(head), head.encode());
        // A time in the future comes from a wrong clock.
        let now = unix_millis();
        if Entry::read(path.clone()).is_some_and(|old| unix_ms < old.unix_ms && old.unix_ms <= now)
        {
            return Ok(());
        }
        entry::encode(items, &mut bytes)?;
        bytes.extend(is_whole.then_some(END));
        if has_bytes(&path, &bytes).unwrap_or(false) {
            return self
                .append(&mut room, &path, &[], unix_ms.min(now))
                .map(drop);
        }
        self.replace(&mut room, &path, &bytes, unix_ms.min(now))
    }

    /// Adds the page at `cursor` to a listing, which replaces the entry after its last page.
    ///
    /// A caller can send any cursor, so a page counts only if the page before it has named that cursor as the `next`.
    pub(super) fn put_page(
        &self,
        head: &EntryKey,
        items: &[Item],
        cursor: Option<&str>,
        next: Option<&str>,
    ) -> io::Result<()> {
        let (mut room, path, mut bytes) = (self.room.lock(), self.path_of(head), Vec::new());
        let draft =
            |cursor: &str| path.with_extension(format!("{}.{DRAFT}", hash(cursor.as_bytes())));
        let to = next.map_or_else(|| path.clone(), draft);
        entry::encode(items, &mut bytes)?;
        bytes.extend(next.is_none().then_some(END));
        match cursor.map(draft) {
            None => self.replace(
                &mut room,
                &to,
                &[head.encode(), bytes].concat(),
                unix_millis(),
            ),
            Some(from) if from.exists() => {
                self.append(&mut room, &from, &bytes, unix_millis())?;
                fs::rename(from, to)
            }
            Some(_) => Ok(()),
        }
    }

    /// Adds an item. Repeated paths are dropped each time that the entry's size passes a power of two.
    pub(super) fn add(&self, head: &EntryKey, item: Item) -> io::Result<()> {
        let (mut room, path, mut bytes) = (self.room.lock(), self.path_of(head), Vec::new());
        entry::encode([item], &mut bytes)?;
        if let Some(old) = Entry::read(path.clone()) {
            let [before, after] = self.append(&mut room, &path, &bytes, unix_millis())?;
            if after < BLOCK_BYTES || before.leading_zeros() == after.leading_zeros() {
                return Ok(());
            }
            let items: BTreeMap<_, _> = old.items().map(|it| (it.path.clone(), it)).collect();
            bytes.clear();
            entry::encode(items.into_values(), &mut bytes)?;
            // Skip a rewrite that saves little, because the entry would soon grow past the same power of two again.
            if bytes.len() as u64 > after / 4 * 3 {
                return Ok(());
            }
        }
        self.replace(
            &mut room,
            &path,
            &[head.encode(), bytes].concat(),
            unix_millis(),
        )
    }

    pub(super) fn remove(&self, entry: &Entry) {
        let _writing = self.room.lock();
        let _ = fs::remove_file(&entry.path);
    }

    fn path_of(&self, head: &EntryKey) -> PathBuf {
        let (name, mut head) = (hash(head.name.as_bytes()), head.clone());
        if let EntryKind::Version(version) = &mut head.form {
            version.clear();
        }
        self.folder
            .join(format!("{}/{name}-{}", &name[..2], hash(&head.encode())))
    }

    fn replace(&self, room: &mut u64, path: &Path, bytes: &[u8], unix_ms: u64) -> io::Result<()> {
        let draft = path.with_extension(format!("new.{DRAFT}"));
        let _ = fs::remove_file(&draft);
        let written = folder::make(path.parent().unwrap_or(path), 0o700)
            .and_then(|()| self.append(room, &draft, bytes, unix_ms))
            .and_then(|_| fs::rename(&draft, path));
        // The old entry is known to be wrong.
        written.inspect_err(|_| drop(fs::remove_file(path)))
    }

    /// Returns the file's length before and after. A failure removes the file.
    fn append(
        &self,
        room: &mut u64,
        path: &Path,
        bytes: &[u8],
        unix_ms: u64,
    ) -> io::Result<[u64; 2]> {
        let mut file = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(path)?;
        let before = file.metadata()?.len();
        let after = before + bytes.len() as u64;
        let allowed = if after > self.max_bytes / 2 {
            Err(io::ErrorKind::FileTooLarge.into())
        } else {
            simulated::check_write(bytes.len())
        };
        let written = allowed.and_then(|()| file.write_all(bytes));
        written.inspect_err(|_| drop(fs::remove_file(path)))?;
        file.set_modified(UNIX_EPOCH + Duration::from_millis(unix_ms))?;
        let growth = after.next_multiple_of(BLOCK_BYTES) - before.next_multiple_of(BLOCK_BYTES);
        *room = room.checked_sub(growth).unwrap_or_else(|| self.make_room());
        Ok([before, after])
    }

    /// Frees at least an eighth of the limit, and returns what is free.
    fn make_room(&self) -> u64 {
        let measure = |file: DirEntry| {
            let about = file.metadata().ok()?;
            Some((
                about.modified().ok()?,
                about.len().next_multiple_of(BLOCK_BYTES),
                file.path(),
            ))
        };
        let most = self.max_bytes / 8 * 7;
        let mut used: u64 = self.files().filter_map(measure).map(|it| it.1).sum();
        if used > most {
            let mut all: Vec<_> = self.files().filter_map(measure).collect();
            all.sort_by_cached_key(|(time, _, path)| {
                let entry = Entry::read(path.clone());
                (
                    entry.is_some_and(|it| it.head.witness.user.is_none()),
                    *time,
                )
            });
            for (_, bytes, path) in all {
                if used > most && fs::remove_file(path).is_ok() {
                    used = used.saturating_sub(bytes);
                }
            }
        }
        self.max_bytes.saturating_sub(used)
    }

    fn files(&self) -> impl Iterator<Item = DirEntry> {
        children(&self.folder).flat_map(|shard| children(&shard.path()))
    }
}

/// Whether a file has just these bytes. A long one is not read into memory.
fn has_bytes(path: &Path, mut bytes: &[u8]) -> io::Result<bool> {
    let mut file = BufReader::new(File::open(path)?);
    loop {
        let read = file.fill_buf()?;
        let length = read.len();
        match bytes.strip_prefix(read) {
            Some(rest) if length > 0 => bytes = rest,
            rest => return Ok(rest.is_some_and(<[u8]>::is_empty)),
        }
        file.consume(length);
    }
}

fn children(folder: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .map_while(Result::ok)
}

fn newest_first(files: impl Iterator<Item = DirEntry>) -> Vec<Entry> {
    let paths = files
        .map(|file| file.path())
        .filter(|path| path.extension().is_none());
    let mut entries: Vec<_> = paths.filter_map(Entry::read).collect();
    entries.sort_by_key(|entry| Reverse(entry.unix_ms));
    entries
}

fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..32].to_owned()
}
