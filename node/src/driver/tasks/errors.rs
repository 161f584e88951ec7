//! Converts internal failures into errors for callers.

use dfnode_store::{ReserveError, WriteFailure};
use dfnode_tracker::{SourceFailure, TaskFailure};

use super::Entry;
use crate::driver::callers::session::same_kind;
use crate::get::GetError;

impl From<SourceFailure> for GetError {
    fn from(failure: SourceFailure) -> Self {
        match failure {
            SourceFailure::Refused { status } => Self::SourceRefused { status },
            SourceFailure::NotFound => Self::NotFound,
            SourceFailure::Changed => Self::Changed,
            SourceFailure::Busy { status, .. } => Self::SourceFailed {
                what: format!("it is busy (status {status})"),
            },
            SourceFailure::Transient { what } | SourceFailure::Final { what } => {
                Self::SourceFailed { what }
            }
        }
    }
}

impl From<ReserveError> for GetError {
    fn from(error: ReserveError) -> Self {
        match error {
            ReserveError::NoRoom { .. }
            | ReserveError::DiskFull { .. }
            | ReserveError::TooLarge { .. } => Self::NoSpace,
            ReserveError::Io { why } => Self::Internal { what: why },
            ReserveError::Gone => Self::Internal {
                what: "the task was removed meanwhile".to_owned(),
            },
        }
    }
}

impl From<WriteFailure> for GetError {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::NoSpace => Self::NoSpace,
            WriteFailure::Io(what) => Self::Internal { what },
        }
    }
}

/// The error for all callers of a failed task.
pub(in crate::driver) fn of_task(failure: TaskFailure, entry: &Entry) -> GetError {
    match failure {
        TaskFailure::Source(failure) => failure.into(),
        TaskFailure::WrongDigest => wrong_digest(entry),
        TaskFailure::KeepsChanging => GetError::Changed,
        TaskFailure::NoSource => GetError::NoSource,
    }
}

/// Whether the source's responses were inconsistent with each other or with the content. A plain GET may still work.
pub(in crate::driver) const fn is_contradiction(failure: &TaskFailure) -> bool {
    matches!(
        failure,
        TaskFailure::Source(SourceFailure::Final { .. } | SourceFailure::Changed)
            | TaskFailure::KeepsChanging
            | TaskFailure::WrongDigest
    )
}

fn wrong_digest(entry: &Entry) -> GetError {
    let expected = entry.expected_digests();
    let state = entry.state.borrow();
    let pair = expected.iter().find_map(|wanted| {
        let got = state
            .digests
            .iter()
            .find(|got| same_kind(got, wanted) && *got != wanted)?;
        Some((wanted.to_string(), got.to_string()))
    });
    let (expected, got) = pair.unwrap_or_else(|| {
        let wanted = expected
            .first()
            .map(ToString::to_string)
            .unwrap_or_default();
        (wanted, "another".to_owned())
    });
    GetError::DigestMismatch { expected, got }
}
