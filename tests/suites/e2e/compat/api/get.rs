//! `dfnode_node::get`.

use std::error::Error;
use std::fs::File;
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::get::{
    ByteStream, BytesView, CacheFile, Caller, ContentName, Download, DownloadSender, GetError,
    GetEvent, GetProgress, GetRequest, GetSummary, Gone, HeaderRole, PeerView, RemoveError,
    RemoveOutcome, RemoveRequest, Retry, Role, SourcePolicy, SourceWait, Started, Status,
    StreamError, TaskName, TaskView, WaitReasonCell,
};
use dfnode_node::store::{ReserveError, WriteFailure};
use dfnode_tracker::{Digest, SourceFailure, TaskId, VersionId, WaitReason};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use url::Url;

aliases! {
    dfnode_node::get::WaitReason = WaitReason;
}

structs! {
    ContentName { digest: Digest, authority: String }
    Gone {}
    BytesView { from_peers: u64, from_source: u64, from_cache: u64, to_peers: u64 }
    PeerView {
        peer: String, addrs: Vec<SocketAddr>, zone: String, state: String, isolated: bool, reason: Option<String>,
        link: bool, rtt: Option<Duration>, bytes_up: u64, bytes_down: u64,
    }
    Status {
        version: String, peer: String, role: Role, pid: u32, uptime: Duration, listen: Option<SocketAddr>,
        advertised: Vec<SocketAddr>, status: Option<SocketAddr>, open: bool, ready: bool, zone: String, leech: bool,
        peers: u32, links: u32, tasks: u32, downloads: u32, uploads: u32, idle: Option<Duration>, cache_bytes: u64,
        cache_limit: u64, bytes: BytesView,
    }
    TaskView {
        task: TaskId, url: String, version: Option<VersionId>, length: Option<u64>, done: u64, complete: bool,
        readers: u32, peers: u32, last_used_unix_ms: u64, owners: Option<Vec<u32>>, compression_saved: u64,
        waiting_for: Option<WaitReason>,
    }
    Retry { cause: String, attempt: u32, of: u32 }
    SourceWait { silence: Duration, retry: Option<Retry> }
    Caller { uid: u32 }
    GetRequest {
        url: Url, headers: Vec<(String, String)>, digest: Option<Digest>, range: Option<(u64, Option<u64>)>,
        filter: Vec<String>, tag: String, max_age: Option<Duration>, local_limit: Option<u64>,
        timeout: Option<Duration>, source: SourcePolicy, pipe: bool, cacert: Option<Vec<u8>>,
        content: Option<ContentName>, seen: Option<(VersionId, Instant)>,
    }
    CacheFile(Arc<File>)
    Started { id: String, task: TaskId, version: VersionId, length: Option<u64>, file: CacheFile }
    GetProgress {
        done_bytes: u64, length: Option<u64>, from_peers: u64, from_source: u64, from_cache: u64, peers: u32,
        runs: Vec<Range<u64>>, contiguous: u64,
    }
    GetSummary {
        bytes: u64, seconds: f64, from_peers: u64, from_source: u64, from_cache: u64, peers: u32, digest_checked: bool,
        digest: Option<Digest>, note: Option<String>,
    }
    RemoveRequest { what: TaskName, cluster: bool }
    RemoveOutcome { task: TaskId, was_here: bool, freed_bytes: u64, announced: bool }
}

enums! {
    GetError {
        SourceRefused { status: u16 }, NotFound, DigestMismatch { expected: String, got: String }, NoSpace, Timeout,
        SourceFailed { what: String }, NoSource, Changed, Unproved, Cluster { what: String }, Usage { what: String },
        Cancelled, Internal { what: String },
    }
    RemoveError { NotFound, Forbidden, InUse, Internal { what: String } }
    HeaderRole { Selects, Neutral, Credential }
    StreamError { Get(GetError), Changed, Untrue, Stalled(Duration), Read(io::Error) }
    Role { Daemon, Embedded }
    SourcePolicy { Auto, Never, Only }
    GetEvent { Started(Started), Progress(GetProgress), Restarted, Done(GetSummary) }
    TaskName { Url { url: Url, filter: Vec<String>, tag: String }, Id(TaskId) }
}

