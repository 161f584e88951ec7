//! `dfnode_proxy`.

use std::error::Error;
use std::fmt::Display;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use dfnode_node::Handle;
use dfnode_node::ops::{Operation, Survey};
use dfnode_node::outbound::HostPattern;
use dfnode_proxy::{
    Config, HUB_PATH, HostPulls, HubUrl, ImagePart, ListImageParts, ListUnshared, MODELSCOPE_PATH,
    ParseServerError, Passed, Proxy, PullRecord, ShowPulls, ShowTools, ShowUsage, StartError,
    StoreUrl, StoreView, SurveyPulls, Tools, ToolsView, Unshared, Usage, answer_without_proxy,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;

constants! {
    HUB_PATH: &str;
    MODELSCOPE_PATH: &str;
}

fields! {
    HostPulls { name: String, uptime: Option<Duration>, pulls: Vec<PullRecord>, unshared: Vec<Unshared> }
    ImagePart { image: String, digest: String, length: u64, is_public: bool, is_image_public: bool }
    Passed { host: String, reason: String, why: Option<String>, count: u64, bytes: u64 }
    PullRecord {
        engine: String, registry: Option<String>, age: Duration, shared: u64, unshared: u64, why: Option<String>,
    }
    ShowTools { wants_authority: bool }
    StoreView { endpoint: String, keys: Vec<String> }
    Tools { hub: Option<HubUrl>, modelscope: Option<HubUrl>, stores: Vec<StoreUrl>, packages: bool }
    ToolsView {
        proxy: SocketAddr, authority: Option<String>, hub: String, modelscope: String, stores: Vec<StoreView>,
        packages: bool, has_upstream_proxy: bool,
    }
    Unshared { host: String, reason: String, why: String, count: u64, age: Duration }
    Usage { shared: u64, from_peers: u64, from_source: u64, passed: Vec<Passed> }
}

variants! {
    ParseServerError { NoServer, NotPlain, Bucket }
}

traits! {
    HostPulls: [Clone, Default, DeserializeOwned, Eq, Serialize];
    HubUrl: [
        Clone, DeserializeOwned, Display, Eq, FromStr<Err = ParseServerError>, Into<String>, Serialize,
        TryFrom<String, Error = ParseServerError>,
    ];
    ImagePart: [Clone, DeserializeOwned, Ord, Serialize];
    ListImageParts: [Default, DeserializeOwned, Operation<Reply = Vec<ImagePart>>, Serialize];
    ListUnshared: [Default, DeserializeOwned, Operation<Reply = Vec<Unshared>>, Serialize];
    ParseServerError: [Clone, Eq, Error];
    Passed: [Clone, DeserializeOwned, Eq, Serialize];
    PullRecord: [Clone, Default, DeserializeOwned, Eq, Serialize];
    ShowPulls: [Default, DeserializeOwned, Operation<Reply = HostPulls>, Serialize];
    ShowTools: [Default, DeserializeOwned, Operation<Reply = ToolsView>, Serialize];
    ShowUsage: [Default, DeserializeOwned, Operation<Reply = Usage>, Serialize];
    StoreUrl: [
        Clone, DeserializeOwned, Display, Eq, FromStr<Err = ParseServerError>, Into<String>, Serialize,
        TryFrom<String, Error = ParseServerError>,
    ];
    StoreView: [Clone, DeserializeOwned, Eq, Serialize];
    SurveyPulls: [Default, DeserializeOwned, Operation<Reply = Survey<HostPulls>>, Serialize];
    Tools: [Clone, Default, Eq];
    ToolsView: [Clone, DeserializeOwned, Eq, Serialize];
    Unshared: [Clone, DeserializeOwned, Eq, Serialize];
    Usage: [Clone, Default, DeserializeOwned, Eq, Serialize];
}

functions! {
    fn answer_without_proxy(node: &Handle);
}

methods! {
    impl Proxy {
        async fn start_with(config: Config, tools: Tools, node: Handle) -> Result<Proxy, StartError>;
        fn serve_pods(
            this: &mut Proxy, listener: TcpListener, config: Config, upstreams: Vec<HostPattern>,
        ) -> Result<(), StartError>;
        fn update(this: &Proxy, config: &Config);
        fn update_tools(this: &Proxy, tools: Tools);
    }
    impl Usage {
        fn since(this: Usage, earlier: &Usage) -> Usage;
    }
}
