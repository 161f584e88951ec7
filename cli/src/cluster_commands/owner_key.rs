//! The file of `--owner-key`, with which a job publishes under its name from any host.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dfnode_base::ambient::random_bytes;
use dfnode_base::redact;
use dfnode_base::{private_file, text_encoding, trusted_path};
use dfnode_cluster::SecretKey;

use crate::exit::ExitError;

const MIN_BYTES: usize = 16;
const MAX_BYTES: u64 = 16 * 1024;

/// Reads a secret of any form. White space around it does not count, because editors add some.
pub(super) fn read(path: &Path) -> Result<SecretKey, ExitError> {
    let bytes =
        trusted_path::open(path).and_then(|file| text_encoding::read_bytes(file, MAX_BYTES));
    let bytes = bytes.map_err(|error| unusable(path, &error))?;
    let secret = bytes.trim_ascii();
    if secret.len() < MIN_BYTES {
        return Err(ExitError::usage(format!(
            "the owner key {} has under {MIN_BYTES} bytes; `share` creates a good one if the file is missing",
            path.display()
        )));
    }
    Ok(SecretKey::from_bytes(blake3::derive_key(
        "dfnode 1 owner key",
        secret,
    )))
}

/// Writes a new secret, unless the file exists, and reads the file.
pub(super) fn create(path: &Path) -> Result<SecretKey, ExitError> {
    let secret = format!("{}\n", hex::encode(random_bytes::<32>()));
    private_file::create(path, secret.as_bytes()).map_err(|error| unusable(path, &error))?;
    read(path)
}

/// Refuses a key that would become a part of what is `shared`. The key need not exist yet.
pub(super) fn check_outside(path: &Path, shared: &Path) -> Result<(), ExitError> {
    let (whole, shared) = (std::path::absolute(path)?, shared.canonicalize()?);
    let mut places = whole
        .ancestors()
        .take(2)
        .filter_map(|it| it.canonicalize().ok());
    if places.any(|it| it.starts_with(&shared)) {
        return Err(ExitError::usage(format!(
            "the owner key {} lies in what you share, which every user can read; keep it elsewhere",
            path.display()
        )));
    }
    Ok(())
}

/// Refuses a key to which one of the shared `files` is a link.
pub(super) fn check_unlinked(
    path: &Path,
    mut files: impl Iterator<Item = PathBuf>,
) -> Result<(), ExitError> {
    let key = path.metadata()?;
    let link = files.find(|file| {
        file.metadata()
            .is_ok_and(|it| it.dev() == key.dev() && it.ino() == key.ino())
    });
    if let Some(link) = link {
        return Err(ExitError::usage(format!(
            "{} is a link to the owner key, which every user could then read; remove or exclude it",
            link.display()
        )));
    }
    Ok(())
}

fn unusable(path: &Path, error: &io::Error) -> ExitError {
    ExitError::usage(format!(
        "cannot use the owner key {}: {error}",
        redact::file_name(path)
    ))
}