traits! {
    ContentName: [Clone, Eq];
    Download: [];
    DownloadSender: [];
    Gone: [Copy, Eq, Error];
    GetError: [
        Clone, DeserializeOwned, Eq, Error, From<ReserveError>, From<SourceFailure>, From<WriteFailure>, Serialize,
    ];
    RemoveError: [Clone, DeserializeOwned, Eq, Error, Serialize];
    HeaderRole: [Copy, Eq];
    ByteStream: [];
    StreamError: [Error, From<GetError>, From<io::Error>];
    BytesView: [Copy, Default, DeserializeOwned, Eq, Serialize];
    PeerView: [Clone, Default, DeserializeOwned, Eq, Serialize];
    Role: [Copy, Default, DeserializeOwned, Eq, Serialize];
    Status: [Clone, Default, DeserializeOwned, Eq, Serialize];
    TaskView: [Clone, DeserializeOwned, Eq, Serialize];
    Retry: [Clone, DeserializeOwned, Eq, Serialize];
    SourceWait: [Clone, Default, DeserializeOwned, Eq, Serialize];
    WaitReasonCell: [Clone, Default];
    Caller: [Copy, DeserializeOwned, Hash, Ord, Serialize];
    SourcePolicy: [Copy, Default, DeserializeOwned, Eq, Serialize];
    GetRequest: [Clone, DeserializeOwned, Eq, Serialize];
    CacheFile: [Clone];
    GetEvent: [Clone];
    Started: [Clone];
    GetProgress: [Clone, Default, DeserializeOwned, Eq, Serialize];
    GetSummary: [Clone, Default, DeserializeOwned, PartialEq, Serialize];
    TaskName: [Clone, DeserializeOwned, Eq, Serialize];
    RemoveRequest: [Clone, DeserializeOwned, Eq, Serialize];
    RemoveOutcome: [Copy, DeserializeOwned, Eq, Serialize];
}

methods! {
    impl ContentName {
        fn new(digest: Digest, url: &Url) -> ContentName;
    }
    impl Download {
        fn channel() -> (DownloadSender, Download);
        async fn next(this: &mut Download) -> Option<Result<GetEvent, GetError>>;
        fn wait_reason(this: &Download) -> WaitReasonCell;
        fn offers_file(this: &Download) -> bool;
        async fn borrow_file(this: &mut Download) -> bool;
        async fn confirm_link(this: &mut Download);
    }
    impl DownloadSender {
        fn send(this: &DownloadSender, event: GetEvent) -> Result<(), Gone>;
        fn fail(this: &DownloadSender, error: GetError);
        fn is_gone(this: &DownloadSender) -> bool;
        async fn gone(this: &DownloadSender);
    }
    impl HeaderRole {
        fn of(name: &str) -> HeaderRole;
    }
    impl ByteStream {
        fn new(download: Download, range: Option<(u64, Option<u64>)>, stall_timeout: Duration) -> ByteStream;
        const fn set_lingers(this: &mut ByteStream, lingers: bool);
        async fn started(this: &mut ByteStream) -> Result<Option<u64>, StreamError>;
        const fn task(this: &ByteStream) -> Option<TaskId>;
        const fn version(this: &ByteStream) -> Option<VersionId>;
        const fn expect(this: &mut ByteStream, version: Option<VersionId>, length: u64);
        const fn position(this: &ByteStream) -> u64;
        fn skip_to(this: &mut ByteStream, at: u64);
        async fn goes_on(this: &mut ByteStream) -> Result<bool, StreamError>;
        const fn progress(this: &ByteStream) -> &GetProgress;
        async fn next(this: &mut ByteStream) -> Result<Option<Bytes>, StreamError>;
    }
    impl WaitReasonCell {
        fn get(this: &WaitReasonCell) -> Option<WaitReason>;
        fn source(this: &WaitReasonCell) -> Option<SourceWait>;
        async fn retried(this: &WaitReasonCell);
    }
    impl Caller {
        const fn is_root(this: Caller) -> bool;
    }
    impl GetRequest {
        fn has_credentials(this: &GetRequest) -> bool;
        const fn new(url: Url) -> GetRequest;
    }
    impl CacheFile {
        fn is_pipe(this: &CacheFile) -> bool;
    }
}
