//! The owner whom a watcher follows. A hidden file beside the output keeps it across restarts.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dfnode_base::{private_file, text};
use dfnode_cluster::shares::ShareOwner;
use dfnode_content::share::open_file;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::exit::Failure;
use crate::print;

const MAX_FILE_BYTES: u64 = 64 * 1024;

/// The owner of the first version that has arrived in an output.
pub(super) struct FirstOwner {
    file: PathBuf,
    url: String,
    owner: Option<ShareOwner>,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    url: String,
    owner: ShareOwner,
}

impl FirstOwner {
    /// Reads what an earlier watcher of `url` has saved for `output`.
    pub(super) fn load(url: &Url, output: &Path) -> Result<Self, Failure> {
        let mut name = OsString::from(".");
        name.push(output.file_name().unwrap_or_default());
        name.push(".dfnode-owner");
        let file = output.with_file_name(name);
        let saved = read(&file).map_err(|error| {
            Failure::usage(format!(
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
        Some(format!(
            "the owner of {} has changed from {} to {}, so the output stays and the command does not run; if you trust the new owner, delete {} and start this command again, or add --any-owner",
            self.url,
            first.name,
            owner.name,
            self.file.display()
        ))
    }

    /// Saves `owner`, if it is the first.
    pub(super) fn remember(&mut self, owner: &ShareOwner) {
        if self.owner.is_some() {
            return;
        }
        self.owner = Some(owner.clone());
        let saved = Saved {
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

fn write(path: &Path, saved: &Saved) -> io::Result<()> {
    private_file::replace(&std::path::absolute(path)?, &serde_json::to_vec(saved)?)
}

fn read(path: &Path) -> io::Result<Option<Saved>> {
    if fs::symlink_metadata(path).is_err() {
        return Ok(None);
    }
    let file = open_file(path, false)?;
    if ![0, rustix::process::geteuid().as_raw()].contains(&file.metadata()?.uid()) {
        return Err(io::Error::other("it belongs to another user"));
    }
    let bytes = text::read_bytes(file, MAX_FILE_BYTES)?;
    Ok(Some(serde_json::from_slice(&bytes)?))
}
