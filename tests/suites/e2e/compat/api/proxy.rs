//! `dfnode_proxy`.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use dfnode_node::Handle;
use dfnode_node::outbound::{HostPattern, ParseHostError, TrustError};
use dfnode_proxy::{
    Ca, CaError, Config, PROXY_PORT, ParseRuleError, Proxy, Rule, StartError, TEST_REGISTRY,
    Timeouts, is_own_certificate, test_image_name,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use url::Url;

constants! {
    PROXY_PORT: u16;
    TEST_REGISTRY: &str;
}

aliases! {
    dfnode_proxy::HostPattern = HostPattern;
    dfnode_proxy::ParseHostError = ParseHostError;
}

structs! {
    Config {
        listen: SocketAddr, data: PathBuf, registries: Vec<HostPattern>, rules: Vec<Rule>, prefetch: bool,
        mirror_upstream: Url, cacert: Vec<Vec<u8>>, max_connections: usize, timeouts: Timeouts,
    }
    Timeouts { response: Duration, node: Duration, head: Duration, ping: Duration }
}

enums! {
    CaError {
        File { path: PathBuf, source: io::Error }, Open(PathBuf), Damaged { path: PathBuf, why: String },
        Crypto(String),
    }
    ParseRuleError { Regex(String), TooLong }
    StartError { Bind { addr: SocketAddr, source: io::Error }, Ca(CaError), Trust(TrustError), MirrorUpstream }
}

traits! {
    Ca: [];
    CaError: [Error];
    Config: [Clone];
    ParseRuleError: [Clone, Eq, Error];
    Rule: [
        Clone, DeserializeOwned, Display, FromStr<Err = ParseRuleError>, Into<String>, PartialEq, Serialize,
        TryFrom<String, Error = ParseRuleError>,
    ];
    Timeouts: [Copy, Default, Eq];
    Proxy: [];
    StartError: [Error, From<CaError>, From<TrustError>];
}

functions! {
    fn is_own_certificate(pem: &[u8]) -> bool;
    fn test_image_name(registry: &str, peer: &str) -> String;
}

methods! {
    impl Ca {
        fn certificate_path(data: &Path) -> PathBuf;
        fn key_path(data: &Path) -> PathBuf;
        fn load(data: &Path) -> Result<Option<Ca>, CaError>;
        fn load_or_create(data: &Path) -> Result<Ca, CaError>;
        fn pem(this: &Ca) -> &str;
    }
    impl Config {
        fn new(data: PathBuf) -> Config;
    }
    impl Proxy {
        fn check(config: &Config) -> Result<(), StartError>;
        async fn start(config: Config, node: Handle) -> Result<Proxy, StartError>;
        const fn addr(this: &Proxy) -> SocketAddr;
        async fn drain(this: &Proxy);
        async fn stop(this: Proxy);
    }
}
