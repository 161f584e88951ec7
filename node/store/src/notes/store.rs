//! The notes on this host, in memory and in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dfnode_base::ambient::{unix_millis, unless_future};
use dfnode_base::blocking::spawn_blocking;
use dfnode_base::metrics::Metrics;
use dfnode_base::{private_file, simulated};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::{Found, MAX_NOTE_BYTES, Note, joined, number_of};

/// The file in the data folder.
const FILE: &str = "notes";
/// The limit on this host's own notes, and on those that it keeps for members. The oldest go first.
const MAX_NOTES: usize = 16 * 1024;
/// This many of the latest refusals stay, however old they are.
const MAX_SPARED: usize = MAX_NOTES / 4;
/// A job's notes outlast it only if they are at most this many, so that one job cannot push out all others.
const MAX_ADOPTED: usize = 2048;
/// The limit on the size of the file. JSON needs at most six bytes for each byte of a text or label.
const MAX_FILE_BYTES: u64 = (2 * MAX_NOTES * (12 * MAX_NOTE_BYTES + 256)) as u64;
/// How many notes are written to the file at a time.
const NOTES_PER_STEP: usize = 128;
/// The least time between two writes of the file, unless a note has been erased.
const SAVE_PAUSE: Duration = Duration::from_secs(10);

/// A note's topic and name, hashed without a key. It never travels.
pub type Name = [u8; 32];
/// The keyed hash of a [`Name`].
pub type Id = [u8; 32];

/// All notes on this host.
#[derive(Debug)]
pub struct NoteStore {
    file: PathBuf,
    /// One for each accepted cluster key, the current one first.
    keys: Vec<[u8; 32]>,
    /// Read at the first use.
    pages: OnceLock<Mutex<NotesByRole>>,
    changed: Notify,
    erased: Notify,
    /// Held while the file is written.
    saving: Mutex<()>,
    metrics: Metrics,
}

#[derive(Debug, Default)]
struct NotesByRole {
    own: BTreeMap<Id, Entry>,
    kept: BTreeMap<Id, Entry>,
    /// By their ids and jobs. The cluster's record stores and bounds these.
    carried: BTreeMap<(Id, u32), Entry>,
    /// The jobs that are pins.
    pins: BTreeSet<u32>,
    is_changed: bool,
    /// Whether the file may have a note that an empty one has replaced since.
    has_erased: bool,
}

/// A note that a job carries: its [`Name`] in hex, its text, and when that was learned, in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobNote(String, String, u64);

impl JobNote {
    /// Gives `note` a time that does not depend on when it is read.
    pub fn new(name: &Name, note: Note) -> Self {
        let age = u64::try_from(note.age.as_millis()).unwrap_or(u64::MAX);
        Self(to_hex(name), note.text, unix_millis().saturating_sub(age))
    }
}

impl NotesByRole {
    fn of_job(&self, id: Id) -> Option<&Entry> {
        let all = self.carried.range((id, 0)..=(id, u32::MAX));
        all.map(|(_, entry)| entry).max_by_key(|it| it.rank())
    }
}

/// A note as the file has it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    /// The [`Name`] of an own note, so that it outlasts a change of the key; else the [`Id`]. In hex.
    name: String,
    own: bool,
    text: String,
    label: String,
    unix_ms: u64,
    travels: bool,
}

impl Entry {
    fn of(name: &[u8; 32], own: bool, note: Note) -> Option<Self> {
        let age = u64::try_from(note.age.as_millis()).ok()?;
        (note.text.len().max(note.label.len()) <= MAX_NOTE_BYTES).then(|| Self {
            name: to_hex(name),
            own,
            // A copy has no spare capacity.
            text: note.text.as_str().into(),
            label: note.label,
            unix_ms: unix_millis().saturating_sub(age),
            travels: note.travels,
        })
    }

    /// The number and the time by which notes are ordered.
    fn rank(&self) -> (u64, u64) {
        (number_of(&self.text), unless_future(self.unix_ms))
    }

