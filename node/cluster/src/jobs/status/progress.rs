//! How far a job is: on this host, and as other hosts have reported.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_node::internal_api::HoldError;
use dfnode_node::store::UnsavedHold;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::forecast::ProgressSamples;
use crate::error::printable;
use crate::jobs::versions::VersionOverrides;

/// The beginnings of the problems about room. Other hosts get only a problem's words, so these must not change.
pub(in crate::jobs) const NO_ROOM: &str = "has no room";
const NO_SPACE: &str = "has no space left";

/// Whether a host's problem, in words, is a lack of room.
pub(crate) fn is_lack_of_room(problem: &str) -> bool {
    problem.starts_with(NO_ROOM) || problem.starts_with(NO_SPACE)
}

/// What this host knows of its own part in a job.
#[derive(Debug, Default)]
pub(in crate::jobs) struct LocalProgress {
    pub(in crate::jobs) problem: Option<Problem>,
    pub(in crate::jobs) versions: VersionOverrides,
    /// Present if the hold must be saved again. It holds the new versions until then.
    pub(in crate::jobs) next_hold: Option<UnsavedHold>,
    /// Whether the files, the entry and the hold of a pin are on the disk.
    pub(in crate::jobs) is_secured: bool,
    /// Whether this host only waits for the chosen hosts to have it, and whether they do.
    pub(in crate::jobs) is_leaving: bool,
    pub(in crate::jobs) is_taken_over: bool,
}

/// Why a host does not get a job's files. It reads as a sentence about that host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::jobs) enum Problem {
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
    pub(in crate::jobs) fn no_space() -> Self {
        Self::NoRoom(NO_SPACE.to_owned())
    }

    pub(in crate::jobs) fn of_store(error: &HoldError) -> Self {
        match error {
            HoldError::NoRoom => Self::no_space(),
            HoldError::Missing(_) | HoldError::Io(_) => {
                Self::Other(format!("cannot keep it: {error}"))
            }
        }
    }

    /// The sentence for those who may not see the job's name. A block or an error may quote that name.
    pub(in crate::jobs) fn without_names(&self) -> String {
        match self {
            Self::NoCopy | Self::NoRoom(_) => self.to_string(),
            Self::Blocked(_) => {
                "refuses it or a part, because an operator has blocked it".to_owned()
            }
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
pub(crate) struct HostJobState {
    pub(in crate::jobs) bytes: u64,
    pub(in crate::jobs) is_ready: bool,
    /// Whether it is about to give up its copy.
    pub(in crate::jobs) is_leaving: bool,
    /// Whether it knows a file of which it has no whole version.
    pub(in crate::jobs) lacks_files: bool,
    pub(in crate::jobs) problem: Option<Problem>,
}

#[derive(Debug, Default)]
pub(in crate::jobs) struct HostReports {
    pub(in crate::jobs) ended: Option<Instant>,
    pub(in crate::jobs) replies: BTreeMap<PeerId, HostJobState>,
    pub(in crate::jobs) history: ProgressSamples,
    /// The hosts' bytes and readiness, and since when they have been so.
    standstill: Option<(HostGains, Instant)>,
}

type HostGains = Vec<(PeerId, u64, bool)>;

impl HostReports {
    /// For how long the same hosts have gained nothing.
    pub(in crate::jobs) fn idle(&mut self, now: Instant) -> Duration {
        let gains: HostGains = self
            .replies
            .iter()
            .map(|(peer, it)| (*peer, it.bytes, it.is_ready))
            .collect();
        self.standstill.take_if(|it| it.0 != gains);
        now - self.standstill.get_or_insert((gains, now)).1
    }
}
