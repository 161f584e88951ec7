//! Makes one blob of a hub's cache right, and the snapshot's files that have its content.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;

use anyhow::Context as _;
use dfnode_content::fs_capabilities::{FsCapabilities, try_lock};
use dfnode_content::hub_cache::Snapshot;
use dfnode_content::safe_output_path::Destination;
use rustix::io::Errno;

use super::ListedItem;
use crate::exit::ExitError;
use crate::get::output::up_to_date::{ExpectedContent, may_keep};
use crate::get::output::{LockOutcome, folder_of, hold, symlinks};
use crate::get::session::{Session, unwritable};

/// A blob and its files.
struct Blob<'a> {
    listed: &'a ListedItem<'a>,
    snapshot: &'a Snapshot,
    destination: &'a Destination,
    digest: &'a str,
    wanted: ExpectedContent,
    is_up_to_date: bool,
    /// The paths in the snapshot that do not give the content.
    lacking: Vec<&'a str>,
}

pub(super) async fn update(
    listed: &ListedItem<'_>,
    session: &mut Session<'_>,
    snapshot: &Snapshot,
    destination: &Destination,
) -> Result<(), ExitError> {
    let mut blob = Blob {
        listed,
        snapshot,
        destination,
        digest: listed.item.entry.tag.as_deref().unwrap_or_default(),
        wanted: listed.wanted(destination).unwrap_or_default(),
        is_up_to_date: false,
        lacking: Vec::new(),
    };
    session.unless_stopped(blob.look()).await?;
    let mut lock = None;
    if !blob.lacking.is_empty() {
        lock = session.wait_for(|| blob.ask_for_lock()).await?;
        session.unless_stopped(blob.look()).await?;
    }
    if !blob.lacking.is_empty() {
        return blob.mend(session).await;
    }
    drop(lock);
    match listed.item.links.first() {
        Some(path) if !blob.is_up_to_date => session.leave(&snapshot.file(path)).await,
        Some(_) | None => session.leave(destination).await,
    }
    Ok(())
}

impl Blob<'_> {
    async fn look(&mut self) {
        let (listed, snapshot, digest) = (self.listed, self.snapshot, self.digest);
        let paths = listed.item.links.iter().map(String::as_str);
        let (linked, others): (Vec<_>, Vec<_>) = paths.partition(|it| self.is_linked(it));
        let is_vouched = linked.iter().any(|it| snapshot.vouches(it));
        self.is_up_to_date =
            self.is_up_to_date || self.wanted.is_at(self.destination, is_vouched).await;
        if self.is_up_to_date
            && !(is_vouched || self.wanted.is_always_read())
            && !self.wanted.has_stamp(&self.destination.path)
        {
            // This saves the next command from reading the blob, if the link is ours to change.
            let _ = linked.first().map(|it| snapshot.link(it, digest));
        }
        self.lacking = if self.is_up_to_date {
            Vec::new()
        } else {
            linked
        };
        for path in others {
            let file = snapshot.file(path);
            let mut wanted = listed.wanted(&file).unwrap_or_default();
            if !wanted.is_at(&file, false).await {
                self.lacking.push(path);
            }
        }
    }

    /// Whether `path` is the usual link, and really leads to the blob's place.
    fn is_linked(&self, path: &str) -> bool {
        let file = self.snapshot.file(path);
        let inode = |it: &Destination| fs::metadata(&it.path).ok().map(|it| (it.dev(), it.ino()));
        self.snapshot.has_link(path, self.digest)
            && symlinks::check(&file.path).is_ok()
            && may_keep(&Destination::new(
                folder_of(&file.path).to_owned(),
                file.chosen - 1,
            ))
            && inode(&file) == inode(self.destination)
    }

    /// Asks for the library's lock. It only saves work, so a cache that gives none is written without it.
    fn ask_for_lock(&self) -> LockOutcome<File> {
        let Ok(file) = self.snapshot.open_lock(self.digest) else {
            return LockOutcome::Ours(None);
        };
        match try_lock(&file) {
            Err(Errno::WOULDBLOCK) => LockOutcome::Theirs,
            Err(_) if self.snapshot.has_soft_lock(self.digest) => LockOutcome::Theirs,
            // Some versions of the library remove the file when they release it.
            Ok(()) if file.metadata().is_ok_and(|it| it.nlink() == 0) && self.has_other(&file) => {
                LockOutcome::Theirs
            }
            Ok(()) | Err(_) => LockOutcome::Ours(Some(file)),
        }
    }

    /// Whether the lock's name leads to another file. Some file systems count no links at all.
    fn has_other(&self, file: &File) -> bool {
        let other = self.snapshot.open_lock(self.digest);
        let inodes = (other.and_then(|it| it.metadata()), file.metadata());
        matches!(inodes, (Ok(other), Ok(own)) if other.ino() != own.ino())
    }

    async fn mend(self, session: &mut Session<'_>) -> Result<(), ExitError> {
        let (listed, snapshot) = (self.listed, self.snapshot);
        let restored = |destination: &Destination, path: &str| {
            let note = format!("{path:?} differed from the hub's file, which has replaced it");
            destination.path.is_file().then_some(note)
        };
        let held = hold(self.destination).map_err(unwritable)?;
        let blobs = folder_of(held.as_ref().map_or(&self.destination.path, |it| it.path()));
        let can = FsCapabilities::of(blobs);
        let is_edited = |path: &str| {
            fs::symlink_metadata(snapshot.folder().join(path)).is_ok_and(|it| it.is_file())
        };
        if !can.links {
            let mut notes = Vec::new();
            for path in self.lacking {
                let file = snapshot.file(path);
                notes.push(if can.renames && is_edited(path) {
                    Some(set_aside(snapshot, path)?)
                } else {
                    restored(&file, path)
                });
                Box::pin(listed.write(session, &file, listed.wanted(&file))).await?;
            }
            for note in notes {
                session.report.add_note(note);
            }
            return Ok(());
        }
        if !self.is_up_to_date {
            let note = restored(self.destination, self.lacking[0]);
            Box::pin(listed.write(session, self.destination, Some(self.wanted))).await?;
            let is_replaced = !session.report.is_unchanged();
            session.report.add_note(note.filter(|_| is_replaced));
        } else if !self.lacking.iter().any(|it| is_edited(it)) {
            session.leave(self.destination).await;
        }
        for path in self.lacking {
            if is_edited(path) {
                session.report.add_note(Some(set_aside(snapshot, path)?));
            }
            let linked = snapshot.link(path, self.digest);
            linked.context("cannot write to the hub's cache")?;
        }
        Ok(())
    }
}

/// Moves an edited file out of the snapshot, and returns a note for the user.
fn set_aside(snapshot: &Snapshot, path: &str) -> Result<String, ExitError> {
    let kept = snapshot.set_aside(path);
    let kept = kept.with_context(|| format!("cannot move the edited {path:?}"))?;
    Ok(format!(
        "{path:?} was edited; the hub's file has replaced it, and the edited one is in {}",
        kept.display()
    ))
}