    fn note(&self) -> Note {
        Note {
            text: self.text.clone(),
            label: self.label.clone(),
            age: Duration::from_millis(unix_millis().saturating_sub(self.unix_ms)),
            travels: self.travels,
        }
    }
}

/// Writes an id as text.
pub fn to_hex(id: &Id) -> String {
    blake3::Hash::from_bytes(*id).to_string()
}

/// Reads what [`to_hex`] wrote.
pub fn from_hex(text: &str) -> Option<Id> {
    blake3::Hash::from_hex(text).ok().map(Into::into)
}

impl NoteStore {
    /// The notes in the folder `data`. `keys` has the current key first.
    pub fn new(data: &Path, keys: Vec<[u8; 32]>, metrics: Metrics) -> Self {
        Self {
            file: data.join(FILE),
            keys,
            pages: OnceLock::new(),
            changed: Notify::new(),
            erased: Notify::new(),
            saving: Mutex::new(()),
            metrics,
        }
    }

    /// The ids under which members may have a note. This host writes the first.
    pub fn ids(&self, name: &Name) -> impl Iterator<Item = Id> {
        let keys = self.keys.iter();
        keys.map(|key| blake3::keyed_hash(key, name).into())
    }

    /// Replaces this host's note of a name, unless that has a higher number.
    pub fn write(&self, name: &Name, note: Note) {
        if let Some((id, entry)) = self.ids(name).next().zip(Entry::of(name, true, note)) {
            self.change(|pages| {
                let had = pages.own.get(&id).map_or(0, |had| number_of(&had.text));
                if had <= number_of(&entry.text) {
                    self.notice_erasure(pages, &id, &entry);
                    self.insert(&mut pages.own, id, entry);
                }
            });
        }
    }

    /// Keeps a member's note, unless one that outranks it is here.
    pub fn keep(&self, id: Id, note: Note) {
        let Some(entry) = Entry::of(&id, false, note) else {
            return;
        };
        self.change(|pages| {
            // A note from the future was written before the clock was set back.
            let rank = |it: &Entry| {
                let unix_ms = if it.unix_ms > unix_millis() {
                    0
                } else {
                    it.unix_ms
                };
                (number_of(&it.text), unix_ms)
            };
            if pages
                .kept
                .get(&id)
                .is_none_or(|had| rank(had) <= rank(&entry))
            {
                self.notice_erasure(pages, &id, &entry);
                self.insert(&mut pages.kept, id, entry);
            }
        });
    }

    /// An empty note takes back what its name has said, which no restart may undo.
    fn notice_erasure(&self, pages: &mut NotesByRole, id: &Id, entry: &Entry) {
        let mut had = pages.own.get(id).into_iter().chain(pages.kept.get(id));
        if entry.text.is_empty() && had.any(|had| !had.text.is_empty()) {
            pages.has_erased = true;
            self.erased.notify_one();
        }
    }

    /// Adds the notes of a job as if this host had written them at the times that they state. None is dropped until the
    /// job is released.
    ///
    /// A note from a clock that is ahead counts as just learned if the job `has_just_come`, and else as the oldest.
    pub fn carry(&self, job: u32, notes: Vec<JobNote>, has_just_come: bool) {
        let (adopts, now) = (notes.len() <= MAX_ADOPTED, unix_millis());
        let entries = notes.into_iter().filter_map(|JobNote(name, text, at)| {
            let name = from_hex(&name)?;
            let mut entry = Entry::of(&name, true, Note::new(text))?;
            let at = if has_just_come { at } else { unless_future(at) };
            (entry.unix_ms, entry.travels) = (at.min(now), true);
            Some((self.ids(&name).next()?, entry))
        });
        self.change(|pages| {
            for (id, mut entry) in entries {
                let had = pages.own.get(&id);
                entry.label = had.map_or_default(|had| had.label.clone());
                // A job has an empty note, a content proof, for each large file.
                if adopts
                    && !entry.text.is_empty()
                    && had.is_none_or(|had| had.rank() < entry.rank())
                {
                    let mut own = entry.clone();
                    // The versions of ended jobs may still be in the cache.
                    if let Some(text) = had.and_then(|had| joined(&own.text, &had.text)) {
                        own.text = text;
                    }
                    self.insert(&mut pages.own, id, own);
                }
                pages.carried.insert((id, job), entry);
            }
        });
    }

