//! The reasons for which an output is copied from the cache instead of being written once.

/// Why an output is not written once, or not all of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyReason {
    /// The node is set to keep its own copy.
    Disabled,
    /// The cache has much of the file already.
    Cached,
    /// The caller has offered no draft.
    NotOffered,
    /// The draft's file system is of an unsupported kind, or is not that of a cache that has room.
    FileSystem,
    /// The draft is not an empty or verified file that is preallocated, or cannot be written.
    Unsuitable,
    /// The node could not open the output again after a restart, and it is small enough to be copied.
    Unreachable,
    /// Another caller wants the file too.
    SecondCaller,
    /// The store holds as many outside files as it may.
    TooMany,
    /// The download restarted, or its caller left without naming the draft.
    Unfinished,
}

impl CopyReason {
    /// The label in metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Cached => "cached",
            Self::NotOffered => "not-offered",
            Self::FileSystem => "file-system",
            Self::Unsuitable => "unsuitable",
            Self::Unreachable => "unreachable",
            Self::SecondCaller => "second-caller",
            Self::TooMany => "too-many",
            Self::Unfinished => "unfinished",
        }
    }
}
