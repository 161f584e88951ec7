//! Says which files lie in which packs. A pack is an ordinary task, whose content is that of many small files.
//!
//! Each pack has a *table* in a file of its own: a line of JSON, and then a line with the index of each file that was
//! *unpacked*. Such a file has become a task on the disk, so the pack no longer stands for it, whatever becomes of that
//! task. Memory holds only a few bytes of each file's id, and the tables that were used last. Tables are not synced.
//!
//! Once a pack's files have been hashed, a file beside the table has the [`DigestStart`] of each, and then a checksum.
//!
//! All methods block briefly if a pack has the file.

mod count;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::{Bytes, BytesMut};
use dfnode_base::ambient::random_bytes;
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::{folder, simulated};
use dfnode_tracker::{BlockIndex, Digest, Meta, TaskId, VersionId};
use serde::{Deserialize, Serialize};

use crate::Store;
use crate::whole_digest::Algorithm;

/// The low bits of an entry of the index, which hold a pack's number. They limit the number of packs.
const NUMBER_MASK: u64 = (1 << 24) - 1;
/// How many tables stay in memory.
const RECENT_TABLES: usize = 8;
/// The tables of packs that have left the cache are removed after this many new ones, plus a quarter of all.
const PRUNE_AFTER: usize = 16;
/// The extensions of the files that have the digests of a pack's files.
const EXTENSIONS: [(Algorithm, &str); 3] = [
    (Algorithm::Sha256, "sha256"),
    (Algorithm::Md5, "md5"),
    (Algorithm::Blake3, "blake3"),
];

/// The first bytes of a digest. They show that a file does not have some other digest.
pub type DigestStart = [u8; 8];

/// Shortens a digest.
pub fn start_of(digest: &Digest) -> DigestStart {
    let first = match digest {
        Digest::Sha256(bytes) | Digest::Blake3(bytes) => bytes.first_chunk(),
        Digest::Md5(bytes) => bytes.first_chunk(),
    };
    first.copied().unwrap_or_default()
}

/// The files of a pack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackContents {
    /// The URL of the folder that was listed, with its endpoint.
    pub folder: String,
    /// When the source listed the files, by the [store's clock](Store::clock).
    pub listed_at_ms: u64,
    /// The files, in the order of their bytes.
    pub rows: Vec<PackEntry>,
}

/// A file of a pack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackEntry {
    /// The task that it has alone.
    #[serde(with = "in_hex")]
    pub task: TaskId,
    /// The path of its URL.
    pub path: String,
    /// Its length.
    pub length: u64,
    /// Its entity tag, without quotes.
    pub tag: String,
}

impl PackEntry {
    /// The file's version.
    pub fn version(&self) -> VersionId {
        VersionId::derive("etag", format!("\"{}\"", self.tag).as_bytes())
    }
}

/// Where a file lies.
#[derive(Debug, Clone)]
pub struct InPack {
    /// The pack.
    pub pack: TaskId,
    /// Its table.
    pub table: Arc<PackContents>,
    index: usize,
    is_unpacked: bool,
}

impl InPack {
    /// The file.
    pub fn row(&self) -> &PackEntry {
        &self.table.rows[self.index]
    }

    /// Its bytes in the pack.
    pub fn range(&self) -> Range<u64> {
        let start: u64 = self.table.rows[..self.index]
            .iter()
            .map(|it| it.length)
            .sum();
        start..start + self.row().length
    }
}

/// Keeps the table of a pack that may not be in the cache yet.
#[derive(Debug)]
pub struct PackTableGuard {
    _token: Arc<()>,
}

#[derive(Default)]
pub(crate) struct Packs(Mutex<State>);

#[derive(Default)]
struct State {
    folder: Option<PathBuf>,
    numbers: BTreeMap<TaskId, u64>,
    packs: BTreeMap<u64, KnownPack>,
    /// The [fingerprint] of each file, plus the number of its pack.
    index: BTreeSet<u64>,
    recent: VecDeque<(TaskId, Arc<PackContents>)>,
    added: usize,
    /// The lines that wait for their files to be in the index.
    unsaved: Vec<(TaskId, usize)>,
}

struct KnownPack {
    pack: TaskId,
    /// The index and the [fingerprint] of each file that it no longer stands for.
    unpacked: BTreeMap<usize, u64>,
    awaited: Weak<()>,
}

fn fingerprint(task: TaskId) -> u64 {
    let first = task.as_bytes().first_chunk().copied();
    first.map_or(0, u64::from_be_bytes) & !NUMBER_MASK
}

