//! The format of an entry: a line of JSON, then items in binary, then a mark if no item is missing.

use std::borrow::Borrow;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use dfnode_api::names::Audience;
use dfnode_tracker::{TaskId, VersionId};
use serde::{Deserialize, Serialize};

const MAX_HEAD_BYTES: u64 = 16 * 1024;
const ITEM: u8 = 0x10;
const IS_OPTIONAL: u8 = 1;
const HAS_OUTDATED: u8 = 2;
pub(super) const END: u8 = 0xff;

/// What an entry says about its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum EntryKind {
    /// The tag or branch stood for this digest or commit.
    Version(String),
    /// The source listed these files.
    Listing,
    /// A hub named these files without their digests.
    Paths,
    /// A job has these files.
    Job,
    /// Callers asked for these files. Of items with one path, the last counts.
    Asked,
    /// A mark: an operator removed this tag or manifest.
    Removed,
    /// A mark: this tag or manifest was only asked about.
    LookedUp,
}

/// Who learned something, and where.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Provenance {
    /// The endpoint of a store or hub, or an empty text. `None` if the request had options that select other content.
    pub(super) source: Option<String>,
    /// The user who chose the source. `None` if an operator did, as for jobs and most requests of the proxy.
    pub(super) user: Option<u32>,
    /// Whether the request had no credentials.
    pub(super) is_public: bool,
}

impl Provenance {
    pub(super) fn audience(&self) -> Audience {
        if self.is_public {
            Audience::Everybody
        } else {
            Audience::Users(Vec::from_iter(self.user))
        }
    }
}

/// A name has one entry of each form for each witness, so no user replaces the entry of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryKey {
    /// A [key](crate::Target::key).
    pub(super) name: String,
    pub(super) form: EntryKind,
    pub(super) witness: Provenance,
}

impl EntryKey {
    pub(super) fn new(name: String, form: EntryKind, witness: &Provenance) -> Self {
        let witness = witness.clone();
        Self {
            name,
            form,
            witness,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = serde_json::to_vec(self).unwrap_or_default();
        bytes.push(b'\n');
        bytes
    }
}

/// A file, or a folder or manifest that has an entry of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Item {
    /// The rest of its key after that of its folder, or a digest. After a redirect it is a whole key.
    pub(super) path: String,
    pub(super) length: u64,
    /// The tasks that may hold it.
    pub(super) tasks: Vec<TaskId>,
    /// The version that the cache had when the source listed another.
    pub(super) outdated: Option<VersionId>,
    /// Whether the target counts as complete without this item. The manifest of another platform is an example.
    pub(super) is_optional: bool,
}

pub(super) fn encode(
    items: impl IntoIterator<Item: Borrow<Item>>,
    bytes: &mut Vec<u8>,
) -> io::Result<()> {
    for item in items {
        let item: &Item = item.borrow();
        let flags = u8::from(item.is_optional) * IS_OPTIONAL
            + u8::from(item.outdated.is_some()) * HAS_OUTDATED;
        bytes.extend([
            ITEM | flags,
            item.tasks.len().try_into().map_err(io::Error::other)?,
        ]);
        bytes.extend(item.length.to_le_bytes());
        bytes.extend(
            u16::try_from(item.path.len())
                .map_err(io::Error::other)?
                .to_le_bytes(),
        );
        bytes.extend(item.path.as_bytes());
        bytes.extend(item.tasks.iter().flat_map(TaskId::as_bytes));
        bytes.extend(item.outdated.iter().flat_map(VersionId::as_bytes));
    }
    Ok(())
}

/// An entry whose items are still on disk.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) head: EntryKey,
    /// When the source said it, which is the time of the file.
    pub(super) unix_ms: u64,
    pub(super) path: PathBuf,
}

impl Entry {
    /// Returns `None` for a damaged entry, and for one of a newer release.
    pub(super) fn read(path: PathBuf) -> Option<Self> {
        let (head, reader) = open(&path)?;
        let time = reader.get_ref().metadata().ok()?.modified().ok()?;
        Some(Self {
            head: serde_json::from_str(&head).ok()?,
            unix_ms: time
                .duration_since(UNIX_EPOCH)
                .ok()?
                .as_millis()
                .try_into()
                .ok()?,
            path,
        })
    }

    pub(super) fn version(&self) -> Option<&str> {
        let EntryKind::Version(version) = &self.head.form else {
            return None;
        };
        Some(version)
    }

    pub(super) fn items(&self) -> ItemReader {
        let reader = open(&self.path).map(|(_, reader)| reader);
        ItemReader {
            reader,
            is_whole: false,
        }
    }

    /// The key of one of its files or folders.
    pub(super) fn key_of(&self, path: &str) -> String {
        let name = &self.head.name;
        if path.contains("://") {
            return path.to_owned();
        }
        [name.strip_suffix('/').unwrap_or(name), "/", path].concat()
    }
}

fn open(path: &Path) -> Option<(String, BufReader<File>)> {
    let (mut head, mut reader) = (String::new(), BufReader::new(File::open(path).ok()?));
    reader
        .by_ref()
        .take(MAX_HEAD_BYTES)
        .read_line(&mut head)
        .ok()?;
    Some((head, reader))
}

/// Reads items one by one, up to any damage.
pub(super) struct ItemReader {
    reader: Option<BufReader<File>>,
    /// Whether the end mark has been read, which says that the entry lacks no item.
    pub(super) is_whole: bool,
}

impl Iterator for ItemReader {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        let mut reader = self.reader.take()?;
        let [flags] = array(&mut reader)?;
        if flags & !(IS_OPTIONAL | HAS_OUTDATED) != ITEM {
            self.is_whole = flags == END;
            return None;
        }
        let ([tasks], length) = (array(&mut reader)?, array(&mut reader)?);
        let mut path = vec![0; u16::from_le_bytes(array(&mut reader)?).into()];
        reader.read_exact(&mut path).ok()?;
        let tasks = (0..tasks).map(|_| array(&mut reader).map(TaskId::from_bytes));
        let mut item = Item {
            path: String::from_utf8(path).ok()?,
            length: u64::from_le_bytes(length),
            tasks: tasks.collect::<Option<_>>()?,
            outdated: None,
            is_optional: flags & IS_OPTIONAL != 0,
        };
        if flags & HAS_OUTDATED != 0 {
            item.outdated = Some(VersionId::from_bytes(array(&mut reader)?));
        }
        self.reader = Some(reader);
        Some(item)
    }
}

fn array<const N: usize>(reader: &mut impl Read) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes).ok().map(|()| bytes)
}

/// The rest of `key`, if that is in `folder`.
pub(super) fn below<'a>(folder: &str, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(folder.strip_suffix('/').unwrap_or(folder))?
        .strip_prefix('/')
}
