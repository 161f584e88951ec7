//! Problems of a running node that only its operator can solve.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A current problem and its remedy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The part of the node that is affected.
    pub kind: WarningKind,
    /// What is wrong.
    pub problem: String,
    /// What the operator can do.
    pub remedy: String,
}

/// The subject of a [`Warning`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WarningKind {
    /// The node cannot join through a member that it was given.
    Join,
    /// Peers cannot reach the node at the addresses that it advertises.
    Address,
    /// Any other subject, including those of a newer release.
    #[serde(other)]
    Other,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem, self.remedy)
    }
}
