//! The error type of everything that inspects a host.

/// A problem and how to solve it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct Finding {
    /// What is wrong.
    pub problem: String,
    /// What the administrator can do.
    pub remedy: String,
}

impl Finding {
    pub(crate) fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
            remedy: remedy.into(),
        }
    }
}
