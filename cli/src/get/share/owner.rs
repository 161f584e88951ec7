//! The owner whom a watcher follows. A hidden file beside the output keeps it across restarts.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dfnode_base::{private_file, text_encoding};
use dfnode_cluster::shares::ShareOwner;
use dfnode_content::share::open_file;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::exit::ExitError;
use crate::print;

const MAX_FILE_BYTES: u64 = 64 * 1024;

/// The owner of the first version that has arrived in an output.
pub(super) struct FirstOwner {
    file: PathBuf,
    url: String,
    owner: Option<ShareOwner>,
}

#[derive(Serialize, Deserialize)]
struct SavedOwner {
    url: String,
    owner: ShareOwner,
}

impl FirstOwner {
    /// Reads what an earlier watcher of `url` has saved for `output`.
    pub(super) fn load(url: &Url, output: &Path) -> Result<Self, ExitError> {
        let mut name = OsString::from(".");
        name.push(output.file_name().unwrap_or_default());
        name.push(".dfnode-owner");
        let file = output.with_file_name(name);
        let saved = read(&file).map_err(|error| {
            ExitError::usage(format!(
                "cannot read from {} who owned {url}: {error}; delete that file to accept the present owner",
                file.display()
            ))
        })?;
        let url = url.as_str().trim_end_matches('/').to_owned();
        let owner = saved.filter(|it| it.url == url).map(|it| it.owner);
        Ok(Self { file, url, owner })
    }

    /// Why a version of `owner` must not reach the user's command, if it must not.
    pub(super) fn refusal(&self, owner: &ShareOwner) -> Option<String> {
        let first = self.owner.as_ref().filter(|it| it.id != owner.id)?;
        if first.key.is_some() && first.key == owner.key {
            return None;
        }
        Some(format!(
            "the owner of {} has changed from {} to {}, so the output stays and the command does not run; if you trust the new owner, delete {} and start this command again, or add --any-owner",
            self.url,
            first.name,
            owner.name,
            self.file.display()
        ))
    }

    /// Saves an `owner` who was not refused, so that a replaced owner key no longer counts.
    pub(super) fn remember(&mut self, owner: &ShareOwner) {
        if self
            .owner
            .as_ref()
            .is_some_and(|it| it.id == owner.id && it.key == owner.key)
        {
            return;
        }
        self.owner = Some(owner.clone());
        let saved = SavedOwner {
            url: self.url.clone(),
            owner: owner.clone(),
        };
        if let Err(error) = write(&self.file, &saved) {
            print::warnings([format!(
                "cannot write {}: {error}; after a restart, this command will accept whoever owns the name then",
                self.file.display()
            )]);
        }
    }
}

fn write(path: &Path, saved: &SavedOwner) -> io::Result<()> {
    private_file::replace(&std::path::absolute(path)?, &serde_json::to_vec(saved)?)
}

fn read(path: &Path) -> io::Result<Option<SavedOwner>> {
    if fs::symlink_metadata(path).is_err() {
        return Ok(None);
    }
    let file = open_file(path, false)?;
    if ![0, rustix::process::geteuid().as_raw()].contains(&file.metadata()?.uid()) {
        return Err(io::Error::other("it belongs to another user"));
    }
    let bytes = text_encoding::read_bytes(file, MAX_FILE_BYTES)?;
    Ok(Some(serde_json::from_slice(&bytes)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_owner_key_counts_on_another_host() {
        let owner = |id: &str, key: Option<&str>| ShareOwner {
            id: id.to_owned(),
            name: String::new(),
            key: key.map(str::to_owned),
        };
        let folder = tempfile::tempdir().unwrap();
        let mut guard = FirstOwner {
            file: folder.path().join("owner"),
            url: String::new(),
            owner: None,
        };
        let keys = [None, Some("old"), Some("new")];
        for saved in keys {
            guard.remember(&owner("a", saved));
            for key in keys {
                let is_accepted = guard.refusal(&owner("b", key)).is_none();
                assert_eq!(is_accepted, key.is_some() && key == saved);
            }
        }
    }
}
