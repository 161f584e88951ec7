//! The list of a shared folder. One that [`List::parse`] accepts leads nowhere outside its folder.
//!
//! The receiver refuses a path with `..`, a path through a link, a link that leaves the folder, and special mode bits.
//! It creates the files anew in a private folder, and creates the links after all files.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::path_encoding::{ESCAPE, fits};

/// The limit on the length of a list.
pub const MAX_LIST_BYTES: u64 = 64 * 1024 * 1024;
/// A part may replace one of another path whose length differs by at most one byte in this many.
const SIMILAR_LENGTH: u64 = 8;
/// Lengths that differ by less count as equal, so that the shards of a model pair up in their order.
const SAME_LENGTH_BYTES: u64 = 64 * 1024;
/// The limit on the parts of a folder.
pub const MAX_PARTS: usize = 1024;
/// The limit on files, folders and links together.
pub(super) const MAX_ENTRIES: usize = 250_000;
/// The permission bits that travel.
pub(super) const MODE_BITS: u32 = 0o777;
pub(super) const FORMAT: u32 = 1;
/// The format of a list with a name that is not UTF-8.
const ESCAPED_FORMAT: u32 = 2;
/// The length of [`File::hash`].
pub(super) const HASH_DIGITS: usize = 32;
/// The kernel's limits.
const MAX_NAME_BYTES: usize = 255;
const MAX_PATH_BYTES: usize = 4095;

/// What a folder holds. Paths are relative, with `/` between their names, and [`on_disk`](super::on_disk) gives their bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    pub(super) format: u32,
    /// The tasks that hold the files' bytes.
    pub parts: Vec<FileOrPack>,
    /// Each comes after the one that holds it.
    pub folders: Vec<Folder>,
    /// The regular files.
    pub files: Vec<File>,
    /// The symbolic links.
    pub links: Vec<Link>,
}

/// A large file, or a pack of small ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOrPack {
    /// Its BLAKE3.
    #[serde(with = "digits")]
    pub digest: [u8; 32],
    /// Its length.
    pub length: u64,
}

/// A folder below the shared one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Folder {
    /// Its path.
    pub path: String,
    /// Its permission bits.
    pub mode: u32,
}

/// A regular file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Its path.
    pub path: String,
    /// Its permission bits.
    pub mode: u32,
    /// The index of its part.
    pub part: usize,
    /// Where it begins there.
    pub offset: u64,
    /// Its length.
    pub length: u64,
    /// For a file in a pack, the beginning of its BLAKE3, which tells whether it has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

/// A symbolic link that stays within the folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its path.
    pub path: String,
    /// What it points to.
    pub target: String,
}

impl File {
    /// Whether it lies in a pack.
    pub const fn is_packed(&self) -> bool {
        self.hash.is_some()
    }

    /// Whether it lies in a pack, and `digest` is that of its bytes.
    pub fn has_hash(&self, digest: &blake3::Hash) -> bool {
        self.hash.as_deref() == Some(&digest.to_hex()[..HASH_DIGITS])
    }
}

impl Link {
    /// Whether it stays within the folder, if all other links do. A `..` after a name could leave through another link.
    pub(super) fn is_safe(&self) -> bool {
        let target = &self.target;
        let mut names = target
            .split('/')
            .filter(|it| !matches!(*it, "" | "."))
            .peekable();
        let ups = std::iter::from_fn(|| names.next_if_eq(&"..")).count();
        fits(target, MAX_PATH_BYTES)
            && !target.starts_with('/')
            && ups <= self.path.matches('/').count()
            && names.all(|name| name != "..")
    }
}

