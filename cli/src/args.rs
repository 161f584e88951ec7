//! Command-line arguments.
//!
//! These types hold the arguments as given; [`crate::config`] and the commands resolve them.

mod chart;
mod csi;
mod data_dir;
mod doctor;
mod examples;
mod exec;
pub(crate) mod foreign_flags;
mod get;
mod groups;
mod share;
mod steer;
mod view;
pub(crate) mod warnings;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgMatches, Args, Parser, Subcommand};
use dfnode_daemon::settings::{self, IgnoredQueryParams, ListenAddrOrOff};
use dfnode_engines::engine::{Engine, Mode};

pub(crate) use chart::{ChartCommand, UntaintArgs};
pub(crate) use csi::CsiArgs;
pub(crate) use data_dir::DataDirArgs;
pub(crate) use dfnode_daemon::settings::{GetOptions, LogArgs, NodeArgs, ignore_empty_variables};
pub(crate) use doctor::DoctorArgs;
pub(crate) use examples::with_examples;
pub(crate) use exec::{EnvArgs, EnvFormat, ExecArgs};
pub(crate) use get::{EmbeddedArgs, GetArgs, NetrcArgs, RemoteStoreArgs};
pub(crate) use groups::with_groups;
pub(crate) use share::ShareArgs;
pub(crate) use steer::{
    AccessCommand, AccessKeyArg, ApplyArgs, GrantedRole, JobsArgs, PinArgs, SettingArgs,
    StartJobArgs, SteerArgs, SteerCommand,
};
pub(crate) use view::{LsArgs, StatusArgs, ViewCommand};

