//! `dfnode_node::ops` and `dfnode_node::control`.

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;

use dfnode_gossip::PeerId;
use dfnode_node::checkup::DownMember;
use dfnode_node::control::{Client, ClientError, RemoteDownload, Service as _};
use dfnode_node::get::{
    Caller, Download, Fetch, GetError, RemoveError, RemoveOutcome, TaskName, TaskView,
};
use dfnode_node::ops::{
    Call, ClusterRemoval, Entry, HostReply, Layers, ListFolder, ListTasksAfter, OpError,
    OpErrorKind, Operation, Page, Principal, RemoveEverywhere, Removed, Right, ShowLayers, Survey,
    may,
};
use dfnode_tracker::{TaskId, VersionId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use crate::compat::api::Stub;

structs! {
    Entry { path: String, url: Url, length: Option<u64>, tag: Option<String> }
    ListFolder { request: Fetch, cursor: Option<String> }
    ListTasksAfter(Option<TaskId>)
    Page { entries: Vec<Entry>, next: Option<String>, for_folders: Option<String>, commit: Option<String> }
}

fields! {
    ClusterRemoval { outcome: RemoveOutcome, hosts: Vec<HostReply<Removed>> }
    HostReply<Removed> { peer: PeerId, addr: Option<SocketAddr>, reply: Result<Removed, OpError> }
    Layers {
        root: Option<PathBuf>, offered: usize, offered_bytes: u64, beyond_limit: usize, is_missing: bool,
        error: Option<String>,
    }
    OpError { kind: OpErrorKind, message: String }
    Removed { in_use: u32 }
    Survey<Removed> { hosts: Vec<HostReply<Removed>>, down: Vec<DownMember> }
}

variants! {
    OpErrorKind { Forbidden, TooOld, Silent, Failed }
    Principal { Program, Owner(Caller), User(Caller), Viewer, Peer(PeerId) }
    Right { View, Use, Manage, Member }
}

traits! {
    Call: [Clone, DeserializeOwned, Eq, Serialize];
    ClusterRemoval: [Clone, DeserializeOwned, Eq, Serialize];
    Entry: [Clone, DeserializeOwned, Eq, Serialize];
    HostReply<Removed>: [Clone, DeserializeOwned, Eq, Serialize];
    Layers: [Clone, Default, DeserializeOwned, Eq, Serialize];
    ListFolder: [Clone, DeserializeOwned, Operation<Reply = Result<Page, GetError>>, Serialize];
    ListTasksAfter: [DeserializeOwned, Operation<Reply = Vec<TaskView>>, Serialize];
    OpError: [Clone, DeserializeOwned, Eq, Error, From<serde_json::Error>, Serialize];
    OpErrorKind: [Copy, DeserializeOwned, Eq, Serialize];
    Page: [Clone, Default, DeserializeOwned, Eq, Serialize];
    Principal: [Copy, Eq];
    RemoveEverywhere: [Clone, DeserializeOwned, Operation<Reply = Result<ClusterRemoval, RemoveError>>, Serialize];
    Removed: [Clone, Default, DeserializeOwned, Eq, Serialize];
    Right: [Copy, Eq];
    ShowLayers: [Clone, Default, DeserializeOwned, Operation<Reply = Layers>, Serialize];
    Survey<Removed>: [Clone, DeserializeOwned, Eq, Serialize];
}

constants! {
    may::<Own>: fn(Principal) -> Result<(), OpError>;
}

methods! {
    impl Client {
        async fn call(this: &mut Client, request: &Own) -> Result<Result<u64, OpError>, ClientError>;
        async fn fetch(this: Client, request: Fetch) -> Result<RemoteDownload, ClientError>;
    }
    impl Stub {
        async fn fetch(this: &Stub, caller: Caller, request: Fetch) -> Result<Download, GetError>;
        async fn perform(this: &Stub, who: Principal, call: Call) -> Result<Value, OpError>;
    }
    impl Entry {
        fn new(path: &str, url: Url) -> Entry;
        fn version(this: &Entry) -> Option<VersionId>;
    }
    impl OpError {
        fn failed(message: impl Into<String>) -> OpError;
        fn forbidden(message: impl Into<String>) -> OpError;
    }
    impl Page {
        fn new(entries: Vec<Entry>, next: Option<String>) -> Page;
    }
    impl Principal {
        const fn has(this: Principal, right: Right) -> bool;
        fn may_see<'a>(this: Principal, owners: Option<impl IntoIterator<Item = &'a u32>>) -> bool;
    }
    impl RemoveEverywhere {
        const fn new(what: TaskName) -> RemoveEverywhere;
    }
}

/// A program's own operation, with the required items alone.
#[derive(Serialize, Deserialize)]
struct Own;

impl Operation for Own {
    const NAME: &'static str = "own";
    const RIGHT: Right = Right::View;
    type Reply = u64;
}
