//! Reads the files of an image's archive or folder into nameless temporary files, and hashes them on the way.
//!
//! No path of an archive is ever written to, and a command that is killed leaves nothing behind.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal as _, Read, Seek as _, Write as _};
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use anyhow::anyhow;
use dfnode_content::share::open_file;
use ring::digest::{Context, SHA256};
use tar::EntryType;

use crate::exit::{Exit, ExitError};

/// The limit on the files and links of an archive. Each file needs a descriptor.
const MAX_ENTRIES: usize = 4000;
const MAX_LINKS: usize = 8;
const BUFFER_BYTES: usize = 256 * 1024;
/// The usual folder for large temporary files. `/tmp` is often in memory.
const LARGE_TEMPORARY: &str = "/var/tmp";
pub(super) const SOURCES: &str =
    "give the output of `docker save`, `podman save` or `ctr images export`, or an OCI folder";

/// A copy of one file.
#[derive(Debug)]
pub(super) struct SpooledFile {
    file: File,
    pub(super) length: u64,
    /// `sha256:HEX`.
    pub(super) digest: String,
}

/// How a stream is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    None,
    Gzip,
    Zstd,
}

/// The files of an archive, or those of a folder that have been asked for.
#[derive(Debug, Default)]
pub(super) struct Files {
    folder: Option<PathBuf>,
    entries: BTreeMap<PathBuf, Entry>,
}

#[derive(Debug)]
enum Entry {
    File(Rc<SpooledFile>),
    /// Older docker archives link to a layer that they have twice.
    Link(PathBuf),
}

/// The failure for input that is no whole image.
pub(super) fn bad(what: impl std::fmt::Display) -> ExitError {
    ExitError::usage(format!("nothing was shared, because {what}"))
}

fn damaged(error: &io::Error) -> ExitError {
    let error = error.to_string();
    bad(format!(
        "the archive is cut off or damaged ({:.80}); save the image again",
        error.replace(|it: char| !it.is_ascii_graphic(), " ")
    ))
}

/// A path from an archive may hold control characters.
fn quoted(path: &Path) -> String {
    format!("{:?}", path.to_string_lossy())
}

fn leaves(path: &Path) -> ExitError {
    bad(format!(
        "the path {} leads out of the image's archive or folder",
        quoted(path)
    ))
}

/// Passes each chunk of `from` to `take`. Returns the digest and the length of all.
fn hash(
    mut from: impl Read,
    mut take: impl FnMut(&[u8]) -> Result<(), ExitError>,
) -> Result<(String, u64), ExitError> {
    let (mut hasher, mut length) = (Context::new(&SHA256), 0);
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = match from.read(&mut buffer) {
            Ok(0) => return Ok((format!("sha256:{}", hex::encode(hasher.finish())), length)),
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(damaged(&error)),
        };
        hasher.update(&buffer[..count]);
        take(&buffer[..count])?;
        length += count as u64;
    }
}

/// The plain bytes of a stream.
fn decompress<'a>(
    mut from: impl Read + 'a,
) -> Result<(Compression, Box<dyn BufRead + 'a>), ExitError> {
    let mut magic = Vec::new();
    let first = from.by_ref().take(6).read_to_end(&mut magic);
    first.map_err(|error| damaged(&error))?;
    let all = io::Cursor::new(magic.clone()).chain(from);
    let (compression, plain): (_, Box<dyn Read>) = match magic[..] {
        [0x1f, 0x8b, ..] => (
            Compression::Gzip,
            Box::new(flate2::read::MultiGzDecoder::new(all)),
        ),
        // The second is a skippable frame, with which `pzstd` begins.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => {
            (Compression::Zstd, Box::new(zstd::Decoder::new(all)?))
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0] | [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A'] => {
            return Err(bad(
                "dfnode reads only gzip and zstd; pipe the archive through `xz -dc` or `bzip2 -dc`",
            ));
        }
        _ => (Compression::None, Box::new(all)),
    };
    let buffered = BufReader::with_capacity(BUFFER_BYTES, plain);
    Ok((compression, Box::new(buffered)))
}

impl SpooledFile {
    /// Copies all of `from`.
    pub(super) fn of(from: impl Read) -> Result<Rc<Self>, ExitError> {
        let named = std::env::var_os("TMPDIR").filter(|it| !it.is_empty());
        let mut folder = named
            .clone()
            .map_or_else(|| LARGE_TEMPORARY.into(), PathBuf::from);
        let mut made = tempfile::tempfile_in(&folder);
        if made.is_err() && named.is_none() {
            folder = std::env::temp_dir();
            made = tempfile::tempfile_in(&folder);
        }
        let unwritable = |error: io::Error| {
            let is_full = dfnode_node::disk::is_full(error.kind());
            let what = format!(
                "nothing was shared, because the image cannot be unpacked in {}: {error}; name a folder with room for it in TMPDIR",
                folder.display()
            );
            let exit = if is_full { Exit::NoSpace } else { Exit::Other };
            ExitError::new(exit, anyhow!(what))
        };
        let mut file = made.map_err(unwritable)?;
        let (digest, length) = hash(from, |chunk| file.write_all(chunk).map_err(unwritable))?;
        Ok(Rc::new(Self {
            file,
            length,
            digest,
        }))
    }