/// Peer-to-peer file distribution: a file is read from its source once, and the hosts share it with each other.
#[derive(Debug, Parser)]
#[command(
    name = "dfnode",
    version = env!("DFNODE_VERSION"),
    propagate_version = true,
    infer_subcommands = false
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,

    #[command(flatten)]
    pub(crate) log: LogArgs,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show a small cluster at work on this machine, with its console
    Demo(DemoArgs),
    /// Run this host's node until it is stopped
    Run(Box<NodeArgs>),
    /// Download a URL
    Get(Box<GetArgs>),
    /// Run a program so that its downloads go through this host's node
    Exec(ExecArgs),
    /// Print the variables that `exec` sets, for a shell, a Dockerfile or a pod
    Env(EnvArgs),
    /// Show the status of this host's node, or with --all the cluster's health, savings and hosts
    Status(StatusArgs),
    #[command(flatten)]
    View(ViewCommand),
    /// List the node's peers
    Peers(NodeCommandArgs),
    /// List cached files and running downloads
    Tasks(NodeCommandArgs),
    /// Remove a file, folder, model or image from the cache
    Rm(RmArgs),
    #[command(flatten)]
    Steer(SteerCommand),
    /// Make the running node apply its configuration file, and say what needs a restart
    Reload(NodeCommandArgs),
    /// Generate or show a cluster key
    #[command(subcommand)]
    Key(KeyCommand),
    /// Manage the certificate authority (CA) that the proxy uses to intercept TLS connections to registries
    #[command(subcommand)]
    Ca(CaCommand),
    /// Show or write the configuration that makes a container engine pull through this host's node
    Setup(SetupArgs),
    /// Check the node, its cluster and this host's container engines, and say how to fix each problem
    Doctor(DoctorArgs),
    /// Check, print or change the settings of this host or the cluster
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Run the driver that gives Kubernetes pods models, folders and shares as volumes
    Csi(CsiArgs),
    /// Do the work of the Helm chart's own pods
    #[command(subcommand, hide = true)]
    Chart(ChartCommand),
    /// Print a shell's completion script
    Completions {
        /// The shell that loads the script
        shell: clap_complete::Shell,
    },
    /// Write the man pages into a folder
    Man {
        /// The folder, which is created if it is missing
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

/// The examples of all subcommands. Each shows those that begin with its name.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str)] = &[
    ("demo", "needs no root and no network; Ctrl-C removes it all"),
    ("run", "find peers on this network"),
    ("run --join host-a --cluster-key FILE", "join the cluster of host-a"),
    ("run --cache-size 50G --total-limit 100M", "limit disk and bandwidth"),
    ("run --store https://minio.lan --packages", "also S3 clients and pip"),
    ("get https://example.org/a.iso", "save as a.iso"),
    ("get URL -o b.iso", "choose the name"),
    ("get URL --digest-from SHA256SUMS", "verify the published checksum"),
    ("get URL --netrc", "log in with ~/.netrc"),
    ("get URL -o - | tar -xz", "unpack during the download"),
    ("get s3://BUCKET/data/ -o data", "a folder of a bucket"),
    ("get hf://OWNER/MODEL --hub-cache", "a model, for transformers"),
    ("get dfnode://team/model", "a share's newest version"),
    ("get dfnode://team/model --watch", "and each later one"),
    ("exec -- hf download OWNER/MODEL", "a model, by the hub's own tool"),
    ("exec -- pip install torch", "if the node has --packages"),
    ("env > dfnode.env", "a script for a shell to source"),
    ("env --format pod", "the lines for a pod's container"),
    ("status", "show the node, its cluster and its cache"),
    ("status --all", "is the cluster working, and what has it saved?"),
    ("status --json", "the same for scripts"),
    ("ls", "list this host's images, models and files"),
    ("ls --all llama", "which hosts hold something?"),
    ("why a.iso", "why is this download slow?"),
    ("why r.example/app:1 --host gpu-7", "the same for another host's pull"),
    ("top", "watch the cluster"),
    ("top --json", "one look, for scripts"),
    ("peers", "list the other hosts"),
    ("peers --json", "the same for scripts"),
    ("tasks", "list files, and what downloads wait for"),
    ("tasks --json", "the same for scripts"),
    ("rm https://example.org/a.iso", "remove it from this host's cache"),
    ("rm hf://org/model --cluster", "remove it from every host's cache"),
    ("rm --all", "empty this host's cache"),
    ("share out.tar", "print an address for any host"),
    ("share ckpt --name team/model", "a name's next version"),
    ("share db --replicas 2 --wait", "so that it outlasts this host"),
    ("unshare team/model", "end all its versions"),
    ("unshare ADDRESS", "end one"),
    ("shares", "list what is shared, and by whom"),
    ("shares team/model", "list a name's versions"),
    ("preheat r.example/app:1 --wait", "on all hosts, and wait"),
    ("preheat hf://OWNER/MODEL --label gpu=h100", "on the hosts with a label"),
    ("pin r.example/base:1", "always on three live hosts"),
    ("pin s3://BUCKET/data/ --every-zone", "on one host in each zone"),
    ("unpin r.example/base:1", "let the caches evict it again"),
    ("unpin 123456789", "the same by the pin's id"),
    ("apply cluster.json", "pin, block and set what it lists"),
    ("apply cluster.json --dry-run", "see what would change"),
    ("jobs", "list the pins, preheats and shares"),
    ("jobs 123456789 --cancel", "end one"),
    ("has r.example/app:1", "exit code 0 if this host has all of it"),
    ("has https://example.org/a.iso", "the same for a file"),
    ("block https://example.org/a.iso", "remove and refuse it on all hosts"),
    ("block", "list what is blocked"),
    ("unblock https://example.org/a.iso", "allow it again"),
    ("unblock example.org", "end the block of a whole source"),
    ("hosts", "list names, zones and labels"),
    ("hosts --json", "the same for scripts"),
    ("access new-key ~/.dfnode.key", "make a key"),
    ("access show-key ~/.dfnode.key", "print its public key"),
    ("access grant harbor --role operator", "print a token for a program"),
    ("access revoke harbor", "end its role"),
    ("access list", "list the keys and their roles"),
    ("access adopt --access-key new.key", "after a change of the admin keys"),
    ("audit", "who changed what, and what was refused"),
    ("audit --json", "the same for scripts"),
    ("reload", "apply the edited configuration file (as root)"),
    ("key new", "print a key for a new cluster"),
    ("key show", "print this host's key, to copy it to another host"),
    ("ca install", "make this host trust the proxy (as root)"),
    ("ca path", "show where the certificate is"),
    ("ca print > dfnode.crt", "save the certificate"),
    ("ca remove", "undo the installation (as root)"),
    ("setup containerd", "show what would change"),
    ("setup docker --write", "configure docker (as root)"),
    ("setup docker --undo", "take the change back"),
    ("doctor", "check everything (as root, to test all engines)"),
    ("doctor --all", "see whether all hosts pull through their nodes"),
    ("doctor --json", "the same for scripts; exit code 1 if a check fails"),
    ("config check", "check this host's configuration"),
    ("config check --config new.toml", "check a file before installing it"),
    ("config print", "show each setting and its origin"),
    ("config set join=host-a", "change this host's file"),
    ("config set --cluster cache-ttl=7d", "change all hosts"),
    ("config unset --cluster cache-ttl", "take that back"),
    ("config list", "list the cluster's settings"),
    ("csi --upstream huggingface.co,.hf.co", "let pods mount models (as root)"),
    ("csi --share team/model", "let them mount a share"),
    ("completions bash > ~/.dfnode.bash", "a script for .bashrc to source"),
    ("man ~/.local/share/man/man1", "install the man pages for this user"),
];

/// Arguments of `dfnode demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Become `dfnode run` with these arguments, and end with the parent process
    #[arg(long, hide = true, num_args = 1.., allow_hyphen_values = true)]
    pub(crate) node: Vec<OsString>,
}

/// Subcommands of `dfnode key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Print a new key without storing it
    New,
    /// Print the key that a node on this host would use
    Show(ShowKeyArgs),
}

/// Arguments of `dfnode key show`.
#[derive(Debug, Args)]
pub(crate) struct ShowKeyArgs {
    /// The cluster key file [default: the same as for `dfnode run`]
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_key: Option<PathBuf>,