    /// Says which of the jobs keep their files from eviction.
    pub fn set_pins(&self, jobs: BTreeSet<u32>) {
        self.lock().pins = jobs;
    }

    /// Ends the protection of a job's notes.
    pub fn release(&self, job: u32) {
        self.lock().carried.retain(|(_, of), _| *of != job);
    }

    /// The notes of a name that are on this host.
    pub fn find(&self, name: &Name) -> Found {
        let (pages, mut found) = (self.lock(), Found::default());
        for id in self.ids(name) {
            let of_job = pages.of_job(id);
            let own = of_job.into_iter().chain(pages.own.get(&id));
            let own = own.max_by_key(|entry| entry.rank()).map(Entry::note);
            found.of_job = found.of_job.or_else(|| of_job.map(Entry::note));
            let kept = pages.kept.get(&id).map(Entry::note);
            own.iter()
                .cloned()
                .chain(kept)
                .for_each(|note| found.add(note));
            found.own = found.own.or(own);
            for ((_, job), entry) in pages.carried.range((id, 0)..=(id, u32::MAX)) {
                if pages.pins.contains(job) {
                    found.of_pins.push(entry.note());
                } else {
                    found.of_preheats.push(entry.note());
                }
            }
        }
        found
    }

    /// The youngest note of `id` that a member may read.
    pub fn for_member(&self, id: &Id) -> Option<Note> {
        let pages = self.lock();
        let entries = [pages.own.get(id), pages.kept.get(id), pages.of_job(*id)]
            .into_iter()
            .flatten();
        let entries = entries.filter(|entry| entry.travels);
        entries.max_by_key(|entry| entry.rank()).map(Entry::note)
    }

    /// The notes that this host wrote.
    pub fn own(&self) -> Vec<Note> {
        self.lock().own.values().map(Entry::note).collect()
    }

    /// Writes the file after each change, and at `stop`.
    pub async fn save_changes(self: Arc<Self>, stop: CancellationToken) {
        while !stop.is_cancelled() {
            stop.run_until_cancelled(self.changed.notified()).await;
            self.save().await;
            let pause = timeout(SAVE_PAUSE, self.erased.notified());
            stop.run_until_cancelled(pause).await;
        }
        self.save().await;
    }

    /// Writes the file now, if anything has changed.
    pub async fn save(self: &Arc<Self>) {
        if self.pages.get().is_some() {
            let book = Arc::clone(self);
            let _ = spawn_blocking(move || book.save_in_turn()).await;
        }
    }