impl State {
    /// Adds the indexes of unpacked files to their packs' tables.
    fn append(&self, lines: Vec<(TaskId, usize)>) {
        for (pack, index) in lines {
            // The pack may have gone and come again.
            let known = self.numbers.get(&pack).and_then(|it| self.packs.get(it));
            let is_due = known.is_some_and(|it| it.unpacked.contains_key(&index));
            let Some(path) = self.path(pack).filter(|_| is_due) else {
                continue;
            };
            let file = File::options().append(true).open(&path);
            // A table that may lack the note must not be read after a restart.
            if file.and_then(|mut it| writeln!(it, "{index}")).is_err() {
                drop(fs::remove_file(path));
            }
        }
    }

    fn path(&self, pack: TaskId) -> Option<PathBuf> {
        Some(self.folder.as_ref()?.join(hex::encode(pack.as_bytes())))
    }

    fn path_of_digests(&self, pack: TaskId, algorithm: Algorithm) -> Option<PathBuf> {
        let (_, extension) = EXTENSIONS.iter().find(|it| it.0 == algorithm)?;
        Some(self.path(pack)?.with_extension(extension))
    }

    fn read(&self, pack: TaskId) -> Option<(PackContents, BTreeMap<usize, u64>)> {
        let text = fs::read_to_string(self.path(pack)?).ok()?;
        let mut lines = text.lines();
        let table: PackContents = serde_json::from_str(lines.next()?).ok()?;
        let unpacked = lines.filter_map(|line| {
            let index: usize = line.parse().ok()?;
            Some((index, fingerprint(table.rows.get(index)?.task)))
        });
        let unpacked = unpacked.collect();
        Some((table, unpacked))
    }

    fn table(&mut self, pack: TaskId) -> Option<Arc<PackContents>> {
        let table = match self.recent.iter().position(|it| it.0 == pack) {
            Some(at) => self.recent.remove(at)?.1,
            None => Arc::new(self.read(pack)?.0),
        };
        self.recent.truncate(RECENT_TABLES - 1);
        self.recent.push_front((pack, Arc::clone(&table)));
        Some(table)
    }

    /// A pack's id follows from its files, so a known pack has the same ones.
    fn enter(&mut self, pack: TaskId, table: &PackContents) -> Option<&mut KnownPack> {
        if !self.numbers.contains_key(&pack) {
            let next = self.packs.last_key_value().map_or(0, |it| it.0 + 1);
            let mut free = (next..=NUMBER_MASK).chain(0..next);
            let number = free.find(|it| !self.packs.contains_key(it))?;
            self.numbers.insert(pack, number);
            let entries = table.rows.iter().map(|row| fingerprint(row.task) | number);
            self.index.extend(entries);
            let known = KnownPack {
                pack,
                unpacked: BTreeMap::new(),
                awaited: Weak::new(),
            };
            self.packs.insert(number, known);
        }
        self.packs.get_mut(self.numbers.get(&pack)?)
    }

    fn candidates(&self, task: TaskId) -> Vec<u64> {
        let first = fingerprint(task);
        let found = self.index.range(first..=first | NUMBER_MASK);
        found.map(|entry| entry & NUMBER_MASK).collect()
    }

    fn find(&mut self, task: TaskId, number: u64) -> Option<InPack> {
        let pack = self.packs.get(&number)?.pack;
        let table = self.table(pack)?;
        let index = table.rows.iter().position(|row| row.task == task)?;
        let is_unpacked = self.packs.get(&number)?.unpacked.contains_key(&index);
        Some(InPack {
            pack,
            table,
            index,
            is_unpacked,
        })
    }

    /// The places of a file in the packs that `count`.
    fn places(&mut self, task: TaskId, counts: impl Fn(TaskId) -> bool) -> Vec<InPack> {
        let mut numbers = self.candidates(task);
        numbers.retain(|it| self.packs.get(it).is_some_and(|known| counts(known.pack)));
        let found = numbers.into_iter().filter_map(|it| self.find(task, it));
        found.collect()
    }

    fn prune(&mut self, store: &Store) {
        self.added = 0;
        let is_gone = |it: &&KnownPack| it.awaited.strong_count() == 0 && !store.has_any(it.pack);
        let gone = self.packs.values().filter(is_gone).map(|it| it.pack);
        let gone: Vec<_> = gone.collect();
        for &pack in &gone {
            if let Some(number) = self.numbers.remove(&pack) {
                self.packs.remove(&number);
            }
            drop(self.path(pack).map(fs::remove_file));
            for (algorithm, _) in EXTENSIONS {
                drop(self.path_of_digests(pack, algorithm).map(fs::remove_file));
            }
        }
        if !gone.is_empty() {
            let packs = &self.packs;
            self.index
                .retain(|it| packs.contains_key(&(it & NUMBER_MASK)));
            self.recent.clear();
        }
    }
}

