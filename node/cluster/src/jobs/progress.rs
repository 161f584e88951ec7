//! How far a job is: on this host, and as other hosts have reported.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dfnode_gossip::PeerId;
use dfnode_tracker::TaskId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::forecast::History;
use crate::error::printable;

/// What this host knows of its own part in a job.
#[derive(Debug, Default)]
pub(super) struct Local {
    pub(super) problem: Option<Problem>,
    /// The files of which the cluster has another version than the listed one, and empty ones that no member offers.
    pub(super) changed: BTreeSet<TaskId>,
    /// Whether files of a share may not have reached the disk.
    pub(super) is_unsynced: bool,
}

/// Why a host does not get a job's files. It reads as a sentence about that host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Problem {
    NoCopy,
    #[serde(untagged)]
    Other(String),
    /// This and the next arrive at other hosts as [`Self::Other`].
    #[serde(untagged)]
    NoRoom(String),
    #[serde(untagged)]
    Blocked(String),
}

impl Problem {
    /// The sentence for those who may not see the job's name. A block or an error may quote that name.
    pub(super) fn without_names(&self) -> String {
        match self {
            Self::NoCopy | Self::NoRoom(_) => self.to_string(),
            Self::Blocked(_) => "refuses it, because an operator has blocked it".to_owned(),
            Self::Other(_) => "has failed to copy it".to_owned(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCopy => f.write_str("finds no host that has it"),
            Self::Other(what) | Self::NoRoom(what) | Self::Blocked(what) => {
                f.write_str(&printable(what))
            }
        }
    }
}

/// One host's state of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Here {
    pub(super) bytes: u64,
    pub(super) is_ready: bool,
    pub(super) problem: Option<Problem>,
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) ended: Option<Instant>,
    pub(super) replies: BTreeMap<PeerId, Here>,
    pub(super) history: History,
}