    fn save_in_turn(&self) {
        let _turn = self.saving.lock().unwrap_or_else(PoisonError::into_inner);
        let mut pages = self.lock();
        let is_changed = std::mem::take(&mut pages.is_changed);
        let mut has_erased = std::mem::take(&mut pages.has_erased);
        drop(pages);
        if !is_changed {
            return;
        }
        let mut saved = self.replace_file();
        if has_erased && let Err(error) = &saved {
            // The record has the notes of jobs, and the old file's room may suffice for the new one.
            let (file, removed) = (self.file.display(), fs::remove_file(&self.file));
            match removed {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                    warn!(%file, %error, %cause, "cannot save a source's refusal, nor delete the older notes; delete them before the next start");
                }
                Ok(()) | Err(_) => {
                    warn!(%file, %error, "cannot save a source's refusal; deleted the older notes for outages, and will write them again when that is possible");
                    has_erased = self.sync_folder().is_err();
                    saved = self.replace_file();
                }
            }
        }
        if let Err(error) = saved {
            debug!(%error, "cannot save the notes");
            self.change(|pages| pages.has_erased |= has_erased);
        }
    }

    fn replace_file(&self) -> io::Result<()> {
        let draft = self.file.with_extension("draft");
        let _ = fs::remove_file(&draft);
        let written = self
            .write_to(&draft)
            .and_then(|()| fs::rename(&draft, &self.file));
        written.inspect_err(|_| drop(fs::remove_file(&draft)))?;
        self.sync_folder()
    }

    fn sync_folder(&self) -> io::Result<()> {
        File::open(self.file.with_file_name("."))?.sync_all()
    }

    /// Writes in steps. A buffer for all notes has megabytes, which the allocator would keep for each thread that saves.
    fn write_to(&self, path: &Path) -> io::Result<()> {
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        let (mut bytes, mut comma) = (vec![b'['], None);
        for is_own in [true, false] {
            let mut next = Some(Id::default());
            while let Some(first) = next {
                let pages = self.lock();
                let mut rest = if is_own { &pages.own } else { &pages.kept }.range(first..);
                for (_, entry) in rest.by_ref().take(NOTES_PER_STEP) {
                    bytes.extend(comma.replace(b','));
                    serde_json::to_writer(&mut bytes, entry)?;
                }
                next = rest.next().map(|(id, _)| *id);
                drop(pages);
                simulated::check_write(bytes.len())?;
                file.write_all(&bytes)?;
                bytes.clear();
            }
        }
        file.write_all(b"]")?;
        file.sync_all()
    }

    fn change(&self, change: impl FnOnce(&mut NotesByRole)) {
        let mut pages = self.lock();
        change(&mut pages);
        pages.is_changed = true;
        self.changed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, NotesByRole> {
        let pages = self.pages.get_or_init(|| {
            Mutex::new(self.load().unwrap_or_else(|error| {
                if error.kind() != io::ErrorKind::NotFound {
                    warn!(file = %self.file.display(), %error, "cannot read the responses that were saved for outages; starting without them");
                }
                NotesByRole::default()
            }))
        });
        pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn load(&self) -> io::Result<NotesByRole> {
        let text = private_file::read(&self.file, MAX_FILE_BYTES)?;
        let mut pages = NotesByRole::default();
        for entry in serde_json::from_str::<Vec<Entry>>(&text)? {
            let Some(name) = from_hex(&entry.name) else {
                continue;
            };
            if !entry.own {
                self.insert(&mut pages.kept, name, entry);
            } else if let Some(id) = self.ids(&name).next() {
                self.insert(&mut pages.own, id, entry);
            }
        }
        Ok(pages)
    }

    fn insert(&self, entries: &mut BTreeMap<Id, Entry>, id: Id, entry: Entry) {
        if entries.len() >= MAX_NOTES && !entries.contains_key(&id) {
            self.metrics.add_table_full("notes", 1);
            // Dropping many at once keeps inserts cheap.
            let mut all: Vec<_> = entries.iter().map(|(id, had)| (had.unix_ms, *id)).collect();
            all.sort_unstable();
            let refusals = all
                .iter()
                .rev()
                .filter(|it| entries[&it.1].text.starts_with(Note::REFUSAL));
            let spared: BTreeSet<_> = refusals.take(MAX_SPARED).copied().collect();
            all.retain(|it| !spared.contains(it));
            let is_bulk = |it: &(u64, Id)| entries[&it.1].text.starts_with(Note::BULK);
            if all.iter().filter(|it| is_bulk(it)).count() > MAX_NOTES / 2 {
                all.retain(is_bulk);
            }
            for (_, id) in &all[..MAX_NOTES / 16] {
                entries.remove(id);
            }
        }
        entries.insert(id, entry);
    }
}

#[cfg(test)]
mod tests;
