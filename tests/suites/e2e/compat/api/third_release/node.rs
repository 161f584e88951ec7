//! The root of `dfnode_node`, and its modules `config`, `json`, `checkup`, `metrics` and `notes`.

use std::collections::BTreeMap;
use std::future::Ready;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_node::checkup::{Checkup, DownMember};
use dfnode_node::config::Config;
use dfnode_node::discovery::JoinTarget;
use dfnode_node::get::{Caller, Download, Fetch, GetError};
use dfnode_node::limits::ByteRate;
use dfnode_node::metrics::{Label, Metric, Metrics};
use dfnode_node::notes::{Found, MAX_NOTE_BYTES, Note, Reach};
use dfnode_node::ops::{Layers, OpError, Principal, ShowLayers};
use dfnode_node::outbound::Routes;
use dfnode_node::parent::ParentConfig;
use dfnode_node::source::NodeKey;
use dfnode_node::store::{SpaceWatch, StoreConfig};
use dfnode_node::{Handle, Node, OutagePulls, Settings, StartError, StartOptions, Warning};
use dfnode_proxy::{ShowPulls, SurveyPulls};
use dfnode_tracker::TaskId;
use rustls::ServerConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use url::Url;

constants! {
    MAX_NOTE_BYTES: usize;
}

aliases! {
    Label = (&'static str, &'static str);
}

fields! {
    StartOptions {
        routes: Arc<Routes>, standard_tls: bool, extra_socket: Option<PathBuf>, parents: Option<ParentConfig>,
        containerd_root: Option<PathBuf>, status_tls: Option<Arc<ServerConfig>>,
    }
    Checkup { down: Vec<DownMember> }
    DownMember { peer: PeerId, addr: SocketAddr, down_for: Duration }
    Found { own: Option<Note>, youngest: Option<Note> }
    Note { text: String, label: String, age: Duration, travels: bool }
}

variants! {
    OutagePulls { Off, Public, All }
    Reach { Keepers, Wide }
}

traits! {
    OutagePulls: [Copy, Default, DeserializeOwned, Eq, FromStr<Err = serde::de::value::Error>, Serialize];
    Settings: [Clone, Eq];
    StartOptions: [Clone];
    DownMember: [Clone, DeserializeOwned, Eq, Serialize];
    Metric: [Copy];
    Metrics: [Clone];
    Found: [Clone, Default, Eq];
    Note: [Clone, Eq];
    Reach: [Copy, Eq];
}

methods! {
    impl Handle {
        async fn fetch(this: &Handle, caller: Caller, request: Fetch) -> Result<Download, GetError>;
        async fn call(this: &Handle, who: Principal, request: ShowLayers) -> Result<Layers, OpError>;
        fn offer(
            this: &Handle,
            handler: impl Fn(Principal, ShowLayers) -> Ready<Result<Layers, OpError>> + Send + Sync + 'static,
        );
        fn offer_survey(this: &Handle, request: fn(SurveyPulls) -> ShowPulls);
        async fn find_notes(this: &Handle, topic: &Url, names: &[String], reach: Reach) -> Vec<Found>;
        async fn write_notes(this: &Handle, topic: &Url, notes: Vec<(String, Note)>);
        fn own_notes(this: &Handle) -> Vec<Note>;
        fn settings(this: &Handle) -> Settings;
        async fn update(this: &Handle, change: impl FnOnce(&mut Settings) + Send);
        fn watch_space(this: &Handle, task: Option<TaskId>) -> SpaceWatch;
        fn show_warnings(this: &Handle, warnings: impl Fn() -> Vec<Warning> + Send + Sync + 'static);
        async fn identity_is_shared(this: &Handle);
        const fn metrics(this: &Handle) -> &Metrics;
    }
    impl Node {
        async fn start_with(config: Config, options: StartOptions) -> Result<Node, StartError>;
    }
    impl Settings {
        fn of(config: &Config) -> Settings;
        fn total_limit(this: &Settings) -> Option<ByteRate>;
        fn set_total_limit(this: &mut Settings, value: Option<ByteRate>);
        fn task_limit(this: &Settings) -> Option<ByteRate>;
        fn set_task_limit(this: &mut Settings, value: Option<ByteRate>);
        fn max_age(this: &Settings) -> Duration;
        fn set_max_age(this: &mut Settings, value: Duration);
        fn compresses(this: &Settings) -> bool;
        fn set_compresses(this: &mut Settings, value: bool);
        fn outage_pulls(this: &Settings) -> OutagePulls;
        fn set_outage_pulls(this: &mut Settings, value: OutagePulls);
        fn store(this: &Settings) -> StoreConfig;
        fn set_store(this: &mut Settings, value: StoreConfig);
        fn shrinks_to_floor(this: &Settings) -> bool;
        fn set_shrinks_to_floor(this: &mut Settings, value: bool);
        fn writes_outputs(this: &Settings) -> bool;
        fn set_writes_outputs(this: &mut Settings, value: bool);
        fn join(this: &Settings) -> Vec<JoinTarget>;
        fn set_join(this: &mut Settings, value: Vec<JoinTarget>);
        fn join_file(this: &Settings) -> Option<PathBuf>;
        fn set_join_file(this: &mut Settings, value: Option<PathBuf>);
        fn source_keys(this: &Settings) -> BTreeMap<String, NodeKey>;
        fn set_source_keys(this: &mut Settings, value: BTreeMap<String, NodeKey>);
        fn shared_mounts(this: &Settings) -> Vec<PathBuf>;
        fn set_shared_mounts(this: &mut Settings, value: Vec<PathBuf>);
    }
    impl StartOptions {
        const fn new(routes: Arc<Routes>) -> StartOptions;
    }
    impl Metric {
        const fn new(name: &'static str, help: &'static str) -> Metric;
    }
    impl Metrics {
        fn add(this: &Metrics, metric: Metric, labels: &[Label], amount: u64);
        fn set(this: &Metrics, metric: Metric, labels: &[Label], value: i64);
        fn observe(this: &Metrics, metric: Metric, buckets: &[f64], labels: &[Label], value: f64);
    }
    impl Found {
        fn add(this: &mut Found, note: Note);
    }
    impl Note {
        const fn new(text: String) -> Note;
    }
}