impl Store {
    fn packs(&self) -> MutexGuard<'_, State> {
        let state = self.0.packs.0.lock();
        state.unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the tables in `folder`, and removes those that are damaged or have lost their pack.
    #[doc(hidden)]
    pub fn open_packs(&self, folder: PathBuf) {
        let (files, mut state) = (fs::read_dir(&folder), self.packs());
        state.folder = Some(folder);
        for file in files.into_iter().flatten().map_while(Result::ok) {
            let (mut id, path) = ([0; 32], file.path());
            let stem = path.file_stem().unwrap_or_default();
            let named = hex::decode_to_slice(stem.as_encoded_bytes(), &mut id);
            let pack = TaskId::from_bytes(id);
            let is_needed = named.is_ok() && self.has_any(pack);
            if let Some(extension) = path.extension() {
                if !is_needed || EXTENSIONS.iter().all(|it| extension != it.1) {
                    drop(fs::remove_file(&path));
                }
            } else if let Some((table, unpacked)) = is_needed.then(|| state.read(pack)).flatten()
                && let Some(known) = state.enter(pack, &table)
            {
                known.unpacked = unpacked;
            } else {
                drop(fs::remove_file(&path));
            }
        }
    }

    /// Saves the table of a pack before its download. The pack then stands for all its files again.
    ///
    /// # Errors
    /// If the disk is full or fails.
    #[doc(hidden)]
    pub fn add_pack(&self, pack: TaskId, table: &PackContents) -> io::Result<PackTableGuard> {
        let mut text = serde_json::to_vec(table)?;
        text.push(b'\n');
        // Others must not wait for the disk.
        let path = self.packs().path(pack).ok_or(io::ErrorKind::Unsupported)?;
        let draft = path.with_extension(hex::encode(random_bytes::<8>()));
        folder::make(path.parent().unwrap_or(&path), 0o700)?;
        simulated::check_write(text.len())?;
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o600);
        let written = options.open(&draft)?.write_all(&text);
        written.inspect_err(|_| drop(fs::remove_file(&draft)))?;
        let mut state = self.packs();
        state.added += 1;
        if state.added > PRUNE_AFTER + state.packs.len() / 4 {
            state.prune(self);
        }
        fs::rename(draft, path)?;
        state.recent.retain(|it| it.0 != pack);
        let known = state.enter(pack, table);
        let known = known.ok_or(io::ErrorKind::QuotaExceeded)?;
        let token = known.awaited.upgrade().unwrap_or_default();
        (known.awaited, known.unpacked) = (Arc::downgrade(&token), BTreeMap::new());
        Ok(PackTableGuard { _token: token })
    }

    /// The packs of which the cache has something.
    #[doc(hidden)]
    pub fn cached_packs(&self) -> Vec<TaskId> {
        let mut packs: Vec<_> = self.packs().numbers.keys().copied().collect();
        packs.retain(|pack| self.has_any(*pack));
        packs
    }

    /// The table of a task, if that is a pack.
    #[doc(hidden)]
    pub fn pack_table(&self, pack: TaskId) -> Option<Arc<PackContents>> {
        let mut state = self.packs();
        let is_known = state.numbers.contains_key(&pack);
        is_known.then(|| state.table(pack))?
    }

    /// The digests of a pack's files, if they were saved and are undamaged.
    #[doc(hidden)]
    pub fn pack_digests(&self, pack: TaskId, algorithm: Algorithm) -> Option<Vec<DigestStart>> {
        let path = self.packs().path_of_digests(pack, algorithm)?;
        let bytes = fs::read(path).ok()?;
        let (starts, checksum) = bytes.split_last_chunk::<{ blake3::OUT_LEN }>()?;
        (blake3::hash(starts) == *checksum).then(|| starts.as_chunks().0.to_vec())
    }

    /// Saves the digests of all files of a pack. If that fails, they have to be computed again.
    #[doc(hidden)]
    pub fn save_pack_digests(&self, pack: TaskId, algorithm: Algorithm, starts: &[DigestStart]) {
        let starts = starts.as_flattened();
        let bytes = [starts, blake3::hash(starts).as_bytes()].concat();
        let path = self.packs().path_of_digests(pack, algorithm);
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        drop(path.map(|path| options.open(path)?.write_all(&bytes)));
    }

    /// Whether a task is a pack with a table.
    #[doc(hidden)]
    pub fn is_pack(&self, task: TaskId) -> bool {
        self.packs().numbers.contains_key(&task)
    }

    /// The files that a pack stands for.
    #[doc(hidden)]
    pub fn files_of_pack(&self, pack: TaskId) -> Option<Vec<TaskId>> {
        let state = &mut *self.packs();
        let number = *state.numbers.get(&pack)?;
        let (table, known) = (state.table(pack)?, state.packs.get(&number)?);
        let rows = table.rows.iter().enumerate();
        let left = rows.filter(|(index, _)| !known.unpacked.contains_key(index));
        Some(left.map(|(_, row)| row.task).collect())
    }

    /// Whether a pack may have bytes of a file. It reads no table.
    #[doc(hidden)]
    pub fn may_be_in_pack(&self, task: TaskId) -> bool {
        !self.packs().candidates(task).is_empty()
    }

    /// The cached packs that have bytes of a file, even if they are incomplete or do not stand for it.
    #[doc(hidden)]
    pub fn packs_with(&self, task: TaskId) -> Vec<TaskId> {
        let places = self.packs().places(task, |pack| self.has_any(pack));
        places.into_iter().map(|it| it.pack).collect()
    }

    /// The whole pack that stands for a file. That is the one which was listed last, unless the file was unpacked.
    #[doc(hidden)]
    pub fn find_in_pack(&self, task: TaskId) -> Option<InPack> {
        let places = self.packs().places(task, |pack| self.has_all(pack));
        let age = |it: &InPack| self.clock().age_of(it.table.listed_at_ms);
        let newest = places.into_iter().min_by_key(age);
        newest.filter(|it| !it.is_unpacked)
    }

    /// A whole pack that has this version of a file, whether or not it stands for the file.
    #[doc(hidden)]
    pub fn find_bytes_in_pack(&self, task: TaskId, version: VersionId) -> Option<InPack> {
        let places = self.packs().places(task, |pack| self.has_all(pack));
        places.into_iter().find(|it| it.row().version() == version)
    }

    /// Notes that no pack stands for a file, because it has become a task of its own.
    #[doc(hidden)]
    pub fn note_unpacked(&self, task: TaskId) {
        let state = &mut *self.packs();
        let lines = self.mark_unpacked(state, task);
        state.append(lines);
    }

    /// Like [`Self::note_unpacked`], but a restart forgets it before [`Self::save_unpacked`]. Otherwise a crash could leave
    /// the file neither in its pack nor in the index.
    pub(crate) fn note_settled(&self, task: TaskId) {
        let state = &mut *self.packs();
        let lines = self.mark_unpacked(state, task);
        state.unsaved.extend(lines);
    }

    /// Writes the index, and then notes the files that have settled in their packs' tables.
    #[doc(hidden)]
    pub async fn save_unpacked(&self) {
        let lines = std::mem::take(&mut self.packs().unsaved);
        if !lines.is_empty() && self.try_flush().await.is_ok() {
            let store = self.clone();
            drop(spawn_blocking(move || store.packs().append(lines)).await);
        }
    }

    /// Returns the packs that stood for the file, with its index in each.
    fn mark_unpacked(&self, state: &mut State, task: TaskId) -> Vec<(TaskId, usize)> {
        let mut lines = Vec::new();
        for InPack { pack, index, .. } in state.places(task, |pack| self.has_all(pack)) {
            let known = state.numbers.get(&pack);
            let known = known.and_then(|number| state.packs.get_mut(number));
            if known.is_some_and(|it| it.unpacked.insert(index, fingerprint(task)).is_none()) {
                lines.push((pack, index));
            }
        }
        lines
    }

    /// Reads and verifies a few bytes of a task. Returns `None` if any is missing.
    #[doc(hidden)]
    pub async fn read_bytes(&self, task: TaskId, meta: &Meta, range: Range<u64>) -> Option<Bytes> {
        let layout = &meta.layout;
        let first = layout.block_at(range.start)?;
        let last = layout.block_at(range.end.checked_sub(1)?)?;
        let mut bytes = BytesMut::new();
        for block in (first.0..=last.0).map(BlockIndex) {
            let (read, its) = (self.read(task, meta.version, block), layout.range_of(block));
            let within = |at: u64| usize::try_from(at.clamp(its.start, its.end) - its.start).ok();
            let wanted = within(range.start)?..within(range.end)?;
            bytes.extend_from_slice(read.await.ok()?.get(wanted)?);
        }
        (bytes.len() as u64 == range.end - range.start).then(|| bytes.freeze())
    }
}

mod in_hex {
    use dfnode_tracker::TaskId;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(task: &TaskId, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex::encode(task.as_bytes()))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<TaskId, D::Error> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(String::deserialize(from)?, &mut bytes).map_err(D::Error::custom)?;
        Ok(TaskId::from_bytes(bytes))
    }
}
