//! The table of settings, and how their values reach the node and the proxy.
//!
//! A row has the help, the flag and `name: Type = default, Scope;`. The flag, the variable and the key of the file share
//! that name. The default is what `config print` shows; leave it out if it follows from the host or from a library.
//! Each row also needs one in `tests/suites/daemons/without_daemon.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dfnode_cluster::{Label, PublicKey, ShareLimit};
use dfnode_node::limits::ByteSize;
use dfnode_node::outbound::DirectRule;
use dfnode_node::parent::ParentUrl;
use dfnode_node::source::NodeKey;
use dfnode_node::store::{DEFAULT_SHARE_SPACE, Portion};
use dfnode_node::{Config, OutagePulls, Settings, StartOptions};
use dfnode_proxy::{HostPattern, HubUrl, Rule, StoreUrl, Tools};
use serde::{Deserialize, Serialize};
use url::Url;

use super::bool_flag::BoolFlag as _;
use super::folder::FolderOrOff;
use super::get::GetOptions;
use super::log::LogFormat;
use super::rate::{Rate, text_or_number};
use super::rows::{ReloadScope, is_unset, settings};
use super::values::RemoteFolderUrl;
use super::values::{AdvertisedAddress, DurationValue, JoinAddress, ListenAddrOrOff};
use crate::config::absolute;
use crate::log::DEFAULT_LEVEL;

/// The default of `--drain-timeout`.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(50);

