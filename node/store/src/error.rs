//! The store's errors, one type per operation.

use std::io;
use std::path::PathBuf;

use dfnode_base::limits::ByteSize;
use dfnode_tracker::BlockIndex;

/// Why a store does not open. Nothing on disk was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("{path} is in use by another dfnode (process {pid}); stop it or choose another --data")]
    InUse {
        /// The folder.
        path: PathBuf,
        /// The holder, as recorded in the lock file.
        pid: String,
    },
    /// A process on another host has it open over a network file system. Its socket is unreachable from this host.
    #[error(
        "{path} is in use by dfnode on another host (process {pid}); choose another --data for this one"
    )]
    InUseElsewhere {
        /// The folder.
        path: PathBuf,
        /// The holder, as recorded in the lock file.
        pid: String,
    },
    /// The folder cannot be made, read or written.
    #[error("cannot use {path} as the cache folder")]
    Folder {
        /// The folder or a file in it.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The index can be neither read nor recreated.
    #[error("cannot make the index of the cache in {path}: {why}")]
    Index {
        /// The cache folder.
        path: PathBuf,
        /// The underlying error.
        why: String,
    },
}

/// Why space could not be reserved. A task that was new is not stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReserveError {
    /// The task exceeds the quota that tasks in use leave over.
    #[error(
        "no room in the cache for {}: {} of {} are taken by files in use (see --cache-size)",
        ByteSize(*need_bytes), ByteSize(*held_bytes), ByteSize(*cache_bytes)
    )]
    NoRoom {
        /// The bytes requested.
        need_bytes: u64,
        /// The bytes that cannot be evicted.
        held_bytes: u64,
        /// The quota.
        cache_bytes: u64,
    },
    /// The disk has too little free space, even after eviction.
    #[error(
        "no space on the disk of the cache for {}: {} are free, of which {} must stay free",
        ByteSize(*need_bytes), ByteSize(*free_bytes), ByteSize(*floor_bytes)
    )]
    DiskFull {
        /// The bytes requested.
        need_bytes: u64,
        /// The free space on the disk.
        free_bytes: u64,
        /// The space that must stay free.
        floor_bytes: u64,
    },
    /// It is larger than any file that this process may write.
    #[error(
        "no room in the cache for {}: a file of this process may have {} (see ulimit -f)",
        ByteSize(*need_bytes), ByteSize(*limit_bytes)
    )]
    TooLarge {
        /// The bytes requested.
        need_bytes: u64,
        /// The process's file size limit.
        limit_bytes: u64,
    },
    /// The file could not be made.
    #[error("cannot make a file in the cache: {why}")]
    Io {
        /// The underlying error.
        why: String,
    },
    /// The task was removed or restarted before its reservation completed.
    #[error("the download was removed before its cache file was ready")]
    Gone,
}

/// Why a block or batch was rejected. Nothing changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// Nothing is reserved for the task, or it is for another version, or it failed.
    #[error("no space is reserved for this version of the task")]
    NotReserved,
    /// The version has no such block, or one of another length.
    #[error("block {0} has another length in this version")]
    Length(BlockIndex),
    /// More signed batches than a version of this size can need.
    #[error("the task has more signed batches than it can need")]
    TooManyBatches,
}

/// Why a block or file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The store does not have it.
    #[error("not in the cache")]
    Absent,
    /// Its bytes are not what was written. It was dropped, and must be fetched again.
    #[error("block {0} is damaged on disk")]
    Damaged(BlockIndex),
    /// The disk failed. It is still indexed; another try may succeed.
    #[error("cannot read the cache")]
    Io(#[from] io::Error),
}
