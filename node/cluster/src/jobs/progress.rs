//! How far a job is: on this host, and as other hosts have reported.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_node::hooks::HoldError;
use dfnode_node::store::UnsavedHold;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::forecast::History;
use super::versions::Versions;
use crate::error::printable;

/// The beginnings of the problems about room. Other hosts get only a problem's words, so these must not change.
pub(super) const NO_ROOM: &str = "has no room";
const NO_SPACE: &str = "has no space left";

/// Whether a host's problem, in words, is a lack of room.
pub(crate) fn is_lack_of_room(problem: &str) -> bool {
    problem.starts_with(NO_ROOM) || problem.starts_with(NO_SPACE)
}

/// What this host knows of its own part in a job.
#[derive(Debug, Default)]
pub(super) struct Local {
    pub(super) problem: Option<Problem>,
    pub(super) versions: Versions,
    /// Present if the hold must be saved again. It holds the new versions until then.
    pub(super) next_hold: Option<UnsavedHold>,
    /// Whether the files, the entry and the hold of a pin are on the disk.
    pub(super) is_secured: bool,
    /// Whether this host only waits for the chosen hosts to have it, and whether they do.
    pub(super) is_leaving: bool,
    pub(super) is_taken_over: bool,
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
    pub(super) fn no_space() -> Self {
        Self::NoRoom(NO_SPACE.to_owned())
    }

    pub(super) fn of_store(error: &HoldError) -> Self {
        match error {
            HoldError::NoRoom => Self::no_space(),
            HoldError::Missing(_) | HoldError::Io(_) => {
                Self::Other(format!("cannot keep it: {error}"))
            }
        }
    }

    /// The sentence for those who may not see the job's name. A block or an error may quote that name.
    pub(super) fn without_names(&self) -> String {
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
pub(crate) struct Here {
    pub(super) bytes: u64,
    pub(super) is_ready: bool,
    /// Whether it is about to give up its copy.
    pub(super) is_leaving: bool,
    /// Whether it knows a file of which it has no whole version.
    pub(super) lacks_files: bool,
    pub(super) problem: Option<Problem>,
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) ended: Option<Instant>,
    pub(super) replies: BTreeMap<PeerId, Here>,
    pub(super) history: History,
    /// The hosts' bytes and readiness, and since when they have been so.
    standstill: Option<(Gains, Instant)>,
}

type Gains = Vec<(PeerId, u64, bool)>;

impl Survey {
    /// For how long the same hosts have gained nothing.
    pub(super) fn idle(&mut self, now: Instant) -> Duration {
        let gains: Gains = self
            .replies
            .iter()
            .map(|(peer, it)| (*peer, it.bytes, it.is_ready))
            .collect();
        self.standstill.take_if(|it| it.0 != gains);
        now - self.standstill.get_or_insert((gains, now)).1
    }
}
