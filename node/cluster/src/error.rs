//! Why a command failed.

use dfnode_api::sources::without_key_reason;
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

impl Error {
    /// Its text for the record, which every member reads.
    pub(crate) fn for_record(&self) -> String {
        printable(&without_key_reason(&self.to_string()))
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_not_told_why_a_key_failed() {
        let recorded = |what: &str| {
            let what = what.to_owned();
            Error::Source("s3://b/a".to_owned(), GetError::Usage { what }).for_record()
        };
        assert_eq!(
            recorded("the node's [source.lake]: [account 123]: denied"),
            "s3://b/a: the node's [source.lake]: cannot get its credential; `dfnode get` tells its users why"
        );
        assert_eq!(recorded("no bucket"), "s3://b/a: no bucket");
    }
}
