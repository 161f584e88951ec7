//! The sharer's side: reads a folder with the user's own rights, and divides its files into parts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufWriter, Read as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use url::Url;

use super::file_list::{FORMAT, HASH_DIGITS, MAX_ENTRIES, MODE_BITS};
use super::path_encoding::{in_list, on_disk};
use super::{File, FileOrPack, Folder, Link, List, MAX_LIST_BYTES, at, invalid};
use crate::Selection;

/// A file of at least this length becomes a part of its own, if it is among the `MAX_OWN_PARTS` largest.
const OWN_PART_BYTES: u64 = 8 * 1024 * 1024;
const MAX_OWN_PARTS: usize = 768;
/// The length of a full pack. The sharer needs that much temporary space.
const PACK_BYTES: u64 = 512 * 1024 * 1024;
/// The limit on the packs that a version takes over from the one before.
const MAX_KEPT_PACKS: usize = 32;
const BUFFER_BYTES: usize = 1024 * 1024;

/// A folder that is being shared.
#[derive(Debug)]
pub struct Tree {
    root: PathBuf,
    follows_links: bool,
    list: List,
}

/// The files of one part.
#[derive(Debug)]
pub struct PartFiles {
    files: Vec<usize>,
    /// Where its bytes come from.
    pub source: PartSource,
}

/// Where a part's bytes come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartSource {
    /// The file at this path.
    File(PathBuf),
    /// [`Tree::pack`].
    Pack,
    /// A pack of the previous version.
    Kept(FileOrPack),
}

/// Opens a regular file. It does not wait for the writer of a pipe.
///
/// # Errors
/// If the user cannot read it, or it is something else.
pub fn open_file(path: &Path, follows_link: bool) -> io::Result<fs::File> {
    let mut flags = OFlags::NONBLOCK;
    flags.set(OFlags::NOFOLLOW, !follows_link);
    let mut options = fs::OpenOptions::new();
    let file = options.read(true).custom_flags(flags.bits().cast_signed());
    let file = file.open(path).map_err(at(path))?;
    if !file.metadata().map_err(at(path))?.is_file() {
        return Err(invalid(path, "is not a regular file"));
    }
    Ok(file)
}

impl Tree {
    /// Lists what `selection` takes of the folder at `root`. If it `follows_links`, one that leads out to a file counts as that file.
    ///
    /// # Errors
    /// If anything in it cannot be listed, or cannot be shared.
    pub fn scan(root: &Path, follows_links: bool, selection: &Selection) -> io::Result<Self> {
        // Patterns look only at paths.
        let url = Url::parse("file:///").map_err(io::Error::other)?;
        let list = List {
            format: FORMAT,
            parts: Vec::new(),
            folders: Vec::new(),
            files: Vec::new(),
            links: Vec::new(),
        };
        let mut tree = Self {
            root: root.to_owned(),
            follows_links,
            list,
        };
        let mut needed = BTreeSet::new();
        let (mut prefixes, mut entries) = (vec![String::new()], 0);
        while let Some(prefix) = prefixes.pop() {
            let folder = root.join(on_disk(&prefix));
            let names = fs::read_dir(&folder).map_err(at(&folder))?;
            let names = names.take(MAX_ENTRIES + 1).map(|it| Ok(it?.file_name()));
            let mut names = names.collect::<io::Result<Vec<_>>>().map_err(at(&folder))?;
            entries += names.len();
            if entries > MAX_ENTRIES {
                let what = format!("has over {MAX_ENTRIES} entries; share an archive of it");
                return Err(invalid(root, &what));
            }
            names.sort_unstable();
            for name in names {
                let path = format!("{prefix}{}", in_list(&name));
                let plain = on_disk(&path).to_string_lossy().into_owned();
                let is_folder = folder
                    .join(&name)
                    .symlink_metadata()
                    .is_ok_and(|it| it.is_dir());
                if is_folder && !selection.enters(&format!("{plain}/"), &url) {
                    continue;
                }
                if selection.takes(&plain, &url) {
                    let inner = if is_folder { &path } else { &prefix };
                    needed.extend(Path::new(inner).ancestors().map(Path::to_owned));
                } else if !is_folder {
                    continue;
                }
                prefixes.extend(tree.add(path)?);
            }
        }
        tree.list
            .folders
            .retain(|it| needed.contains(Path::new(&it.path)));
        let has_patterns = !selection.include.is_empty() || !selection.exclude.is_empty();
        if has_patterns && tree.list.files.is_empty() {
            return Err(invalid(
                root,
                "has no file that --include and --exclude select",
            ));
        }
        Ok(tree)
    }

