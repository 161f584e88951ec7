//! `dfnode_node::outbound`.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_node::outbound::lookup::{LookupError, Names, time_limit};
use dfnode_node::outbound::origin::{Authority, Origin, Scheme};
use dfnode_node::outbound::{
    Body, BodyError, DialConfig, DialError, Dialer, DirectRule, HostPattern, HttpClient, HttpError,
    HttpProxy, OWN_AUTHORITY, ParseDirectError, ParseHostError, Routes, TlsError, TlsTrust,
    TrustError, UnusableProxy, Via, basic, copy, keep_alive, trusting,
};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper::http::{Request, Response, Uri};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use url::Url;

constants! {
    OWN_AUTHORITY: &str;
}

aliases! {
    Body = UnsyncBoxBody<Bytes, BodyError>;
    BodyError = Box<dyn Error + Send + Sync>;
}

structs! {
    Origin { scheme: Scheme, authority: Authority }
    DialConfig { routes: Arc<Routes>, own: Option<SocketAddr>, lookup_limit: Duration, connect_limit: Duration }
    UnusableProxy {}
}

fields! {
    HttpProxy { skips_host_local: bool, is_optional: bool }
}

enums! {
    LookupError { Failed(String), Silent(Duration) }
    Scheme { Http, Https }
    HttpError {
        NoHost, Dial(DialError), Tls(TlsError), WantsCertificate(Authority), Broken { host: String, cause: String },
    }
    DialError {
        Unknown(String, LookupError), Refused(String, io::Error), Silent(String, Duration), Loop(String),
        Proxy(Box<DialError>), Tunnel { proxy: String, host: String, status: Option<u16>, what: String },
    }
    TrustError { Certificate, Tls(rustls::Error) }
}

traits! {
    LookupError: [Clone, Error];
    Names: [Clone, Default];
    Authority: [Clone, Display, Ord];
    Scheme: [Copy, Ord];
    Origin: [Clone, Display, Ord];
    HttpClient: [Clone];
    HttpError: [Error, From<DialError>, From<TlsError>];
    DialConfig: [Clone, Default];
    DialError: [Error];
    Dialer: [];
    DirectRule: [
        Clone, DeserializeOwned, Display, Eq, FromStr<Err = ParseDirectError>, Into<String>, Serialize,
        TryFrom<String, Error = ParseDirectError>,
    ];
    ParseDirectError: [Clone, Eq, Error];
    HostPattern: [
        Clone, DeserializeOwned, Display, Eq, FromStr<Err = ParseHostError>, Into<String>, Serialize,
        TryFrom<String, Error = ParseHostError>,
    ];
    ParseHostError: [Clone, Eq, Error];
    HttpProxy: [Clone];
    UnusableProxy: [Copy, Eq, Error];
    Routes: [Default];
    TlsError: [Error];
    TlsTrust: [];
    TrustError: [Error, From<rustls::Error>];
    Via: [Default];
}

functions! {
    fn time_limit() -> Duration;
    fn copy(request: &Request<Bytes>) -> Request<Body>;
    fn basic(url: &Url) -> String;
    fn keep_alive(stream: &TcpStream);
    fn trusting<'a>(pems: impl IntoIterator<Item = &'a [u8]>) -> Result<ClientConfig, TrustError>;
}

methods! {
    impl Names {
        async fn find(this: &Names, host: &str, limit: Duration) -> Result<Arc<[SocketAddr]>, LookupError>;
        fn forget(this: &Names, host: &str);
    }
    impl Authority {
        fn parse(text: &str, default_port: Option<u16>) -> Option<Authority>;
        fn host(this: &Authority) -> &str;
        const fn port(this: &Authority) -> u16;
        fn server_name(this: &Authority) -> Option<ServerName<'static>>;
    }
    impl Scheme {
        const fn as_str(this: Scheme) -> &'static str;
        const fn port(this: Scheme) -> u16;
    }
    impl Origin {
        fn of_uri(uri: &Uri) -> Option<Origin>;
        fn of_url(url: &Url) -> Option<Origin>;
        fn uri(this: &Origin, path: &str) -> Option<Uri>;
        fn url(this: &Origin, path: &str) -> Option<Url>;
        fn is_named(this: &Origin, text: &str) -> bool;
    }
    impl HttpClient {
        fn new(dialer: Arc<Dialer>, trust: TlsTrust) -> HttpClient;
        fn dialer(this: &HttpClient) -> &Dialer;
        async fn open(this: &HttpClient, origin: &Origin) -> Result<(), HttpError>;
        async fn send(this: &HttpClient, request: Request<Body>) -> Result<Response<Incoming>, HttpError>;
        async fn explain(this: &HttpClient, error: HttpError) -> HttpError;
    }
    impl Dialer {
        fn new(config: DialConfig) -> Dialer;
        fn routes(this: &Dialer) -> &Routes;
        async fn dial(this: &Dialer, authority: &Authority, client: &HeaderMap) -> Result<TcpStream, DialError>;
        async fn addresses(this: &Dialer, origin: &Origin, limit: Duration) -> Option<Vec<IpAddr>>;
    }
    impl HostPattern {
        fn matches(this: &HostPattern, authority: &Authority) -> bool;
    }
    impl HttpProxy {
        fn new(url: &Url) -> Result<HttpProxy, UnusableProxy>;
    }
    impl Routes {
        fn new(http: Option<HttpProxy>, https: Option<HttpProxy>, direct: Vec<DirectRule>) -> Routes;
        const fn via(this: &Routes) -> &Via;
        fn record_loop(this: &Routes, origin: Origin);
        fn bypass_cache(this: &Routes, origin: &Origin, headers: &mut HeaderMap);
    }
    impl TlsError {
        fn is_final(this: &TlsError) -> bool;
    }
    impl TlsTrust {
        fn new<'a>(pems: impl IntoIterator<Item = &'a [u8]>) -> Result<TlsTrust, TrustError>;
    }
    impl Via {
        fn has_any_node(headers: &HeaderMap) -> bool;
        fn is_in(this: &Via, headers: &HeaderMap) -> bool;
        fn add_to(this: &Via, headers: &mut HeaderMap);
    }
}