impl List {
    /// Reads a list from anybody.
    ///
    /// # Errors
    /// With a message for the user.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Any {
            format: u32,
        }
        let list = serde_json::from_slice::<Self>(bytes);
        if let Some(list) = list.ok().filter(|list| list.format == list.needed_format()) {
            list.check()?;
            return Ok(list);
        }
        Err(match serde_json::from_slice::<Any>(bytes) {
            Ok(Any { format }) if format > ESCAPED_FORMAT => {
                "a newer release has shared it; upgrade dfnode"
            }
            Ok(_) | Err(_) => "it is not a folder; for a file, leave out the last `/`",
        }
        .to_owned())
    }

    /// A folder in which each file is a part of its own.
    ///
    /// # Errors
    /// If no receiver would accept it.
    pub fn of_whole_files(files: &BTreeMap<String, FileOrPack>) -> Result<Self, String> {
        let above = files.keys().flat_map(|path| {
            let ends = path.match_indices('/');
            ends.map(|(end, _)| path[..end].to_owned())
        });
        let folders = above.collect::<BTreeSet<_>>().into_iter();
        let mut list = Self {
            format: FORMAT,
            parts: Vec::new(),
            folders: folders.map(|path| Folder { path, mode: 0o755 }).collect(),
            files: Vec::new(),
            links: Vec::new(),
        };
        for (path, part) in files {
            let place = list.parts.iter().position(|it| it == part);
            list.files.push(File {
                path: path.clone(),
                mode: 0o644,
                part: place.unwrap_or(list.parts.len()),
                offset: 0,
                length: part.length,
                hash: None,
            });
            list.parts.extend(place.is_none().then_some(*part));
        }
        list.check().map(|()| list)
    }

    /// The bytes whose digest names the folder.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The oldest format that can hold it, so that older releases read as many lists as they can.
    pub(super) fn needed_format(&self) -> u32 {
        let mut texts = (self.folders.iter().map(|it| &it.path))
            .chain(self.files.iter().map(|it| &it.path))
            .chain(self.links.iter().flat_map(|it| [&it.path, &it.target]));
        if texts.any(|it| it.contains(ESCAPE)) {
            ESCAPED_FORMAT
        } else {
            FORMAT
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let entries = self.folders.len() + self.files.len() + self.links.len();
        if self.parts.len() > MAX_PARTS || entries > MAX_ENTRIES {
            return Err(format!(
                "a folder has at most {MAX_ENTRIES} entries in {MAX_PARTS} parts"
            ));
        }
        let is_within = |file: &File| {
            self.parts.get(file.part).is_some_and(|part| {
                let end = file.offset.checked_add(file.length);
                end.is_some_and(|end| end <= part.length)
                    && (file.is_packed() || file.length == part.length)
            })
        };
        let folders = self.folders.iter();
        let all = (folders.map(|it| (&it.path, true, it.mode <= MODE_BITS)))
            .chain(
                (self.files.iter())
                    .map(|it| (&it.path, false, it.mode <= MODE_BITS && is_within(it))),
            )
            .chain(self.links.iter().map(|it| (&it.path, false, it.is_safe())));
        let mut is_folder = BTreeMap::new();
        for (path, folder, is_sound) in all {
            let (is_in_folder, name) = match path.rsplit_once('/') {
                Some((parent, name)) => (is_folder.get(parent) == Some(&true), name),
                None => (true, path.as_str()),
            };
            let is_plain = !matches!(name, "" | "." | "..")
                && fits(name, MAX_NAME_BYTES)
                && fits(path, MAX_PATH_BYTES);
            let is_new = is_folder.insert(path.as_str(), folder).is_none();
            if !(is_sound && is_in_folder && is_plain && is_new) {
                let path = &path[..path.floor_char_boundary(MAX_NAME_BYTES)];
                return Err(format!("its entry {path:?} is unsafe or malformed"));
            }
        }
        Ok(())
    }

    /// The length of all files.
    pub fn length(&self) -> u64 {
        let lengths = self.files.iter().map(|file| file.length);
        lengths.fold(0, u64::saturating_add)
    }

    /// For each part, the digest of the one in `previous` that it replaces: by a file's path, or else by a
    /// similar length, because a renamed checkpoint seldom keeps its exact one.
    pub fn bases(&self, previous: &Self) -> Vec<Option<[u8; 32]>> {
        let (by_path, mut bases) = (previous.by_path(), vec![None; self.parts.len()]);
        for file in &self.files {
            let old = by_path.get(file.path.as_str());
            let base = &mut bases[file.part];
            *base = base.or_else(|| old.map(|old| previous.parts[old.part].digest));
        }
        let digests = self.parts.iter().map(|part| part.digest);
        let mut used: BTreeSet<_> = digests.chain(bases.iter().flatten().copied()).collect();
        let unchanged: BTreeSet<_> = previous.parts.iter().map(|part| part.digest).collect();
        for (part, base) in self.parts.iter().zip(&mut bases) {
            if base.is_none() && !unchanged.contains(&part.digest) {
                let distance = |old: &FileOrPack| old.length.abs_diff(part.length);
                let like = previous.parts.iter().filter(|old| {
                    distance(old) <= part.length / SIMILAR_LENGTH && !used.contains(&old.digest)
                });
                *base = like
                    .min_by_key(|old| distance(old) / SAME_LENGTH_BYTES)
                    .map(|old| old.digest);
                used.extend(*base);
            }
            base.take_if(|base| *base == part.digest);
        }
        bases
    }

    pub(super) fn by_path(&self) -> BTreeMap<&str, &File> {
        let files = self.files.iter();
        files.map(|file| (file.path.as_str(), file)).collect()
    }
}

mod digits {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(digest: &[u8; 32], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&blake3::Hash::from_bytes(*digest).to_hex())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<[u8; 32], D::Error> {
        let digest = blake3::Hash::from_hex(String::deserialize(from)?);
        digest.map(Into::into).map_err(D::Error::custom)
    }
}
