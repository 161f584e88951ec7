//! Compares the files of a folder with what its listing says of them.
//!
//! If the source gives neither the listing nor the file, the user gets the cluster's newest version even if its length
//! differs, with a warning that names both lengths.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use dfnode_base::blocking::spawn_blocking;
use dfnode_content::catalogue::notes::is_of_nothing;
use dfnode_content::destination::Destination;
use dfnode_node::get::{Fetch, GetError, GetSummary};
use dfnode_node::ops::Meaning;
use dfnode_source::hubs::{DigestKind, FileHasher, MAX_GIT_BYTES, is_hash};
use dfnode_source::supply::FILE_SCHEME;
use dfnode_source::{Entry, check_scheme};

use super::listing;
use super::shared::Shared;
use crate::exit::{Exit, Failure};

/// The limit on the pages that are searched for one file. A later file is taken to have changed.
const MAX_PAGES: usize = 16;
const SHA1_DIGITS: usize = 40;
/// How much of a blob is hashed at a time. A signal takes effect between two steps.
const STEP_BYTES: u64 = 1 << 20;

/// Whether `path` holds something else than the hub's file `entry`. Older releases saved files in git unchecked.
pub(super) async fn is_wrong(path: &Path, entry: &Entry) -> bool {
    let found = fs::metadata(path).ok().filter(fs::Metadata::is_file);
    let Some((found, length)) = found.zip(entry.length) else {
        return false;
    };
    let is_hashed = found.len() == length && length <= MAX_GIT_BYTES;
    let Some(digest) = entry
        .tag
        .clone()
        .filter(|it| is_hashed && it.len() == SHA1_DIGITS)
    else {
        return found.len() != length;
    };
    let path = path.to_owned();
    let check = move || {
        let mut hasher = FileHasher::new(DigestKind::Git, &digest, length);
        hasher.update(&fs::read(path).unwrap_or_default());
        hasher.check(&digest).is_err()
    };
    spawn_blocking(check).await.unwrap_or(true)
}

/// Whether a program has written other bytes into `blob`, the LFS file `entry` in a hub's cache. A blob that still has the
/// time of its `link` in the snapshot is not read.
pub(super) async fn is_overwritten(blob: &Path, link: &Path, entry: &Entry) -> bool {
    let found = fs::metadata(blob).ok().filter(fs::Metadata::is_file);
    let digest = entry.tag.as_deref().filter(|it| it.len() > SHA1_DIGITS);
    let Some((found, digest)) = found.zip(digest) else {
        return false;
    };
    let time = |it: &fs::Metadata| (it.mtime(), it.mtime_nsec());
    // A write within the same tick of the clock leaves the time as it is, so the link must be from a later tick.
    if fs::symlink_metadata(link).is_ok_and(|it| {
        it.is_symlink() && time(&it) == time(&found) && (it.ctime(), it.ctime_nsec()) > time(&found)
    }) {
        return false;
    }
    lacks_digest(blob, &found, digest).await
}

/// Those `links` of `entry` in a snapshot's `folder` that an editor has replaced by a file with other content.
pub(super) async fn edited(folder: PathBuf, links: &[String], entry: &Entry) -> Vec<String> {
    let mut found = Vec::new();
    for link in links {
        let path = folder.join(link);
        if !path.is_symlink() && differs(&path, entry).await {
            found.push(link.clone());
        }
    }
    found
}

/// Whether `path` is a file with other content than the hub's file `entry`.
pub(super) async fn differs(path: &Path, entry: &Entry) -> bool {
    let Some(found) = fs::metadata(path).ok().filter(fs::Metadata::is_file) else {
        return false;
    };
    match &entry.tag {
        Some(digest) if entry.length.is_none_or(|it| it == found.len()) => {
            lacks_digest(path, &found, digest).await
        }
        Some(_) | None => true,
    }
}