    /// Its file, at its beginning.
    pub(super) fn open(&self) -> io::Result<File> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(file)
    }

    /// How it is compressed, and the digest of its plain bytes.
    pub(super) fn plain_digest(&self) -> Result<(Compression, String), ExitError> {
        Ok(match decompress(self.open()?)? {
            (Compression::None, _) => (Compression::None, self.digest.clone()),
            (compression, plain) => (compression, hash(plain, |_| Ok(()))?.0),
        })
    }
}

/// `path` without `.` and `..`, unless it leaves its folder.
fn inside(path: &Path) -> Result<PathBuf, ExitError> {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::CurDir => {}
            Component::ParentDir if plain.pop() => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                return Err(leaves(path));
            }
        }
    }
    Ok(plain)
}

impl Files {
    /// Opens a folder, or reads an archive. `-` is the standard input.
    pub(super) fn open(path: &Path) -> Result<Self, ExitError> {
        let unreadable = |error| bad(format!("{} cannot be read: {error}", path.display()));
        if path == Path::new("-") {
            if io::stdin().is_terminal() {
                return Err(bad(format!("the standard input is a terminal; {SOURCES}")));
            }
            Self::of_archive(io::stdin().lock())
        } else if path.is_dir() {
            Ok(Self {
                folder: Some(path.canonicalize().map_err(unreadable)?),
                ..Self::default()
            })
        } else {
            Self::of_archive(File::open(path).map_err(unreadable)?)
        }
    }

    pub(super) fn of_archive(from: impl Read) -> Result<Self, ExitError> {
        let (_, mut plain) = decompress(from)?;
        if plain.fill_buf().map_err(|it| damaged(&it))?.is_empty() {
            return Err(bad(
                "the archive is empty; the command that saves the image may have failed",
            ));
        }
        let (mut files, mut archive) = (Self::default(), tar::Archive::new(plain));
        for (number, entry) in archive.entries()?.enumerate() {
            let entry = entry.map_err(|error| match number {
                0 => bad(format!("that is no tar archive; {SOURCES}")),
                _ => damaged(&error),
            })?;
            files.add(entry)?;
            if files.entries.len() > MAX_ENTRIES {
                return Err(bad(format!(
                    "the archive has over {MAX_ENTRIES} files; {SOURCES}, for one image"
                )));
            }
        }
        // The writer of a pipe must not fail, and a compressed archive ends with its checksum.
        io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(|it| damaged(&it))?;
        Ok(files)
    }

    fn add(&mut self, mut entry: tar::Entry<'_, impl Read>) -> Result<(), ExitError> {
        let path = inside(&entry.path()?)?;
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        let kind = entry.header().entry_type();
        let found = if kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse() {
            let blob = SpooledFile::of(&mut entry)?;
            if blob.length < entry.size() {
                return Err(damaged(&ErrorKind::UnexpectedEof.into()));
            }
            Entry::File(blob)
        } else if kind == EntryType::Symlink {
            Entry::Link(path.with_file_name("").join(target))
        } else if kind == EntryType::Link {
            Entry::Link(target)
        } else {
            return Ok(());
        };
        self.entries.insert(path, found);
        Ok(())
    }

    /// The file at a path that the image's own documents name, if there is one.
    pub(super) fn get(&mut self, path: &str) -> Result<Option<Rc<SpooledFile>>, ExitError> {
        let mut path = inside(Path::new(path))?;
        for _ in 0..MAX_LINKS {
            match self.entries.get(&path) {
                Some(Entry::File(blob)) => return Ok(Some(Rc::clone(blob))),
                Some(Entry::Link(target)) => path = inside(target)?,
                None => return self.copy(path),
            }
        }
        Ok(None)
    }

    /// Takes a file of the folder. Its copy cannot change between the check and the share.
    fn copy(&mut self, path: PathBuf) -> Result<Option<Rc<SpooledFile>>, ExitError> {
        let Some(folder) = &self.folder else {
            return Ok(None);
        };
        let real = match fs::canonicalize(folder.join(&path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => {
                found.map_err(|error| bad(format!("{} cannot be read: {error}", quoted(&path))))?
            }
        };
        if !real.starts_with(folder) {
            return Err(bad(format!(
                "the link {} leads out of the folder; if you trust it, pipe in `tar -ch -C FOLDER .`",
                quoted(&path)
            )));
        }
        let blob = SpooledFile::of(open_file(&real, false).map_err(bad)?)?;
        self.entries.insert(path, Entry::File(Rc::clone(&blob)));
        Ok(Some(blob))
    }
}
