//! Temporary files that stay hidden until they are complete.
//!
//! No two drafts have the same name, so writers that cannot see each other's locks never mix their bytes.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use dfnode_content::fs_capabilities::give_name;
use dfnode_content::overwrite_check;
use dfnode_node::ambient;

use super::common::folder_of;
use super::interrupted_draft::InterruptedDraft;

/// How a draft's name ends, after its random digits.
const ENDING: &str = ".dfnode-part";
const DIGITS: usize = 16;
/// How much of the output's name a hidden name repeats. The whole must fit in the 143 bytes of eCryptfs.
const MAX_STEM_BYTES: usize = 100;

/// The name of an incomplete file. Dropping it removes the file.
#[derive(Debug)]
pub(super) struct HiddenName(Option<PathBuf>);

impl HiddenName {
    /// Atomically renames the file to `path`.
    pub(super) fn rename(self, path: &Path) -> io::Result<()> {
        self.0.iter().try_for_each(|it| fs::rename(it, path))?;
        self.keep();
        Ok(())
    }

    pub(super) fn path(&self) -> Option<&Path> {
        self.0.as_deref()
    }

    /// Leaves the file where it is.
    pub(super) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for HiddenName {
    fn drop(&mut self) {
        // An error cannot be handled here.
        let _ = self.0.as_ref().map(fs::remove_file);
    }
}

/// Links a nameless file under a hidden name beside `path`.
pub(super) fn name(file: &File, path: &Path) -> io::Result<HiddenName> {
    let hidden = beside(path);
    give_name(file, &hidden).map(|()| HiddenName(Some(hidden)))
}

/// Creates a hidden file in the folder of `path`, so that the final rename is atomic.
pub(super) fn create(path: &Path) -> io::Result<(File, HiddenName)> {
    create_at(&beside(path))
}

/// Creates an incomplete file at `path` itself.
pub(super) fn create_at(path: &Path) -> io::Result<(File, HiddenName)> {
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create_new(true).open(path)?;
    Ok((file, HiddenName(Some(path.to_owned()))))
}

/// Removes the drafts that killed writers of `path` have left, except for one in which a download may go on. The caller
/// has its lock.
pub(super) fn remove_drafts(path: &Path) -> Option<InterruptedDraft> {
    let stem = stem_of(path);
    let is_draft = |name: &str| stem_of_draft(name) == Some(stem.as_str());
    let entries = fs::read_dir(folder_of(path)).ok()?.flatten();
    let drafts = entries.filter(|it| it.file_name().to_str().is_some_and(is_draft));
    // The list is complete before the leftover gets its new name.
    let (drafts, mut leftover): (Vec<_>, _) = (drafts.collect(), None);
    for entry in drafts {
        if let (draft, Ok(found)) = (entry.path(), entry.metadata())
            && overwrite_check::is_of_a_writer(&draft, &found)
        {
            leftover = leftover.or_else(|| InterruptedDraft::claim(&draft, path));
            // A draft that stays costs only space.
            let _ = fs::remove_file(draft);
        }
    }
    leftover
}

/// How the hidden names beside `path` begin.
pub(super) fn stem_of(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    format!(".{}.", &name[..name.floor_char_boundary(MAX_STEM_BYTES)])
}

/// The [stem](stem_of) of `name`, if that is a draft's.
pub(super) fn stem_of_draft(name: &str) -> Option<&str> {
    let (front, digits) = name.strip_suffix(ENDING)?.rsplit_once('.')?;
    (digits.len() == DIGITS && front.starts_with('.')).then(|| &name[..=front.len()])
}

fn beside(path: &Path) -> PathBuf {
    let (stem, random) = (stem_of(path), ambient::seed());
    folder_of(path).join(format!("{stem}{random:0DIGITS$x}{ENDING}"))
}