    /// The node's data folder
    #[arg(long, value_name = "DIR", env = "DFNODE_DATA")]
    pub(crate) data: Option<PathBuf>,
}

/// Subcommands of `dfnode ca`.
#[derive(Debug, Subcommand)]
pub(crate) enum CaCommand {
    /// Create the CA if needed and add it to the system's trust store
    Install(CaArgs),
    /// Print the path of the CA certificate
    Path(CaArgs),
    /// Print the CA certificate
    Print(CaArgs),
    /// Remove the CA from the system's trust store and delete its certificate and key
    Remove(CaArgs),
}

/// Arguments of `dfnode ca`.
#[derive(Debug, Args)]
pub(crate) struct CaArgs {
    /// The node's data folder [default: the same as for `dfnode run`]
    #[arg(long, value_name = "DIR", env = "DFNODE_DATA")]
    pub(crate) data: Option<PathBuf>,
}

/// Arguments of `dfnode setup`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct SetupArgs {
    /// The container engine to configure
    #[arg(value_name = "ENGINE")]
    pub(crate) engine: Engine,

    /// Make the changes, with backups, instead of only showing them
    #[arg(long, conflicts_with = "undo")]
    pub(crate) write: bool,

    /// Take back what --write changed
    #[arg(long)]
    pub(crate) undo: bool,

    /// How the engine uses the node [default: mirror where it covers all registries, else proxy]
    #[arg(long, value_name = "MODE")]
    pub(crate) mode: Option<Mode>,

    /// The proxy's address [default: from the configuration file, else 127.0.0.1:65001]
    #[arg(long, value_name = "ADDR", env = "DFNODE_PROXY")]
    pub(crate) proxy: Option<ListenAddrOrOff>,

    /// The node's data folder [default: the same as for `dfnode run`]
    #[arg(long, value_name = "DIR", env = "DFNODE_DATA")]
    pub(crate) data: Option<PathBuf>,

    /// The folder under which the host's folders, such as /etc, are mounted
    #[arg(
        long,
        value_name = "DIR",
        default_value = "/",
        hide_default_value = true
    )]
    pub(crate) root: PathBuf,

    /// Write only in this folder of the host, containerd's certs.d; no node needs to run
    #[arg(long, value_name = "DIR")]
    pub(crate) hosts_dir: Option<PathBuf>,

    /// Keep running; undo the changes while the node does not answer, and on SIGTERM
    #[arg(long, requires_all = ["write", "hosts_dir"], conflicts_with = "undo")]
    pub(crate) watch: bool,

    /// With --watch, also undo the changes while this name does not resolve
    #[arg(long, value_name = "NAME", requires = "watch")]
    pub(crate) watch_dns: Option<String>,

    /// Without --write, fail if a change is missing. The chart's probe uses the variable, which older images ignore
    #[arg(long, hide = true, env = "DFNODE_SETUP_PROBE")]
    pub(crate) probe: bool,
}

/// Subcommands of `dfnode config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration and report all errors
    Check(Box<NodeArgs>),
    /// Print each setting that `dfnode run` would use, and where it comes from
    Print(Box<NodeArgs>),
    /// Change settings in this host's file, or with --cluster for all hosts
    Set(SettingArgs),
    /// Take back settings of this host, or with --cluster of the cluster
    Unset(SettingArgs),
    /// List the cluster's settings
    List(SteerArgs),
}

/// Arguments of `dfnode peers`, `tasks` and `reload`.
#[derive(Debug, Args)]
pub(crate) struct NodeCommandArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// Arguments of `dfnode rm`.
#[derive(Debug, Args)]
pub(crate) struct RmArgs {
    /// A name as `dfnode ls` prints it or as it was downloaded, or an id from `dfnode tasks`
    #[arg(value_name = "NAME|ID", required_unless_present = "all")]
    pub(crate) what: Option<crate::value_parsers::RemoveTarget>,

    /// Empty this host's cache, except for files in use and, unless you are root, other users' private files
    #[arg(long, conflicts_with_all = ["what", "cluster", "filter", "tag"])]
    pub(crate) all: bool,

    /// Remove it from every node of the cluster; for a URL without --tag, every copy, whatever its tag, query or
    /// login
    #[arg(long)]
    pub(crate) cluster: bool,

    /// The --filter that the download used
    #[arg(long, value_name = "K1&K2", value_parser = settings::filter)]
    pub(crate) filter: Option<IgnoredQueryParams>,

    /// The --tag that the download used
    #[arg(
        long,
        value_name = "TAG",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) tag: String,

    #[command(flatten)]
    pub(crate) key: AccessKeyArg,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// Returns the matches of the innermost subcommand.
pub(crate) fn leaf(matches: &ArgMatches) -> &ArgMatches {
    match matches.subcommand() {
        Some((_, inner)) => leaf(inner),
        None => matches,
    }
}
