//! The files of a job or share.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use dfnode_node::hooks::ReplicaName;
use dfnode_source::share::Address;
use dfnode_tracker::{TaskId, VersionId};
use serde::{Deserialize, Serialize};

/// A file, which is listed as `[digest or task, version, length, URL]`, with the base after that if it has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Listed", into = "Listed")]
pub(crate) struct File {
    pub(crate) name: ReplicaName,
    pub(crate) task: TaskId,
    pub(crate) version: VersionId,
    pub(crate) length: u64,
    /// Without login and query. It is for lists and blocks, and is never requested. Its fragment may mark it as public.
    pub(crate) url: String,
    /// The shared file of which it is the next version.
    pub(crate) base: Option<Address>,
}

#[derive(Serialize, Deserialize)]
struct Listed(
    String,
    String,
    u64,
    String,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Address>,
);

impl From<File> for Listed {
    fn from(file: File) -> Self {
        let name = match file.name {
            ReplicaName::Task(task) => task.to_string(),
            ReplicaName::Content(digest) => digest.to_string(),
        };
        Self(
            name,
            hex::encode(file.version.as_bytes()),
            file.length,
            file.url,
            file.base,
        )
    }
}

impl TryFrom<Listed> for File {
    type Error = &'static str;

    fn try_from(Listed(name, version, length, url, base): Listed) -> Result<Self, Self::Error> {
        let name = match bytes_of(&name) {
            Some(task) => ReplicaName::Task(TaskId::from_bytes(task)),
            None => ReplicaName::Content(name.parse().map_err(|_| "no digest")?),
        };
        let version = VersionId::from_bytes(bytes_of(&version).ok_or("no version")?);
        Ok(Self {
            task: name.task(),
            name,
            version,
            length,
            url,
            base,
        })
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
}

/// Of a file that was listed twice, this keeps the later version.
impl FromIterator<File> for Files {
    fn from_iter<I: IntoIterator<Item = File>>(listed: I) -> Self {
        // This works in place, because a list may take 10 MB.
        let (mut places, mut files) = (BTreeMap::new(), Vec::from_iter(listed));
        for index in 0..files.len() {
            let next = places.len();
            let place = *places.entry(files[index].task).or_insert(next);
            files.swap(place, index);
        }
        files.truncate(places.len());
        // Content that has moved to the task of its own authority may never be complete in the common one.
        let is_moved = |file: &&File| file.task == TaskId::of_authority(file.version);
        let moved: BTreeSet<_> = files
            .iter()
            .filter(is_moved)
            .map(|it| it.url.clone())
            .collect();
        files.retain(|it| matches!(it.name, ReplicaName::Task(_)) || !moved.contains(&it.url));
        files.shrink_to_fit();
        files.into()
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
