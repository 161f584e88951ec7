//! The error type of everything that inspects a host.

/// A problem and how to solve it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub(crate) struct Finding {
    pub(crate) problem: String,
    pub(crate) remedy: String,
}

impl Finding {
    pub(super) fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }
}
