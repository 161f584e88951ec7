//! The request to copy a file from peers for no caller.

use dfnode_tracker::{Digest, TaskId, VersionId};
use url::Url;

/// A file to copy from peers.
#[derive(Debug, Clone)]
pub struct Replica {
    /// What names its task.
    pub name: ReplicaName,
    /// The version that another host has.
    pub version: VersionId,
    /// The URL to show, from [`dfnode_api::names::url_for_replicas`]. It is never requested.
    pub url: Url,
    /// Whether this node has a version that may be outdated.
    pub wants_newest: bool,
    /// The task of its probable predecessor. If this node has all of that, peers send only the differences.
    pub base: Option<TaskId>,
}

/// The name of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaName {
    /// The id of a URL's task.
    Task(TaskId),
    /// The digest of content, which the copy must have.
    Content(Digest),
}

impl ReplicaName {
    /// The task.
    pub fn task(&self) -> TaskId {
        match self {
            Self::Task(task) => *task,
            Self::Content(digest) => TaskId::of_digest(digest),
        }
    }
}

impl Replica {
    pub(crate) fn task(&self) -> TaskId {
        self.name.task()
    }

    pub(crate) fn digest(&self) -> Option<Digest> {
        match &self.name {
            ReplicaName::Task(_) => None,
            ReplicaName::Content(digest) => Some(digest.clone()),
        }
    }
}
