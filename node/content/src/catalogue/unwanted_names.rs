//! Marks the names of images and models that were removed or only asked about, until a download or a job wants them.
//!
//! A marked name is not listed and needs no file. Its entry stays, so that a block still finds the digest of a tag.
//!
//! A job that has ended does not bring back what was removed after its start. A branch that was only asked about does
//! count if its cached files have no other name.

use std::io;

use dfnode_base::ambient::unix_millis;

use super::entry::{Entry, EntryKind};
use super::entry_store::EntryStore;
use super::images::{by_digest, head, listing, manifests, put_manifest, put_tag};
use crate::image::ImageName;
use crate::target::split_image;

/// The extension of a request for a manifest whose image is not being fetched.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LookupOnly;

pub(super) const fn is_mark(entry: &Entry) -> bool {
    matches!(entry.head.form, EntryKind::Removed | EntryKind::LookedUp)
}

pub(super) fn is_marked(shelf: &EntryStore, name: &str) -> bool {
    shelf.named(name).iter().any(is_mark)
}

/// Whether `name` has been removed after `unix_ms`.
pub(super) fn is_removed_since(shelf: &EntryStore, name: String, unix_ms: u64) -> bool {
    shelf
        .get(&head(name, EntryKind::Removed))
        .is_some_and(|it| it.unix_ms >= unix_ms)
}

/// Clears the marks of a model's branch or commit.
pub(super) fn clear_revision(shelf: &EntryStore, name: &str) {
    for form in [EntryKind::Removed, EntryKind::LookedUp] {
        if let Some(entry) = shelf.get(&head(name.to_owned(), form)) {
            shelf.remove(&entry);
        }
    }
}

pub(super) fn mark(shelf: &EntryStore, name: String, form: EntryKind) -> io::Result<()> {
    shelf.put(&head(name, form), &[], false, unix_millis())
}

/// A marked tag loses its digest too, so that an older job can give it another.
pub(super) fn clear(shelf: &EntryStore, name: &ImageName) {
    let entries = shelf.named(&name.to_string());
    if entries.iter().any(is_mark) {
        for entry in entries
            .iter()
            .filter(|it| it.head.form != EntryKind::Listing)
        {
            shelf.remove(entry);
        }
    }
}

/// Enters what a lookup has found, without changing a name that is wanted.
pub(super) fn put_lookup(
    shelf: &EntryStore,
    name: &ImageName,
    digest: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let exact = name.at(digest);
    if listing(shelf, &exact).is_none() {
        mark(shelf, exact.to_string(), EntryKind::LookedUp)?;
        put_manifest(shelf, &exact, bytes)?;
    }
    if by_digest(shelf, name).is_none() {
        put_tag(shelf, name, digest, unix_millis())?;
        mark(shelf, name.to_string(), EntryKind::LookedUp)?;
    }
    Ok(())
}

/// Marks a tag, or all tags of a digest. The manifests go with their last tag.
pub(super) fn put_removal(shelf: &EntryStore, name: &ImageName) -> io::Result<()> {
    let Some(exact) = by_digest(shelf, name) else {
        return Ok(());
    };
    let (key, repository) = (name.to_string(), name.repository());
    let is_tag = name.digest().is_none();
    let mut is_kept = is_tag && is_marked(shelf, &key);
    let mut tags = shelf.all();
    tags.retain(|it| {
        it.version() == Some(exact.reference())
            && split_image(&it.head.name).is_some_and(|(own, _)| own == repository)
    });
    for tag in tags {
        if is_tag && tag.head.name != key {
            is_kept |= !is_marked(shelf, &tag.head.name);
        } else {
            mark(shelf, tag.head.name, EntryKind::Removed)?;
        }
    }
    if !is_kept {
        for (items, _) in manifests(shelf, &repository, exact.reference()) {
            mark(
                shelf,
                name.at(&items[0].path).to_string(),
                EntryKind::Removed,
            )?;
        }
    }
    Ok(())
}
