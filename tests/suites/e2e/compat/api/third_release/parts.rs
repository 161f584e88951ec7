//! The other modules of `dfnode_node`, such as `source`, `store` and `transport`.

use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::Warning;
use dfnode_node::discovery::{Discovery, JoinTarget};
use dfnode_node::get::Auth;
use dfnode_node::identity::{Identity, IdentityError};
use dfnode_node::outbound::origin::{Authority, Origin};
use dfnode_node::outbound::{
    Allowlist, ConnectionLogins, DialError, Dialer, HostPattern, HttpClient, OWN_CA_NAME, Stream,
    TlsError, TlsTrust,
};
use dfnode_node::parent::{ParentConfig, ParentUrl, is_about_a_parent};
use dfnode_node::source::{
    NodeKey, ReadRequest, Source, SourceRead, SourceRequest, known_schemes, settles_in, varies,
};
use dfnode_node::store::{Store, StoreConfig};
use dfnode_node::trusted_path::writable_key;
use dfnode_tracker::{Extent, SourceFailure};
use hyper::HeaderMap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use url::Url;

constants! {
    OWN_CA_NAME: &str;
}

aliases! {
    dfnode_node::store::PlaceWatch = dfnode_node::store::SpaceWatch;
    dfnode_node::store::RoomWatch = dfnode_node::store::SpaceWatch;
    dfnode_node::transport::Room = dfnode_node::transport::BlockPermit;
}

fields! {
    NodeKey {
        url: Url, users: Vec<String>, endpoint: Option<String>, region: Option<String>, credentials: Option<PathBuf>,
        instance_metadata: bool,
    }
}

traits! {
    Allowlist: [Eq];
    ConnectionLogins: [Clone, Default];
    Stream: [AsyncRead, AsyncWrite];
    ParentConfig: [Clone];
    ParentUrl: [
        Clone, DeserializeOwned, Display, Eq, FromStr<Err = &'static str>, Into<String>, Serialize,
        TryFrom<String, Error = &'static str>,
    ];
    NodeKey: [Clone, DeserializeOwned, Eq, Serialize];
    ReadRequest: [Clone, From<SourceRequest>];
}

functions! {
    fn is_about_a_parent(warning: &Warning) -> bool;
    fn known_schemes() -> String;
    fn settles_in(headers: &HeaderMap) -> Option<Duration>;
    fn varies(answer: &HeaderMap, own: &[(String, String)]) -> bool;
    fn writable_key(path: &Path) -> Option<Warning>;
}

methods! {
    impl Discovery {
        fn set_targets(this: &mut Discovery, join: Vec<JoinTarget>, join_file: Option<PathBuf>);
    }
    impl Identity {
        fn replace(data: &Path) -> Result<Identity, IdentityError>;
    }
    impl Allowlist {
        fn new(patterns: Vec<HostPattern>) -> Allowlist;
        fn refusals(this: &Allowlist) -> u64;
        fn check(
            this: &Allowlist, host: &Authority, addresses: impl IntoIterator<Item = IpAddr>,
        ) -> Result<(), DialError>;
    }
    impl ConnectionLogins {
        fn apply_to(this: &ConnectionLogins, origin: &Origin, headers: &HeaderMap) -> bool;
        fn are_offered(headers: &HeaderMap) -> bool;
    }
    impl Dialer {
        fn confined_to(this: &Dialer, allowlist: Arc<Allowlist>) -> Dialer;
        async fn check(this: &Dialer, origin: &Origin, limit: Duration) -> Result<(), DialError>;
    }
    impl HttpClient {
        async fn tunnel(this: &HttpClient, authority: &Authority, client: &HeaderMap) -> Result<Stream, DialError>;
    }
    impl TlsError {
        fn is_untrusted(this: &TlsError) -> bool;
    }
    impl TlsTrust {
        fn presenting(this: TlsTrust, pem: &[u8], server: Authority) -> Option<TlsTrust>;
    }
    impl ParentConfig {
        fn new(urls: Vec<ParentUrl>, token_file: PathBuf) -> io::Result<ParentConfig>;
    }
    impl NodeKey {
        fn check(this: &NodeKey) -> Result<(), String>;
    }
    impl ReadRequest {
        const fn new(what: SourceRequest, auth: Option<Auth>) -> ReadRequest;
        fn with_allowlist(this: ReadRequest, allowlist: Option<Arc<Allowlist>>) -> ReadRequest;
        const fn extent(this: &ReadRequest) -> &Extent;
        const fn set_from(this: &mut ReadRequest, from: u64);
        const fn set_plain(this: &mut ReadRequest, plain: bool);
    }
    impl Source {
        fn fetch(this: &Source, request: ReadRequest) -> SourceRead;
        async fn fetch_sample(this: &Source, request: &ReadRequest, range: Range<u64>) -> Result<Bytes, SourceFailure>;
        fn has_plain_get_failed(this: &Source, request: &ReadRequest) -> bool;
    }
    impl Store {
        async fn write_capacity(this: &Store);
        fn evict_to_floor(this: &Store);
        fn set_limits(this: &Store, config: StoreConfig);
    }
}
