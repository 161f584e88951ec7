//! The kinds of requests that a read in parts makes.

/// What a request is for, which decides how hard it tries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A caller's own read, which may be divided.
    Whole,
    /// The part that a read waits for. It falls back to simpler requests, and its failure is that of the read.
    Needed,
    /// A further part. It is asked for once, at the known redirect target.
    Extra,
    /// A further part that is asked for at the URL itself, to get a new redirect target.
    Redirected,
}

impl RequestKind {
    /// Whether the read can do without it.
    pub(crate) const fn is_optional(self) -> bool {
        matches!(self, Self::Extra | Self::Redirected)
    }
}