settings! {
    /// Join the cluster through this member; all addresses of a name are used
    #[arg(long, value_name = "HOST[:PORT]", env = "DFNODE_JOIN", value_delimiter = ',')]
    join: Vec<JoinAddress>, LiveOnHost;

    /// A file of members to join, one per line; it is reloaded when it changes
    #[arg(long, value_name = "FILE", env = "DFNODE_JOIN_FILE")]
    join_file: Option<PathBuf>, LiveOnHost;

    /// A mount that is the same on every host, such as a NAS; its `file://` URLs are shared
    #[arg(long, value_name = "DIR", env = "DFNODE_SHARED_MOUNT", value_delimiter = ',')]
    shared_mount: Vec<PathBuf>, LiveOnHost;

    /// A store's or hub's folder whose files all have the same readers, such as `s3://BUCKET/PREFIX/?endpoint=URL`; the source then authorizes a caller once for many files
    #[arg(long, value_name = "URL", env = "DFNODE_SAME_READERS", value_delimiter = ',')]
    same_readers: Vec<RemoteFolderUrl>, LiveOnHost;

    /// Do not discover members on the local network with mDNS
    #[arg(long, env = "DFNODE_NO_MDNS", bool_flag())]
    no_mdns: Option<bool> = false, Restart;

    /// Run without a cluster key: any host that connects from a private address can join
    #[arg(long, env = "DFNODE_OPEN", bool_flag())]
    open: Option<bool> = false, Restart;

    /// The cluster key file [default: the key in `DFNODE_CLUSTER_KEY`, then DATA/cluster.key, then
    /// /etc/dfnode/cluster.key]
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>, Restart;

    /// The configuration file [default: /etc/dfnode/dfnode.toml, if there is one]
    #[arg(long, value_name = "FILE", env = "DFNODE_CONFIG")]
    #[serde(skip)]
    config: Option<PathBuf>, NoSetting;

    /// The node's data folder [default: /var/lib/dfnode for root, else ~/.local/share/dfnode]
    #[arg(long, value_name = "DIR", env = "DFNODE_DATA")]
    data: Option<PathBuf>, Restart;

    /// Also offer the control socket in this folder, for containers that mount it and name it in `DFNODE_DATA`
    #[arg(long, value_name = "DIR", env = "DFNODE_EXTRA_SOCKET")]
    extra_socket: Option<PathBuf>, Restart;

    /// The UDP and TCP address for peers [default: port 65000 on all addresses; a free port for a node started by
    /// `get` or `exec`, unless --join names its own host]
    #[arg(long, value_name = "ADDR", env = "DFNODE_LISTEN")]
    listen: Option<SocketAddr>, Restart;

    /// The address to advertise to peers instead of this host's own, for example behind NAT
    #[arg(long, value_name = "ADDR", env = "DFNODE_ADVERTISE", value_delimiter = ',')]
    advertise: Vec<AdvertisedAddress>, Restart;

    /// The address of the status page and metrics, or `off`; anyone who can reach it can read them [default:
    /// 127.0.0.1:65002]
    #[arg(long, value_name = "ADDR", env = "DFNODE_STATUS")]
    status: Option<ListenAddrOrOff>, Restart;

    /// This host's zone, such as a rack or a data centre; a file is transferred into each zone about once
    #[arg(long, value_name = "ZONE", env = "DFNODE_ZONE")]
    zone: Option<String>, Restart;

    /// In a Kubernetes pod, follow the labels of the host that `NODE_NAME` names, and take the zone from this one, unless --zone is set
    #[arg(long, value_name = "LABEL", env = "DFNODE_ZONE_LABEL")]
    zone_label: Option<String>, Restart;

    /// Never upload
    #[arg(long, env = "DFNODE_LEECH", bool_flag())]
    leech: Option<bool>, Restart;

    /// Send only plain blocks to peers, even on slow links
    #[arg(long, env = "DFNODE_NO_COMPRESSION", bool_flag())]
    no_compression: Option<bool> = false, LiveInCluster;

    /// Exchange blocks with peers only inside standard TLS; this needs more CPU time and rules out compression
    #[arg(long, env = "DFNODE_STANDARD_TLS", bool_flag())]
    standard_tls: Option<bool> = false, Restart;

    /// Limit the node to RATE bytes per second in each direction
    #[arg(long, value_name = "RATE", env = "DFNODE_TOTAL_LIMIT")]
    #[serde(deserialize_with = "text_or_number")]
    total_limit: Option<Rate>, LiveInCluster;

    /// Limit each download to RATE bytes per second, unless it sets its own limit
    #[arg(long, value_name = "RATE", env = "DFNODE_LOCAL_LIMIT")]
    #[serde(deserialize_with = "text_or_number")]
    local_limit: Option<Rate>, LiveInCluster;

    /// The maximum cache size, including pins, shares and files in use [default: a tenth of the disk for idle files; only
    /// the free space limits the others]
    #[arg(long, value_name = "SIZE", env = "DFNODE_CACHE_SIZE")]
    #[serde(deserialize_with = "text_or_number")]
    cache_size: Option<ByteSize>, LiveInCluster;

    /// Keep this share (`20%`) or size of the disk free, and shrink the cache when other programs fill the disk
    /// [default: 2%, at most 1 GiB, and idle files leave only for this host's own downloads]
    #[arg(long, value_name = "SHARE|SIZE", env = "DFNODE_KEEP_FREE")]
    #[serde(deserialize_with = "text_or_number")]
    keep_free: Option<Portion>, LiveInCluster;

    /// Let files that are in use, pinned or shared go below this host's own `--keep-free`, until only this much is free
    /// [default: they do not]
    #[arg(long, value_name = "SHARE|SIZE", env = "DFNODE_KEEP_FREE_IN_USE")]
    #[serde(deserialize_with = "text_or_number")]
    keep_free_in_use: Option<Portion>, LiveOnHost;

    /// Evict files that have been unused for this long [default: only when space is needed]
    #[arg(long, value_name = "TIME", env = "DFNODE_CACHE_TTL")]
    cache_ttl: Option<DurationValue>, LiveInCluster;

    /// Keep a copy of every file in the cache, instead of reading large ones from their outputs
    #[arg(long, env = "DFNODE_NO_HARD_LINKS", bool_flag())]
    no_hard_links: Option<bool> = false, Restart;

    /// On SIGTERM or Ctrl-C, serve on until the node is idle, but at most this long [default: 50s]
    #[arg(long, value_name = "TIME", env = "DFNODE_DRAIN_TIMEOUT")]
    drain_timeout: Option<DurationValue> = DurationValue(DRAIN_TIMEOUT), LiveInCluster;

    /// How many nodes may read one file from its source at once [default: 16]
    #[arg(long, value_name = "COUNT", env = "DFNODE_SOURCE_CONCURRENCY")]
    source_concurrency: Option<NonZeroU8>, Restart;

    /// Revalidate a cached file with its source if the last check is older than this [default: 1m]
    #[arg(long, value_name = "TIME", env = "DFNODE_MAX_AGE")]
    max_age: Option<DurationValue>, LiveInCluster;

    /// Limit the shares of each user of this host, as in `size=100G,ttl=30d`; `off` refuses all new shares [default:
    /// unlimited]
    #[arg(long, value_name = "LIMITS", env = "DFNODE_SHARE_LIMIT")]
    share_limit: Option<ShareLimit> = ShareLimit::default(), LiveInCluster;

    /// Limit the shares of all users together to this size, or to this part of the space that the cache can have
    /// [default: 50%]
    #[arg(long, value_name = "SHARE|SIZE", env = "DFNODE_SHARE_SPACE")]
    #[serde(deserialize_with = "text_or_number")]
    share_space: Option<Portion> = DEFAULT_SHARE_SPACE, LiveInCluster;

    /// A PEM file of certificates to trust in addition to the system's
    #[arg(long, value_name = "FILE", env = "DFNODE_CACERT")]
    cacert: Option<PathBuf>, Restart;

    /// Take files from this node of another cluster instead of their source; the first that responds is used
    #[arg(long, value_name = "URL", env = "DFNODE_PARENT", value_delimiter = ',')]
    parent: Vec<ParentUrl>, Restart;

    /// A file with the token for --parent
    #[arg(long, value_name = "FILE", env = "DFNODE_PARENT_TOKEN_FILE")]
    parent_token_file: Option<PathBuf>, Restart;

    /// Limit all that this node sends to clusters that name it with --parent to RATE bytes per second
    #[arg(long, value_name = "RATE", env = "DFNODE_CHILD_LIMIT")]
    #[serde(deserialize_with = "text_or_number")]
    child_limit: Option<Rate>, LiveInCluster;

    /// The proxy's listen address, or `off` [default: 127.0.0.1:65001]
    #[arg(long, value_name = "ADDR", env = "DFNODE_PROXY", help_heading = "Proxy")]
    proxy: Option<ListenAddrOrOff>, Restart;

    /// A second address of the proxy, for pods and other untrusted clients, which reach only --pod-upstream [default:
    /// off]
    #[arg(long, value_name = "ADDR", env = "DFNODE_POD_PROXY", help_heading = "Proxy")]
    pod_proxy: Option<ListenAddrOrOff>, Restart;

    /// Let clients of --pod-proxy reach this host, on any port unless you give one; name token servers and the targets of redirects too
    #[arg(long, value_name = "HOST[:PORT]", env = "DFNODE_POD_UPSTREAM", value_delimiter = ',', help_heading = "Proxy")]
    pod_upstream: Vec<HostPattern>, Restart;

    /// Intercept TLS connections to this host in addition to the public registries; `.example` matches that host and
    /// its subdomains
    #[arg(long, value_name = "HOST[:PORT]", env = "DFNODE_REGISTRY", value_delimiter = ',', help_heading = "Proxy")]
    registry: Vec<HostPattern>, LiveInCluster;

    /// Also share URLs that match this regular expression, not only image blobs; for https, the host must be
    /// intercepted (see --registry)
    #[arg(long, value_name = "REGEX", env = "DFNODE_PROXY_RULE", help_heading = "Proxy")]
    proxy_rule: Vec<Rule>, LiveInCluster;

    /// Fetch the whole blob even if the client requests a range or disconnects
    #[arg(long, env = "DFNODE_PREFETCH", bool_flag(), help_heading = "Proxy")]
    prefetch: Option<bool>, Restart;

    /// The upstream registry when the proxy is used as docker's mirror [default: <https://registry-1.docker.io>]
    #[arg(long, value_name = "URL", env = "DFNODE_MIRROR_UPSTREAM", help_heading = "Proxy")]
    mirror_upstream: Option<Url>, Restart;

    /// The hub behind `HF_ENDPOINT=http://127.0.0.1:65001/hf`, and of `hf://` URLs that name no other [default: <https://huggingface.co>]
    #[arg(long, value_name = "URL", env = "DFNODE_HUB_UPSTREAM", help_heading = "Proxy")]
    hub_upstream: Option<HubUrl>, LiveOnHost;

    /// Declare that --hub-upstream only mirrors Hugging Face, which then gets users' tokens for the models that the
    /// mirror lacks or refuses
    #[arg(long, env = "DFNODE_HUB_UPSTREAM_IS_MIRROR", bool_flag(), help_heading = "Proxy")]
    hub_upstream_is_mirror: Option<bool> = false, LiveOnHost;

    /// The hub behind `MODELSCOPE_ENDPOINT=http://127.0.0.1:65001/modelscope` [default: <https://modelscope.cn>]
    #[arg(long, value_name = "URL", env = "DFNODE_MODELSCOPE_UPSTREAM", help_heading = "Proxy")]
    modelscope_upstream: Option<HubUrl>, LiveOnHost;

    /// Declare that --modelscope-upstream only mirrors ModelScope
    #[arg(long, env = "DFNODE_MODELSCOPE_UPSTREAM_IS_MIRROR", bool_flag(), help_heading = "Proxy")]
    modelscope_upstream_is_mirror: Option<bool> = false, LiveOnHost;

    /// Share what S3 clients read from the store with this endpoint; most need the node to have a key for the bucket
    #[arg(long, value_name = "URL", env = "DFNODE_STORE", value_delimiter = ',', help_heading = "Proxy")]
    store: Vec<StoreUrl>, LiveInCluster;

    /// Share the files of apt, dnf, apk, pip, uv, conda, npm, Maven, Go, cargo and git-lfs; name your own https
    /// servers with --registry
    #[arg(long, env = "DFNODE_PACKAGES", bool_flag(), help_heading = "Proxy")]
    packages: Option<bool> = false, LiveInCluster;

    /// Which images and models the cluster serves while their source is down: `public`, `off`, or `all`, which gives
    /// private images to any client and trusts members with tags [default: public]
    #[arg(long, value_name = "WHICH", env = "DFNODE_OUTAGE_PULLS", help_heading = "Proxy")]
    outage_pulls: Option<OutagePulls> = OutagePulls::default(), LiveInCluster;

    /// containerd's root folder, whose layers the node offers to the cluster without keeping a copy, or `off` [default:
    /// /var/lib/containerd]
    #[arg(long, value_name = "DIR", env = "DFNODE_CONTAINERD_ROOT", help_heading = "Proxy")]
    containerd_root: Option<FolderOrOff> = FolderOrOff::of_containerd(), Restart;

    /// An http:// or https:// proxy for reaching sources and registries [default: `http_proxy` and `https_proxy`]
    #[arg(long, value_name = "URL", env = "DFNODE_UPSTREAM_PROXY", hide_env_values = true, help_heading = "Proxy")]
    upstream_proxy: Option<Url>, Restart;

    /// Bypass the upstream proxy for this host and its subdomains, for a network such as `10.0.0.0/8`, or with `*` for
    /// all [default: `no_proxy`]
    #[arg(long, value_name = "HOST[:PORT]", env = "DFNODE_UPSTREAM_DIRECT", value_delimiter = ',', help_heading = "Proxy")]
    upstream_direct: Vec<DirectRule>, Restart;

    /// This host's name in the cluster [default: the system's]
    #[arg(long, value_name = "NAME", env = "DFNODE_HOST_NAME", help_heading = "Steering")]
    host_name: Option<String>, LiveOnHost;

    /// A label by which preheats and pins choose this host, such as `gpu=h100`
    #[arg(long, value_name = "KEY=VALUE", env = "DFNODE_LABEL", value_delimiter = ',', help_heading = "Steering")]
    label: Vec<Label>, LiveOnHost;

    /// Treat this host's value of KEY as a default, which a setting of the cluster replaces
    #[arg(long, value_name = "KEY", env = "DFNODE_OVERRIDABLE", value_delimiter = ',', help_heading = "Steering")]
    overridable: Vec<String>, LiveOnHost;

    /// The public key of an admin; with one, steering the cluster needs a role [default: root on any member may steer]
    #[arg(long, value_name = "KEY", env = "DFNODE_ADMIN_KEY", value_delimiter = ',', help_heading = "Steering")]
    admin_key: Vec<PublicKey>, LiveOnHost;

    /// Let requests through the HTTP API name this source; name token servers and the targets of redirects too
    #[arg(long, value_name = "HOST[:PORT]", env = "DFNODE_API_UPSTREAM", value_delimiter = ',', help_heading = "Steering")]
    api_upstream: Vec<HostPattern>, LiveOnHost;

    /// A PEM certificate with which --status also speaks TLS, as tokens from other hosts need; it may be renewed in place
    #[arg(long, value_name = "FILE", env = "DFNODE_STATUS_CERT", help_heading = "Steering")]
    status_cert: Option<PathBuf>, Restart;

    /// The private key of --status-cert [default: in that file]
    #[arg(long, value_name = "FILE", env = "DFNODE_STATUS_KEY", help_heading = "Steering")]
    status_key: Option<PathBuf>, Restart;

    /// As `--log-format`.
    #[arg(skip)]
    log_format: Option<LogFormat> = LogFormat::default(), Restart;

    /// As `--log-level`.
    #[arg(skip)]
    log_level: Option<String> = DEFAULT_LEVEL.to_owned(), LiveInCluster;

    /// The node's own keys for stores and hubs, by name.
    #[arg(skip)]
    source: BTreeMap<String, NodeKey>, LiveOnHost;

    /// Defaults for `dfnode get`.
    #[arg(skip)]
    get: Option<GetOptions>, NoSetting;
}

