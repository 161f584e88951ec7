//! Node settings. Flags, environment variables and configuration keys share the same names.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::PathBuf;

use clap::Args;
use dfnode_cluster::{Label, PublicKey};
use dfnode_node::OutagePulls;
use dfnode_node::limits::ByteSize;
use dfnode_node::outbound::DirectRule;
use dfnode_node::parent::ParentUrl;
use dfnode_node::source::NodeKey;
use dfnode_proxy::{HostPattern, HubUrl, Rule, StoreUrl};
use serde::{Deserialize, Serialize};
use url::Url;

use super::bool_flag::BoolFlag as _;
use super::folder::FolderOrOff;
use super::{GetOptions, LogFormat};
use crate::keep_free::KeepFree;
use crate::rate::{Rate, text_or_number};
use crate::value_parsers::{Advertised, Endpoint, Span, StatusAddr};

/// All settings of a node. Each is optional; `config print` shows the defaults.
#[derive(Debug, Clone, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[command(next_help_heading = "Node")]
pub(crate) struct NodeArgs {
    /// Join the cluster through this member; all addresses of a name are used
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "DFNODE_JOIN",
        value_delimiter = ','
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) join: Vec<Endpoint>,

    /// A file of members to join, one per line; it is reloaded when it changes
    #[arg(long, value_name = "FILE", env = "DFNODE_JOIN_FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) join_file: Option<PathBuf>,

    /// A mount that is the same on every host, such as a NAS; its `file://` URLs are shared
    #[arg(
        long,
        value_name = "DIR",
        env = "DFNODE_SHARED_MOUNT",
        value_delimiter = ','
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared_mount: Vec<PathBuf>,

    /// Do not discover members on the local network with mDNS
    #[arg(long, env = "DFNODE_NO_MDNS", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_mdns: Option<bool>,

    /// Run without a cluster key: any host that connects from a private address can join
    #[arg(long, env = "DFNODE_OPEN", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) open: Option<bool>,

    /// The cluster key file [default: the key in `DFNODE_CLUSTER_KEY`, then DATA/cluster.key, then
    /// /etc/dfnode/cluster.key]
    #[arg(long, value_name = "FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_key: Option<PathBuf>,

    /// The configuration file [default: /etc/dfnode/dfnode.toml, if there is one]
    #[arg(long, value_name = "FILE", env = "DFNODE_CONFIG")]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,

    /// The node's data folder [default: /var/lib/dfnode for root, else ~/.local/share/dfnode]
    #[arg(long, value_name = "DIR", env = "DFNODE_DATA")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<PathBuf>,

    /// Also offer the control socket in this folder, for containers that mount it and name it in `DFNODE_DATA`
    #[arg(long, value_name = "DIR", env = "DFNODE_EXTRA_SOCKET")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) extra_socket: Option<PathBuf>,

    /// The UDP and TCP address for peers [default: port 65000 on all addresses; a free port for a node started by
    /// `get`]
    #[arg(long, value_name = "ADDR", env = "DFNODE_LISTEN")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) listen: Option<SocketAddr>,

    /// The address to advertise to peers instead of this host's own, for example behind NAT
    #[arg(
        long,
        value_name = "ADDR",
        env = "DFNODE_ADVERTISE",
        value_delimiter = ','
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) advertise: Vec<Advertised>,

    /// The address of the status page and metrics, or `off`; anyone who can reach it can read them [default:
    /// 127.0.0.1:65002]
    #[arg(long, value_name = "ADDR", env = "DFNODE_STATUS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<StatusAddr>,

    /// This host's zone, such as a rack or a data centre; a file is transferred into each zone about once
    #[arg(long, value_name = "ZONE", env = "DFNODE_ZONE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone: Option<String>,

    /// In a Kubernetes pod, take the zone from this label of the host that `NODE_NAME` names, unless --zone is set
    #[arg(long, value_name = "LABEL", env = "DFNODE_ZONE_LABEL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) zone_label: Option<String>,

    /// Never upload
    #[arg(long, env = "DFNODE_LEECH", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) leech: Option<bool>,

    /// Send only plain blocks to peers, even on slow links
    #[arg(long, env = "DFNODE_NO_COMPRESSION", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_compression: Option<bool>,

    /// Exchange blocks with peers only inside standard TLS; this needs more CPU time and rules out compression
    #[arg(long, env = "DFNODE_STANDARD_TLS", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) standard_tls: Option<bool>,

    /// Limit the node to RATE bytes per second in each direction
    #[arg(long, value_name = "RATE", env = "DFNODE_TOTAL_LIMIT")]
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text_or_number"
    )]
    pub(crate) total_limit: Option<Rate>,

    /// Limit each download to RATE bytes per second, unless it sets its own limit
    #[arg(long, value_name = "RATE", env = "DFNODE_LOCAL_LIMIT")]
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text_or_number"
    )]
    pub(crate) local_limit: Option<Rate>,

    /// The maximum cache size, including files in use [default: a tenth of the disk; files in use may exceed that if
    /// there is plenty of free space]
    #[arg(long, value_name = "SIZE", env = "DFNODE_CACHE_SIZE")]
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text_or_number"
    )]
    pub(crate) cache_size: Option<ByteSize>,

    /// Keep this share (`20%`) or size of the disk free, and shrink the cache when other programs fill the disk
    /// [default: only stop growing at 2%, at most 1 GiB]
    #[arg(long, value_name = "SHARE|SIZE", env = "DFNODE_KEEP_FREE")]
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text_or_number"
    )]
    pub(crate) keep_free: Option<KeepFree>,

    /// Evict files that have been unused for this long [default: only when space is needed]
    #[arg(long, value_name = "TIME", env = "DFNODE_CACHE_TTL")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cache_ttl: Option<Span>,

    /// Keep a copy of every file in the cache, instead of reading large ones from their outputs
    #[arg(long, env = "DFNODE_NO_HARD_LINKS", bool_flag())]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) no_hard_links: Option<bool>,

    /// On SIGTERM or Ctrl-C, give pulls and downloads under way this long to finish [default: 20s]
    #[arg(long, value_name = "TIME", env = "DFNODE_DRAIN_TIMEOUT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) drain_timeout: Option<Span>,

    /// How many nodes may read one file from its source at once [default: 16]
    #[arg(long, value_name = "COUNT", env = "DFNODE_SOURCE_CONCURRENCY")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_concurrency: Option<NonZeroU8>,

    /// Revalidate a cached file with its source if the last check is older than this [default: 1m]
    #[arg(long, value_name = "TIME", env = "DFNODE_MAX_AGE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_age: Option<Span>,

    /// A PEM file of certificates to trust in addition to the system's
    #[arg(long, value_name = "FILE", env = "DFNODE_CACERT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cacert: Option<PathBuf>,

    /// Take files from this node of another cluster instead of their source; the first that responds is used
    #[arg(long, value_name = "URL", env = "DFNODE_PARENT", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) parent: Vec<ParentUrl>,

    /// A file with the token for --parent
    #[arg(long, value_name = "FILE", env = "DFNODE_PARENT_TOKEN_FILE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent_token_file: Option<PathBuf>,

    /// Limit all that this node sends to clusters that name it with --parent to RATE bytes per second
    #[arg(long, value_name = "RATE", env = "DFNODE_CHILD_LIMIT")]
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "text_or_number"
    )]
    pub(crate) child_limit: Option<Rate>,

    /// The proxy's listen address, or `off` [default: 127.0.0.1:65001]
    #[arg(
        long,
        value_name = "ADDR",
        env = "DFNODE_PROXY",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<StatusAddr>,

    /// A second address of the proxy, for pods and other untrusted clients, which reach only --pod-upstream [default:
    /// off]
    #[arg(
        long,
        value_name = "ADDR",
        env = "DFNODE_POD_PROXY",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pod_proxy: Option<StatusAddr>,

    /// Let clients of --pod-proxy reach this host, on any port unless you give one; name token servers and the targets of redirects too
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "DFNODE_POD_UPSTREAM",
        value_delimiter = ',',
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) pod_upstream: Vec<HostPattern>,

    /// Intercept TLS connections to this host in addition to the public registries; `.example` matches that host and
    /// its subdomains
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "DFNODE_REGISTRY",
        value_delimiter = ',',
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) registry: Vec<HostPattern>,

    /// Also share URLs that match this regular expression, not only image blobs; for https, the host must be
    /// intercepted (see --registry)
    #[arg(
        long,
        value_name = "REGEX",
        env = "DFNODE_PROXY_RULE",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) proxy_rule: Vec<Rule>,

    /// Fetch the whole blob even if the client requests a range or disconnects
    #[arg(long, env = "DFNODE_PREFETCH", bool_flag(), help_heading = "Proxy")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefetch: Option<bool>,

    /// The upstream registry when the proxy is used as docker's mirror [default: <https://registry-1.docker.io>]
    #[arg(
        long,
        value_name = "URL",
        env = "DFNODE_MIRROR_UPSTREAM",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mirror_upstream: Option<Url>,

    /// The hub behind `HF_ENDPOINT=http://127.0.0.1:65001/hf` [default: <https://huggingface.co>]
    #[arg(
        long,
        value_name = "URL",
        env = "DFNODE_HUB_UPSTREAM",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) hub_upstream: Option<HubUrl>,

    /// The hub behind `MODELSCOPE_ENDPOINT=http://127.0.0.1:65001/modelscope` [default: <https://modelscope.cn>]
    #[arg(
        long,
        value_name = "URL",
        env = "DFNODE_MODELSCOPE_UPSTREAM",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) modelscope_upstream: Option<HubUrl>,

    /// Share what S3 clients read from the store with this endpoint; most need the node to have a key for the bucket
    #[arg(
        long,
        value_name = "URL",
        env = "DFNODE_STORE",
        value_delimiter = ',',
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) store: Vec<StoreUrl>,

    /// Share the files of apt, dnf, apk, pip, uv, conda, npm, Maven, Go, cargo and git-lfs; name your own https
    /// servers with --registry
    #[arg(long, env = "DFNODE_PACKAGES", bool_flag(), help_heading = "Proxy")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) packages: Option<bool>,

    /// Which images and models the cluster serves while their source is down: `public`, `off`, or `all`, which gives
    /// private images to any client and trusts members with tags [default: public]
    #[arg(
        long,
        value_name = "WHICH",
        env = "DFNODE_OUTAGE_PULLS",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outage_pulls: Option<OutagePulls>,

    /// containerd's root folder, whose layers the node offers to the cluster without keeping a copy, or `off` [default:
    /// /var/lib/containerd]
    #[arg(
        long,
        value_name = "DIR",
        env = "DFNODE_CONTAINERD_ROOT",
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) containerd_root: Option<FolderOrOff>,

    /// An http:// or https:// proxy for reaching sources and registries [default: `http_proxy` and `https_proxy`]
    #[arg(
        long,
        value_name = "URL",
        env = "DFNODE_UPSTREAM_PROXY",
        hide_env_values = true,
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) upstream_proxy: Option<Url>,

    /// Bypass the upstream proxy for this host and its subdomains, for a network such as `10.0.0.0/8`, or with `*` for
    /// all [default: `no_proxy`]
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "DFNODE_UPSTREAM_DIRECT",
        value_delimiter = ',',
        help_heading = "Proxy"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) upstream_direct: Vec<DirectRule>,

    /// This host's name in the cluster [default: the system's]
    #[arg(
        long,
        value_name = "NAME",
        env = "DFNODE_HOST_NAME",
        help_heading = "Steering"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) host_name: Option<String>,

    /// A label by which preheats and pins choose this host, such as `gpu=h100`
    #[arg(
        long,
        value_name = "KEY=VALUE",
        env = "DFNODE_LABEL",
        value_delimiter = ',',
        help_heading = "Steering"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) label: Vec<Label>,

    /// The public key of an admin; with one, steering the cluster needs a role [default: root on any member may steer]
    #[arg(
        long,
        value_name = "KEY",
        env = "DFNODE_ADMIN_KEY",
        value_delimiter = ',',
        help_heading = "Steering"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) admin_key: Vec<PublicKey>,

    /// Let requests through the HTTP API name this source; name token servers and the targets of redirects too
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        env = "DFNODE_API_UPSTREAM",
        value_delimiter = ',',
        help_heading = "Steering"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) api_upstream: Vec<HostPattern>,

    /// A PEM certificate with which --status also speaks TLS, as tokens from other hosts need; it may be renewed in place
    #[arg(
        long,
        value_name = "FILE",
        env = "DFNODE_STATUS_CERT",
        help_heading = "Steering"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status_cert: Option<PathBuf>,

    /// The private key of --status-cert [default: in that file]
    #[arg(
        long,
        value_name = "FILE",
        env = "DFNODE_STATUS_KEY",
        help_heading = "Steering"
    )]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status_key: Option<PathBuf>,

    /// As `--log-format`.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log_format: Option<LogFormat>,

    /// As `--log-level`.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) log_level: Option<String>,

    /// The node's own keys for stores and hubs, by name.
    #[arg(skip)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) source: BTreeMap<String, NodeKey>,

    /// Defaults for `dfnode get`.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) get: Option<GetOptions>,
}
