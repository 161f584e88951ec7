//! `dfnode_node::store`.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::store::{
    About, MAX_FRESH_TIME, OpenError, Opened, Pin, PlaceWatch, Progress, PutError, ReadError,
    ReserveError, Store, StoreConfig, StoreEvent, StoreStats, StoredTask, TaskSummary, WORTH_BYTES,
    WriteFailure, disk_bytes,
};
use dfnode_tracker::{
    BlockDigest, BlockIndex, BlockSet, Digest, Layout, Meta, SignedBatch, TaskId, VersionId,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch::Receiver;

constants! {
    MAX_FRESH_TIME: Duration;
    WORTH_BYTES: u64;
}

aliases! {
    dfnode_node::store::RoomWatch = PlaceWatch;
}

structs! {
    About {
        url: Option<String>, digest: Option<Digest>, credentialed: bool, authorities: BTreeSet<String>,
        validated_at_ms: u64,
    }
    StoreConfig {
        cache_bytes: u64, spare_bytes: Option<u64>, free_floor_bytes: u64, idle_ttl: Option<Duration>, writers: usize,
    }
    Progress {
        version: VersionId, layout: Layout, written: BlockSet, epoch: u32, failure: Option<WriteFailure>, gone: bool,
    }
    Opened { store: Store, tasks: Vec<StoredTask>, events: UnboundedReceiver<StoreEvent> }
    StoreStats {
        used_bytes: u64, cache_bytes: u64, tasks: usize, waiting_bytes: u64, written_bytes: u64, evicted_tasks: u64,
    }
    StoredTask {
        task: TaskId, meta: Meta, about: About, have: BlockSet, batches: Vec<SignedBatch>, complete: bool,
        used_at_ms: u64,
    }
    TaskSummary {
        task: TaskId, meta: Meta, about: About, blocks: u32, bytes: u64, complete: bool, pinned: bool, used_at_ms: u64,
    }
}

enums! {
    OpenError {
        InUse { path: PathBuf, pid: String }, InUseElsewhere { path: PathBuf, pid: String },
        Folder { path: PathBuf, source: io::Error }, Index { path: PathBuf, why: String },
    }
    PutError { NotReserved, Length(BlockIndex), TooManyBatches }
    ReadError { Absent, Damaged(BlockIndex), Io(io::Error) }
    ReserveError {
        NoRoom { need_bytes: u64, held_bytes: u64, cache_bytes: u64 },
        DiskFull { need_bytes: u64, free_bytes: u64, floor_bytes: u64 },
        TooLarge { need_bytes: u64, limit_bytes: u64 }, Io { why: String }, Gone,
    }
    WriteFailure { NoSpace, Io(String) }
    StoreEvent { Evicted { task: TaskId }, Failed { task: TaskId, failure: WriteFailure } }
}

traits! {
    About: [Clone, Default, Eq];
    StoreConfig: [Clone, Default, DeserializeOwned, Eq, Serialize];
    OpenError: [Error];
    PutError: [Copy, Eq, Error];
    ReadError: [Error, From<io::Error>];
    ReserveError: [Clone, Eq, Error];
    Progress: [Clone];
    WriteFailure: [Clone, Eq, Error];
    Pin: [];
    PlaceWatch: [];
    Opened: [];
    StoreEvent: [Clone, Eq];
    StoreStats: [Copy, Default, Eq];
    StoredTask: [Clone];
    TaskSummary: [Clone];
    Store: [Clone];
}

functions! {
    fn disk_bytes(folder: &Path) -> io::Result<(u64, u64)>;
}

methods! {
    impl StoreConfig {
        fn for_disk_of(folder: &Path) -> io::Result<StoreConfig>;
    }
    impl Progress {
        fn new(meta: &Meta) -> Progress;
        fn watermark(this: &Progress) -> u64;
        fn end_from(this: &Progress, offset: u64) -> u64;
        fn is_whole(this: &Progress) -> bool;
        fn byte_runs(this: &Progress) -> Vec<Range<u64>>;
    }
    impl PlaceWatch {
        fn lost(this: &mut PlaceWatch, reached: u64);
        async fn is_there(this: &mut PlaceWatch, length: u64, left: u64) -> bool;
    }
    impl Store {
        fn put(this: &Store, task: TaskId, version: VersionId, block: BlockIndex, bytes: Bytes) -> Result<(), PutError>;
        async fn keep_begun(this: &Store, task: TaskId, version: VersionId, block: BlockIndex, bytes: Bytes);
        async fn room(this: &Store);
        fn put_batch(this: &Store, task: TaskId, batch: SignedBatch) -> Result<(), PutError>;
        fn discard(this: &Store, task: TaskId, block: BlockIndex);
        fn update_about(this: &Store, task: TaskId, change: impl FnOnce(&mut About));
        fn complete(this: &Store, task: TaskId);
        async fn flush(this: &Store);
        async fn read(this: &Store, task: TaskId, version: VersionId, block: BlockIndex) -> Result<Bytes, ReadError>;
        async fn read_verified(
            this: &Store, task: TaskId, version: VersionId, block: BlockIndex, digest: BlockDigest,
        ) -> Result<Bytes, ReadError>;
        async fn begun(this: &Store, task: TaskId, version: VersionId, block: BlockIndex) -> Option<Bytes>;
        async fn audit(this: &Store, task: TaskId, range: Range<u64>) -> Result<Vec<BlockIndex>, ReadError>;
        fn progress(this: &Store, task: TaskId) -> Option<Receiver<Progress>>;
        fn open_file(this: &Store, task: TaskId) -> Result<File, ReadError>;
        fn open_with_progress(this: &Store, task: TaskId) -> Result<(File, Receiver<Progress>), ReadError>;
        fn reserve(
            this: &Store, task: TaskId, meta: &Meta, about: About,
        ) -> impl Future<Output = Result<(), ReserveError>> + Send + use<>;
        fn pin(this: &Store, task: TaskId) -> Pin;
        fn hold(this: &Store, task: TaskId) -> Pin;
        fn touch(this: &Store, task: TaskId);
        fn remove(this: &Store, task: TaskId) -> u64;
        fn evict_idle(this: &Store);
        fn open(folder: &Path, config: StoreConfig) -> Result<Opened, OpenError>;
        async fn close(this: Store);
        fn list(this: &Store) -> Vec<TaskSummary>;
        fn about(this: &Store, task: TaskId) -> Option<About>;
        fn stats(this: &Store) -> StoreStats;
    }
}