impl NodeArgs {
    /// The root folder of the containerd whose layers the node offers.
    pub fn containerd_root(&self) -> Option<PathBuf> {
        let named = self.containerd_root.clone();
        named.unwrap_or_else(FolderOrOff::of_containerd).0
    }

    /// The keys of the admins.
    pub(crate) fn admins(&self) -> BTreeSet<PublicKey> {
        self.admin_key.iter().copied().collect()
    }

    /// What the proxy shares besides images.
    pub(crate) fn tools(&self) -> Tools {
        let mut tools = Tools::default();
        tools.hub.clone_from(&self.hub_upstream);
        tools.modelscope.clone_from(&self.modelscope_upstream);
        tools.stores.clone_from(&self.store);
        tools.packages = self.packages == Some(true);
        tools
    }

    /// Sets the options that a node reads only at its start.
    pub(crate) fn set_start_options(&self, options: &mut StartOptions) {
        options.standard_tls = self.standard_tls == Some(true);
        options.containerd_root = self.containerd_root();
    }

    /// Returns the live settings of a node with these values. `config` carries those that it has fields for.
    pub fn live(&self, config: &Config) -> Settings {
        let mut settings = Settings::of(config);
        settings.set_compresses(self.no_compression != Some(true));
        settings.set_writes_outputs(self.no_hard_links != Some(true));
        settings.set_shrinks_to_floor(self.keep_free.is_some());
        settings.set_idle_floor(self.keep_free.unwrap_or(Portion::Percent(0)));
        settings.set_share_space(self.share_space.unwrap_or(DEFAULT_SHARE_SPACE));
        settings.set_hub_upstream_is_mirror(self.hub_upstream_is_mirror == Some(true));
        settings
            .set_modelscope_upstream_is_mirror(self.modelscope_upstream_is_mirror == Some(true));
        settings.set_outage_pulls(self.outage_pulls.unwrap_or_default());
        settings.set_source_keys(self.source.clone());
        settings.set_same_readers(self.same_readers.iter().map(|it| it.0.clone()).collect());
        settings.set_shared_mounts(
            self.shared_mount
                .iter()
                .map(|mount| absolute(mount))
                .collect(),
        );
        settings
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::{ReloadScope, keys_with};

    /// Operators gain power over every host with each key that is added here.
    #[test]
    fn the_cluster_sets_exactly_these_keys() {
        assert_eq!(
            keys_with(ReloadScope::LiveInCluster),
            [
                "no-compression",
                "total-limit",
                "local-limit",
                "child-limit",
                "cache-size",
                "keep-free",
                "cache-ttl",
                "drain-timeout",
                "max-age",
                "share-limit",
                "share-space",
                "registry",
                "proxy-rule",
                "store",
                "packages",
                "outage-pulls",
                "log-level"
            ]
        );
    }
}
