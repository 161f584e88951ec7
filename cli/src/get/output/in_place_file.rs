//! A new file that grows under the output's own name, where another writer may take it for an old one.

use std::fs;
use std::path::{Path, PathBuf};

use super::hidden_temp_files::HiddenName;

/// The name of such a file. Dropping it removes the file, unless another writer has come further in it.
#[derive(Debug)]
pub(super) struct InPlaceFileGuard {
    name: Option<HiddenName>,
    path: PathBuf,
    /// The greatest length that this writer may have given the file.
    most: u64,
}

impl InPlaceFileGuard {
    pub(super) fn new(name: HiddenName, path: &Path) -> Self {
        Self {
            name: Some(name),
            path: path.to_owned(),
            most: 0,
        }
    }

    /// Announces a write up to `length`.
    pub(super) fn grow_to(&mut self, length: u64) {
        self.most = self.most.max(length);
    }

    /// Leaves the file where it is.
    pub(super) fn keep(&mut self) {
        if let Some(name) = self.name.take() {
            name.keep();
        }
    }
}

impl Drop for InPlaceFileGuard {
    fn drop(&mut self) {
        if self.name.is_some()
            && fs::symlink_metadata(&self.path).is_ok_and(|it| it.len() > self.most)
        {
            self.keep();
        }
    }
}
