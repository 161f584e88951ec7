//! Compares the files of a folder with what its listing says of them.
//!
//! If the source gives neither the listing nor the file, the user gets the cluster's newest version even if its length
//! differs, with a warning that names both lengths.
//!
//! The lengths that a store or WebDAV lists are compared, except for `gs://` URLs and for an object that its store
//! unpacks on the way. A store shows that by sending the listed `ETag` as a weak one, or by naming the stored length as
//! Google does. A download is not checked against a store's `ETag`, because that of an encrypted object looks like an
//! MD5 but is not one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use dfnode_content::catalogue::notes::is_of_nothing;
use dfnode_content::safe_output_path::Destination;
use dfnode_node::get::{Fetch, GetError, GetSummary};
use dfnode_node::ops::StaleResolution;
use dfnode_source::caller_source::FILE_SCHEME;
use dfnode_source::hubs::is_hash;
use dfnode_source::{Entry, check_scheme};

use super::listing;
use crate::exit::{Exit, ExitError};
use crate::get::context::CommandContext;
use crate::get::output::up_to_date::ExpectedContent;

/// The limit on the pages that are searched for one file. A later file is taken to have changed.
const MAX_PAGES: usize = 16;

/// Whether `path` is a file with other content than the hub's file `entry`.
pub(in crate::get) async fn differs(path: &Path, entry: &Entry) -> bool {
    path.is_file() && !ExpectedContent::of_hub(entry).has_digest(path).await
}

/// The refusal to replace `path`, which may be of the later version that `meaning` passes over.
pub(in crate::get) fn not_overwritten(path: &Path, meaning: &StaleResolution) -> ExitError {
    let mut advice = "download to another place".to_owned();
    if is_hash(&meaning.version) {
        advice = format!("{advice}, or add --revision {}", meaning.version);
    }
    let what = anyhow!(
        "{} may be newer than that of {}, so nothing was overwritten; {advice}",
        path.display(),
        StaleResolution::shown(&meaning.version)
    );
    ExitError::new(Exit::SourceFailed, what)
}

/// Creates a file that neither peers nor the source could give, if its digest shows that it is empty. It replaces nothing.
pub(in crate::get) fn make_if_empty(
    destination: &Destination,
    entry: &Entry,
    failure: ExitError,
) -> Result<(), ExitError> {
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
pub(in crate::get) fn make_empty(destination: &Destination, entry: &Entry, is_exact: bool) -> bool {
    entry.length == Some(0)
        && (is_exact || entry.tag.as_deref().is_some_and(is_of_nothing))
        && matches!(destination.hold(), Ok(Some(held)) if fs::File::create_new(held.path()).is_ok())
}

/// Why a file is missing whose name has become that of another.
pub(in crate::get) const MERGED: &str = "the output's file system treats its name as that of another file in this download; download to a case-sensitive file system";

/// What is left of a path on the file system that tells the fewest apart.
pub(in crate::get) fn folded(path: &Path) -> String {
    let folded = path.to_string_lossy().to_lowercase();
    // FAT and SMB also drop the dots and spaces at the end of a name.
    folded.trim_end_matches(['.', ' ']).to_owned()
}

/// Those of `paths` that have become one file with another, as on a file system that ignores case.
pub(in crate::get) fn merged<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Vec<&'a PathBuf> {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for path in paths {
        by_name.entry(folded(path)).or_default().push(path);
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
pub(in crate::get) fn binds_length(entry: &Entry) -> bool {
    entry.length.is_some()
        && check_scheme(&entry.url).is_ok()
        && ![FILE_SCHEME, "gs"].contains(&entry.url.scheme())
}

/// Checks a download whose length differs from the one in `entry`. The download is correct if the file has changed
/// since it was listed, or if its store unpacks it on the way.
///
/// While the source is down altogether, the cluster's newest version counts. This then returns a warning for the user.
pub(in crate::get) async fn check_change(
    shared: &CommandContext,
    mut folder: Fetch,
    entry: &Entry,
    summary: &GetSummary,
) -> Result<Option<String>, ExitError> {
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
            return Err(ExitError::new(Exit::SourceFailed, what));
        }
        let again = page.entries.iter().find(|it| it.url == entry.url);
        if again.is_some_and(|it| (it.length, &it.tag) == (entry.length, &entry.tag)) {
            let what = anyhow!(
                "the source lists {listed} bytes but sends {length}; a filter on the way may replace the file"
            );
            return Err(ExitError::new(Exit::SourceFailed, what));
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
        assert!(!make(Some(0), Some(&"a".repeat(40))));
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