/// The refusal to replace `path`, which may be of the later version that `meaning` passes over.
pub(super) fn not_overwritten(path: &Path, meaning: &Meaning) -> Failure {
    let mut advice = "download to another place".to_owned();
    if is_hash(&meaning.version) {
        advice = format!("{advice}, or add --revision {}", meaning.version);
    }
    let what = anyhow!(
        "{} may be newer than that of {}, so nothing was overwritten; {advice}",
        path.display(),
        Meaning::shown(&meaning.version)
    );
    Failure::new(Exit::SourceFailed, what)
}

async fn lacks_digest(blob: &Path, found: &fs::Metadata, digest: &str) -> bool {
    let Ok(mut file) = fs::File::open(blob) else {
        return true;
    };
    // A short file may be one in git, if the repository uses SHA-256.
    let kind = if found.len() <= MAX_GIT_BYTES || digest.len() == SHA1_DIGITS {
        DigestKind::Git
    } else {
        DigestKind::Sha256
    };
    let mut hasher = FileHasher::new(kind, digest, found.len());
    for _ in 0..found.len().div_ceil(STEP_BYTES) {
        let step = move || {
            let mut bytes = Vec::new();
            (&file).take(STEP_BYTES).read_to_end(&mut bytes).ok()?;
            hasher.update(&bytes);
            Some((file, hasher))
        };
        let Ok(Some(next)) = spawn_blocking(step).await else {
            return true;
        };
        (file, hasher) = next;
    }
    hasher.check(digest).is_err()
}

/// Creates a file that neither peers nor the source could give, if its digest shows that it is empty. It replaces nothing.
pub(super) fn make_if_empty(
    destination: &Destination,
    entry: &Entry,
    failure: Failure,
) -> Result<(), Failure> {
    let has_failed = matches!(
        failure.error.downcast_ref(),
        Some(GetError::SourceFailed { .. })
    );
    if (has_failed || failure.exit == Exit::NoSource) && make_empty(destination, entry, false) {
        return Ok(());
    }
    Err(failure)
}

/// Returns whether the file's digest or an exact listing shows that it is empty, and it has been created.
pub(super) fn make_empty(destination: &Destination, entry: &Entry, is_exact: bool) -> bool {
    entry.length == Some(0)
        && (is_exact || entry.tag.as_deref().is_some_and(is_of_nothing))
        && matches!(destination.hold(), Ok(Some(held)) if fs::File::create_new(held.path()).is_ok())
}

/// Those of `paths` that have become one file with another, as on a file system that ignores case.
pub(super) fn merged<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Vec<&'a PathBuf> {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for path in paths {
        let folded = path.to_string_lossy().to_lowercase();
        // FAT and SMB also drop the dots and spaces at the end of a name.
        by_name
            .entry(folded.trim_end_matches(['.', ' ']).to_owned())
            .or_default()
            .push(path);
    }
    let mut by_file = BTreeMap::<_, Vec<_>>::new();
    for path in by_name.into_values().filter(|it| it.len() > 1).flatten() {
        if let Some(found) = fs::metadata(path)
            .ok()
            .filter(|it| it.is_file() && it.nlink() == 1)
        {
            by_file
                .entry((found.dev(), found.ino()))
                .or_default()
                .push(path);
        }
    }
    by_file
        .into_values()
        .filter(|it| it.len() > 1)
        .flatten()
        .collect()
}

/// Whether a download of `entry` must have the listed length. Google lists the compressed length of what it decompresses.
pub(super) fn binds_length(entry: &Entry) -> bool {
    entry.length.is_some()
        && check_scheme(&entry.url).is_ok()
        && ![FILE_SCHEME, "gs"].contains(&entry.url.scheme())
}