    /// The paths of its files, from inside the folder.
    pub fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.list.files.iter().map(|it| on_disk(&it.path))
    }

    /// The length of all files.
    pub fn bytes(&self) -> u64 {
        self.list
            .files
            .iter()
            .map(|it| it.length)
            .fold(0, u64::saturating_add)
    }

    /// The length of a group's files.
    pub fn bytes_of(&self, group: &PartFiles) -> u64 {
        group
            .files
            .iter()
            .map(|it| self.list.files[*it].length)
            .sum()
    }

    /// Adds an entry. For a folder, returns the prefix of its entries.
    fn add(&mut self, path: String) -> io::Result<Option<String>> {
        let full = self.root.join(on_disk(&path));
        let mut found = fs::symlink_metadata(&full).map_err(at(&full))?;
        if found.is_symlink() {
            let target = fs::read_link(&full).map_err(at(&full))?;
            let link = Link {
                path: path.clone(),
                target: in_list(target.as_os_str()),
            };
            if link.is_safe() {
                self.list.links.push(link);
                return Ok(None);
            }
            found = match fs::metadata(&full).ok().filter(fs::Metadata::is_file) {
                Some(file) if self.follows_links => file,
                Some(_) => {
                    return Err(invalid(
                        &full,
                        "is a link that may lead out of the folder; --follow-links shares its file",
                    ));
                }
                None => {
                    return Err(invalid(
                        &full,
                        "is a link that may lead out of the folder; remove it",
                    ));
                }
            };
        }
        let mode = found.mode() & MODE_BITS;
        if found.is_dir() {
            let prefix = format!("{path}/");
            self.list.folders.push(Folder { path, mode });
            return Ok(Some(prefix));
        }
        if !found.is_file() {
            return Err(invalid(&full, "is not a file, folder or link; remove it"));
        }
        self.list.files.push(File {
            path,
            mode,
            part: 0,
            offset: 0,
            length: found.len(),
            hash: None,
        });
        Ok(None)
    }

    /// Divides the files. Unchanged ones stay in the packs of `previous` of which at least half is still in use.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn divide(&mut self, previous: Option<&List>) -> io::Result<Vec<PartFiles>> {
        let files = &self.list.files;
        let mut small: Vec<_> = (0..files.len()).collect();
        small.sort_by_key(|index| Reverse(files[*index].length));
        let large = small.partition_point(|index| files[*index].length >= OWN_PART_BYTES);
        let own = |index: usize| PartFiles {
            files: vec![index],
            source: PartSource::File(self.root.join(on_disk(&files[index].path))),
        };
        let mut groups: Vec<_> = small.drain(..large.min(MAX_OWN_PARTS)).map(own).collect();
        small.sort_unstable();
        if let Some(previous) = previous {
            groups.extend(self.keep_packs(&small, previous)?);
        }
        let (mut packs, mut room) = (Vec::<Vec<usize>>::new(), 0);
        for index in small {
            let file = &self.list.files[index];
            match packs.last_mut() {
                _ if file.is_packed() => continue,
                Some(pack) if file.length <= room => pack.push(index),
                Some(_) | None => {
                    packs.push(vec![index]);
                    room = PACK_BYTES;
                }
            }
            room = room.saturating_sub(file.length);
        }
        groups.extend(packs.into_iter().map(|files| PartFiles {
            files,
            source: PartSource::Pack,
        }));
        groups.sort_by_key(|group| group.files[0]);
        Ok(groups)
    }

    fn keep_packs(&mut self, small: &[usize], previous: &List) -> io::Result<Vec<PartFiles>> {
        let (by_path, mut unchanged) = (previous.by_path(), BTreeMap::<_, Vec<_>>::new());
        for &index in small {
            let file = &self.list.files[index];
            if let Some(&old) = by_path.get(file.path.as_str())
                && old.is_packed()
                && old.length == file.length
                && old.hash == Some(self.read(file, &mut io::sink())?)
            {
                unchanged.entry(old.part).or_default().push((index, old));
            }
        }
        let in_use = |files: &[(usize, &File)]| files.iter().map(|it| it.1.length).sum::<u64>();
        let mut packs: Vec<_> = unchanged.into_iter().collect();
        packs.retain(|(part, files)| in_use(files) >= previous.parts[*part].length.div_ceil(2));
        packs.sort_by_cached_key(|(_, files)| Reverse(in_use(files)));
        packs.truncate(MAX_KEPT_PACKS);
        let group = |(part, files): (usize, Vec<(usize, &File)>)| {
            for (index, old) in &files {
                let file = &mut self.list.files[*index];
                (file.offset, file.hash) = (old.offset, old.hash.clone());
            }
            PartFiles {
                files: files.into_iter().map(|(index, _)| index).collect(),
                source: PartSource::Kept(previous.parts[part]),
            }
        };
        Ok(packs.into_iter().map(group).collect())
    }

    /// Writes a group's files one after the other.
    ///
    /// # Errors
    /// If one cannot be read, or `pack` cannot be written.
    pub fn pack(&mut self, group: &PartFiles, pack: &fs::File) -> io::Result<()> {
        let (mut pack, mut offset) = (BufWriter::with_capacity(BUFFER_BYTES, pack), 0);
        for &index in &group.files {
            let hash = self.read(&self.list.files[index], &mut pack)?;
            let file = &mut self.list.files[index];
            (file.offset, file.hash) = (offset, Some(hash));
            offset += file.length;
        }
        pack.flush()
    }

    /// Copies a file, and returns its hash.
    fn read(&self, file: &File, to: &mut impl Write) -> io::Result<String> {
        let path = self.root.join(on_disk(&file.path));
        let (mut from, mut hasher) = (open_file(&path, self.follows_links)?, blake3::Hasher::new());
        let size = usize::try_from(file.length).map_or(BUFFER_BYTES, |it| it.min(BUFFER_BYTES));
        let mut buffer = vec![0; size + 1];
        while hasher.count() <= file.length {
            let count = from.read(&mut buffer).map_err(at(&path))?;
            if count == 0 {
                break;
            }
            hasher.update(&buffer[..count]);
            to.write_all(&buffer[..count])?;
        }
        if hasher.count() != file.length {
            return Err(invalid(
                &path,
                "has changed while it was read; share the folder when it is complete",
            ));
        }
        Ok(hasher.finalize().to_hex()[..HASH_DIGITS].to_owned())
    }

    /// Records the part that a group has become.
    pub fn assign(&mut self, group: &PartFiles, part: FileOrPack) {
        let List { parts, files, .. } = &mut self.list;
        let place = parts.iter().position(|it| *it == part);
        let place = place.unwrap_or(parts.len());
        parts.extend((place == parts.len()).then_some(part));
        for &index in &group.files {
            let file = &mut files[index];
            file.part = place;
            if !file.is_packed() {
                file.length = part.length;
            }
        }
    }

    /// Returns the list and its bytes, once all groups are assigned.
    ///
    /// # Errors
    /// If no receiver would accept it.
    pub fn finish(mut self) -> io::Result<(List, Vec<u8>)> {
        self.list.format = self.list.needed_format();
        let unfit = |why: &str| invalid(&self.root, &format!("cannot be shared: {why}"));
        self.list.check().map_err(|why| unfit(&why))?;
        let bytes = self.list.encode();
        if bytes.len() as u64 > MAX_LIST_BYTES {
            return Err(unfit(
                "its paths are too long together; share an archive of it",
            ));
        }
        Ok((self.list, bytes))
    }
}
