//! `file://` URLs, which the caller opens and lists with its own rights. All of this may block.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use dfnode_source::file_name_encoding::text;
use dfnode_source::{Entry, FileStat, Page, below};
use rustix::fs::{Mode, OFlags};
use url::Url;

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

/// The real path of `url`, without links.
///
/// # Errors
/// If there is nothing at `url`.
pub fn real_path(url: &Url) -> io::Result<PathBuf> {
    let is_plain = url.query().is_none() && url.fragment().is_none();
    let path = url.to_file_path().ok().filter(|_| is_plain);
    let what = "write file:///PATH with three slashes, `%3F` for a `?` and `%23` for a `#`";
    fs::canonicalize(path.ok_or_else(|| invalid(what))?)
}

/// Opens the file at `url`. Returns it with its real URL.
///
/// # Errors
/// If it cannot be opened, or is not a regular file.
pub fn open(url: &Url) -> io::Result<(File, Url)> {
    let path = real_path(url)?;
    // Opening a pipe would wait for its writer.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(&path, flags, Mode::empty())?);
    if !file.metadata()?.is_file() {
        return Err(invalid(
            "it is not a regular file; download a folder with -r",
        ));
    }
    let url = Url::from_file_path(&path).map_err(|()| invalid("it has no URL"))?;
    Ok((file, url))
}

/// Lists `folder`, which is the real path `top` or lies below it. Also returns what is left out, and why.
///
/// # Errors
/// If the folder cannot be read.
pub fn list(folder: &Url, top: &Path) -> io::Result<(Page, Vec<(String, String)>)> {
    let (mut entries, mut left_out) = (Vec::new(), Vec::new());
    let real = real_path(folder)?;
    for child in fs::read_dir(&real)? {
        let path = child?.path();
        match entry(folder, &path, top) {
            Ok(entry) => entries.push(entry),
            Err(error) => {
                let relative = path.strip_prefix(top).unwrap_or(&path);
                left_out.push((relative.display().to_string(), error.to_string()));
            }
        }
    }
    Ok((Page::new(entries, None), left_out))
}

fn entry(folder: &Url, path: &Path, top: &Path) -> io::Result<Entry> {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let mut found = fs::symlink_metadata(path)?;
    if found.is_symlink() {
        let target = fs::canonicalize(path)?;
        if !target.starts_with(top) || path.starts_with(&target) {
            return Err(invalid("it is a link that leads out of its folder"));
        }
        found = fs::metadata(target)?;
    }
    if found.is_dir() {
        let name = [name, b"/"].concat();
        Ok(Entry::new(&text(&name), below(folder, &name)))
    } else if found.is_file() {
        Ok(FileStat::of_file(&found).entry(&text(name), below(folder, name)))
    } else {
        Err(invalid("it is not a regular file"))
    }
}