/// Checks a download whose length differs from the one in `entry`. The download is correct if the file has changed
/// since it was listed, or if its store unpacks it on the way.
///
/// While the source is down altogether, the cluster's newest version counts. This then returns a warning for the user.
pub(super) async fn check_change(
    shared: &Shared,
    mut folder: Fetch,
    entry: &Entry,
    summary: &GetSummary,
) -> Result<Option<String>, Failure> {
    let (listed, length) = (entry.length.unwrap_or(0), summary.bytes);
    if !summary.is_unconfirmed()
        && let Ok(Some(found)) = Box::pin(listing::inspect(shared, folder.clone())).await
        && found.is_unpacked(entry, length)
    {
        return Ok(None);
    }
    let (path, mut cursor) = (entry.url.path(), None);
    folder
        .url
        .set_path(&path[..path.rfind('/').map_or(0, |at| at + 1)]);
    for _ in 0..MAX_PAGES {
        let page = listing::page(shared, folder.clone(), cursor).await?;
        // The cluster's notes of an earlier listing say nothing about the file's present length.
        if page.is_unconfirmed() && summary.is_unconfirmed() {
            let name = &entry.path;
            return Ok(Some(format!(
                "{name} has {length} bytes in the cluster, but {listed} in the last listing"
            )));
        } else if page.is_unconfirmed() {
            let what = anyhow!(
                "the source has listed {listed} bytes but sends {length}, and gives no new listing; it may send an error page"
            );
            return Err(Failure::new(Exit::SourceFailed, what));
        }
        let again = page.entries.iter().find(|it| it.url == entry.url);
        if again.is_some_and(|it| (it.length, &it.tag) == (entry.length, &entry.tag)) {
            let what = anyhow!(
                "the source lists {listed} bytes but sends {length}; a filter on the way may replace the file"
            );
            return Err(Failure::new(Exit::SourceFailed, what));
        }
        if again.is_some() || page.next.is_none() {
            break;
        }
        cursor = page.next;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_through_a_snapshots_link_shows() {
        let folder = tempfile::tempdir().unwrap();
        let [blob, link] = ["blob", "link"].map(|name| folder.path().join(name));
        let mut entry = Entry::new("w", "hf://team/model/w".parse().unwrap());
        entry.tag =
            Some("ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad".to_owned());
        fs::write(&blob, "abc").unwrap();
        assert!(!is_overwritten(&blob, &link, &entry).await);
        std::os::unix::fs::symlink(&blob, &link).unwrap();
        fs::write(&link, "xyz").unwrap();
        assert!(is_overwritten(&blob, &link, &entry).await);
        // The link is the newer one after `cp -p`, or if the library has made it for a new commit.
        let file = fs::File::open(&blob).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(is_overwritten(&blob, &link, &entry).await);
        fs::rename(&blob, &link).unwrap();
        let names = ["blob", "link"].map(str::to_owned);
        fs::write(&blob, "abc").unwrap();
        assert_eq!(
            edited(folder.path().to_owned(), &names, &entry).await,
            ["link"]
        );
    }

    #[test]
    fn an_inexact_listing_needs_the_digest_of_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let destination = Destination::new(folder.path().join("w"), 1);
        let make = |length: Option<u64>, tag: Option<&str>| {
            let mut entry = Entry::new("w", "hf://team/model/w".parse().unwrap());
            (entry.length, entry.tag) = (length, tag.map(str::to_owned));
            make_empty(&destination, &entry, false)
        };
        // The id of git's empty blob.
        let nothing = Some("e69de29bb2d1d6434b8b29ae775ad8c2e48c5391");
        assert!(!make(Some(0), None));
        assert!(!make(Some(0), Some(&"a".repeat(SHA1_DIGITS))));
        assert!(!make(Some(1), nothing));
        assert!(!make(None, nothing));
        assert!(!destination.path.exists());

        assert!(make(Some(0), nothing));
        assert_eq!(fs::read(&destination.path).unwrap(), b"");
        fs::write(&destination.path, "mine").unwrap();
        assert!(!make(Some(0), nothing));
        assert_eq!(fs::read(&destination.path).unwrap(), b"mine");
    }
}
