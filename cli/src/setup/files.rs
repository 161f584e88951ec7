//! Writes and removes dfnode's drop-in files.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use dfnode_node::folder;

use super::DropIn;
use crate::exit::{Exit, Failure};

/// The first line of every file that dfnode wrote.
pub(super) const MARK: &str =
    "# Written by `dfnode setup`; `dfnode setup ENGINE --undo` takes it back.";

/// Rootless engines must be able to read the files too.
const FILE_MODE: u32 = 0o644;
/// As [`FILE_MODE`].
const FOLDER_MODE: u32 = 0o755;

/// The result of writing a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Written {
    /// The file was created.
    New,
    /// An older dfnode file was replaced and backed up at this path.
    Replaced(PathBuf),
    /// The file was already up to date.
    Same,
}

/// Fails if the file exists and dfnode did not write it.
pub(super) fn check(file: &DropIn) -> Result<(), Failure> {
    match read(&file.path)? {
        Some(text) if !is_ours(&text) => {
            let what = format!(
                "{} already exists and was not written by dfnode; nothing was changed. Add this to it by hand:\n{}",
                file.path.display(),
                file.text
            );
            Err(Failure::new(Exit::Other, anyhow!(what)))
        }
        Some(_) | None => Ok(()),
    }
}

/// Writes a file, backing up any previous version.
pub(super) fn write(file: &DropIn) -> Result<Written, Failure> {
    check(file)?;
    let written = match read(&file.path)? {
        Some(text) if text == file.text => return Ok(Written::Same),
        Some(_) => {
            let backup = backup(&file.path);
            fs::copy(&file.path, &backup)
                .with_context(|| format!("cannot write {}", backup.display()))?;
            Written::Replaced(backup)
        }
        None => Written::New,
    };
    if let Some(folder) = file.path.parent() {
        folder::make(folder, FOLDER_MODE)
            .with_context(|| format!("cannot make {}", folder.display()))?;
    }
    let draft = file.path.with_extension("dfnode-draft");
    fs::write(&draft, &file.text)
        .and_then(|()| fs::set_permissions(&draft, Permissions::from_mode(FILE_MODE)))
        .and_then(|()| fs::rename(&draft, &file.path))
        .with_context(|| format!("cannot write {}", file.path.display()))?;
    Ok(written)
}

/// Removes a dfnode file and its backup. Returns whether there was one.
pub(super) fn undo(file: &DropIn) -> Result<bool, Failure> {
    let Some(text) = read(&file.path)? else {
        return Ok(false);
    };
    if !is_ours(&text) {
        return Ok(false);
    }
    for path in [file.path.clone(), backup(&file.path)] {
        match fs::remove_file(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let what = Err::<(), _>(error)
                    .with_context(|| format!("cannot remove {}", path.display()));
                what?;
            }
        }
    }
    Ok(true)
}

fn backup(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".dfnode-backup");
    path.with_file_name(name)
}

fn is_ours(text: &str) -> bool {
    text.lines().next() == Some(MARK)
}

fn read(path: &Path) -> Result<Option<String>, Failure> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Ok(Err(error).with_context(|| format!("cannot read {}", path.display()))?),
    }
}
