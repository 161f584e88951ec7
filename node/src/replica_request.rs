//! The request to copy a file from peers for no caller.

use std::time::Duration;

use dfnode_api::get::GetError;
use dfnode_store::version_id;
use dfnode_tracker::{Digest, TaskId, VersionId};
use url::Url;

/// The error of a job's download that could only have a version which the source has not confirmed.
pub fn unconfirmed_for_job() -> GetError {
    let what = "it is down, so it cannot confirm the cached version".to_owned();
    GetError::SourceFailed { what }
}

/// A file to copy from peers.
#[derive(Debug, Clone)]
pub struct ReplicaRequest {
    /// What names its task.
    pub name: ReplicaName,
    /// The version that another host has.
    pub version: VersionId,
    /// The URL to show, from [`dfnode_api::names::url_for_replicas`]. It is never requested.
    pub url: Url,
    /// Whether this node has a version that may be outdated.
    pub wants_newest: bool,
    /// If a holder offers the version under its own id: how long ago the source confirmed it.
    pub offered: Option<Duration>,
    /// The task of its probable predecessor. If this node has all of that, peers send only the differences.
    pub base: Option<TaskId>,
    /// The job in whose batch the views count it.
    pub job: Option<u32>,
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

impl ReplicaRequest {
    pub(crate) fn task(&self) -> TaskId {
        match self.offered {
            Some(_) => version_id(self.name.task(), self.version),
            None => self.name.task(),
        }
    }

    pub(crate) fn digest(&self) -> Option<Digest> {
        match &self.name {
            ReplicaName::Task(_) => None,
            ReplicaName::Content(digest) => Some(digest.clone()),
        }
    }
}
