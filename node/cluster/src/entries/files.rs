//! The files of a job or share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use dfnode_node::internal_api::ReplicaName;
use dfnode_source::share::DigestAddress;
use dfnode_tracker::{TaskId, VersionId};
use serde::{Deserialize, Serialize};

/// A file, which is listed as `[digest or task, version, length, URL]`, with the base after that if it has one.
///
/// A copy is only a pointer, so that all states of a growing list share their files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StoredFile", into = "StoredFile")]
pub(crate) struct File(Arc<FileMetadata>);

/// What a list says of a [`File`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FileMetadata {
    pub(crate) name: ReplicaName,
    pub(crate) task: TaskId,
    pub(crate) version: VersionId,
    pub(crate) length: u64,
    /// Without login, and with `…` for a query. It is for lists and blocks, and is never requested. Its fragment may mark it as public.
    pub(crate) url: String,
    /// The shared file of which it is the next version. Boxed, because few files have one.
    pub(crate) base: Option<Box<DigestAddress>>,
}

impl File {
    pub(crate) fn new(
        name: ReplicaName,
        version: VersionId,
        length: u64,
        url: String,
        base: Option<DigestAddress>,
    ) -> Self {
        Self(Arc::new(FileMetadata {
            task: name.task(),
            name,
            version,
            length,
            url,
            base: base.map(Box::new),
        }))
    }
}

impl Deref for File {
    type Target = FileMetadata;

    fn deref(&self) -> &FileMetadata {
        &self.0
    }
}

#[derive(Serialize, Deserialize)]
struct StoredFile(
    String,
    String,
    u64,
    String,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<DigestAddress>,
);

impl From<File> for StoredFile {
    fn from(file: File) -> Self {
        let name = match &file.name {
            ReplicaName::Task(task) => task.to_string(),
            ReplicaName::Content(digest) => digest.to_string(),
        };
        Self(
            name,
            hex::encode(file.version.as_bytes()),
            file.length,
            file.url.clone(),
            file.base.as_deref().copied(),
        )
    }
}

impl TryFrom<StoredFile> for File {
    type Error = &'static str;

    fn try_from(
        StoredFile(name, version, length, url, base): StoredFile,
    ) -> Result<Self, Self::Error> {
        let name = match bytes_of(&name) {
            Some(task) => ReplicaName::Task(TaskId::from_bytes(task)),
            None => ReplicaName::Content(name.parse().map_err(|_| "no digest")?),
        };
        let version = VersionId::from_bytes(bytes_of(&version).ok_or("no version")?);
        Ok(Self::new(name, version, length, url, base))
    }
}

/// Reads 64 hex digits.
pub(crate) fn bytes_of(digits: &str) -> Option<[u8; 32]> {
    hex::decode(digits).ok()?.try_into().ok()
}

/// Files in the order of their listing. Jobs with equal lists have one copy in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Files(Arc<Vec<File>>);

impl Files {
    /// The sum of their lengths.
    pub(crate) fn bytes(&self) -> u64 {
        self.iter().map(|it| it.length).fold(0, u64::saturating_add)
    }

    /// The number of files at the start that `other` has in the same places.
    pub(crate) fn common_start(&self, other: &Self) -> usize {
        self.iter()
            .zip(other)
            .take_while(|(one, other)| one == other)
            .count()
    }

    /// Replaces each of the `others` that is among these files with a pointer to it.
    pub(crate) fn share_with(&self, others: &mut [File]) {
        let mut by_task: BTreeMap<_, _> = others.iter_mut().map(|it| (it.task, it)).collect();
        for file in self {
            if let Some(other) = by_task.remove(&file.task).filter(|it| *it == file) {
                other.clone_from(file);
            }
        }
    }

    /// These files and the `later` ones. Of a file that was listed twice, this keeps the later version.
    pub(crate) fn with(&self, later: &[File]) -> Self {
        let mut newest = BTreeMap::new();
        newest.extend(later.iter().map(|it| (&it.task, it)));
        let mut files: Vec<File> = Vec::with_capacity(self.len() + newest.len());
        files.extend(
            self.iter()
                .map(|it| newest.remove(&it.task).unwrap_or(it).clone()),
        );
        files.extend(
            later
                .iter()
                .filter_map(|it| newest.remove(&it.task).cloned()),
        );
        let is_common = |file: &File| matches!(file.name, ReplicaName::Content(_));
        if files.iter().any(is_common) {
            // Content that has moved to the task of its own authority may never be complete in the common one.
            let is_moved =
                |it: &&File| !is_common(it) && it.task == TaskId::of_authority(it.version);
            let moved: BTreeSet<_> = files
                .iter()
                .filter(is_moved)
                .map(|it| it.url.clone())
                .collect();
            files.retain(|it| !is_common(it) || !moved.contains(&it.url));
        }
        files.into()
    }
}

impl FromIterator<File> for Files {
    fn from_iter<I: IntoIterator<Item = File>>(listed: I) -> Self {
        Self::default().with(&Vec::from_iter(listed))
    }
}

impl From<Vec<File>> for Files {
    fn from(files: Vec<File>) -> Self {
        Self(Arc::new(files))
    }
}

impl Deref for Files {
    type Target = [File];

    fn deref(&self) -> &[File] {
        &self.0
    }
}

impl<'a> IntoIterator for &'a Files {
    type Item = &'a File;
    type IntoIter = std::slice::Iter<'a, File>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(task: u8, version: u8) -> File {
        let name = ReplicaName::Task(TaskId::from_bytes([task; 32]));
        File::new(
            name,
            VersionId::from_bytes([version; 32]),
            1,
            String::new(),
            None,
        )
    }

    #[test]
    fn a_later_version_takes_its_place_and_the_rest_is_shared() {
        let first = Files::from_iter([file(9, 0), file(2, 0)]);
        let grown = first.with(&[file(5, 0), file(2, 1), file(1, 0), file(5, 1)]);
        assert_eq!(*grown, [file(9, 0), file(2, 1), file(5, 1), file(1, 0)]);
        assert!(Arc::ptr_eq(&first[0].0, &grown[0].0));
        assert_eq!(grown.common_start(&first), 1);
    }
}
