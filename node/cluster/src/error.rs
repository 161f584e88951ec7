//! Why a command failed.

use dfnode_node::get::GetError;
use dfnode_node::ops::OpError;
use serde::{Deserialize, Serialize};

/// Why a command has changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Error {
    /// The request makes no sense, and would fail again.
    #[error("{0}")]
    Invalid(String),
    /// The key or token is missing, unknown, expired or revoked.
    #[error("{0}")]
    Unauthenticated(String),
    /// Its role is too low, or the request names what it may not.
    #[error("{0}")]
    Forbidden(String),
    /// The record has no such thing.
    #[error("{0}")]
    NotFound(String),
    /// The named content cannot be had.
    #[error("{0}: {1}")]
    Source(String, GetError),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl From<OpError> for Error {
    fn from(error: OpError) -> Self {
        Self::Failed(error.message)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// Makes a text from elsewhere fit for an entry, a log and a terminal.
pub(crate) fn printable(text: &str) -> String {
    const MAX_CHARS: usize = 300;
    let plain = text
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it });
    plain.take(MAX_CHARS).collect()
}
