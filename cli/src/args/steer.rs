//! Arguments of the commands that steer the cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use dfnode_cluster::Label;
use dfnode_daemon::settings::DurationValue;
use dfnode_source::share::Name;
use glob::Pattern;

use super::{DataDirArgs, NetrcArgs, RemoteStoreArgs, ShareArgs};
use crate::value_parsers;

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum SteerCommand {
    /// Make a file or folder available on every host, without a server
    Share(Box<ShareArgs>),
    /// End a share; the hosts remove their copies
    Unshare {
        /// A name with all its versions, or one version as `NAME@LABEL` or by its address
        #[arg(value_name = "NAME|ADDRESS")]
        share: String,

        /// The name whose version to end, if several have the address
        #[arg(long, value_name = "NAME")]
        name: Option<Name>,

        /// The secret file that was given to `share --owner-key`
        #[arg(long, value_name = "FILE")]
        owner_key: Option<PathBuf>,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// List the cluster's shares
    Shares {
        /// Only this one; the exit code is 4 if it is not shared
        #[arg(value_name = "NAME|ADDRESS")]
        share: Option<String>,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// Bring images, files or folders to hosts before they are needed
    Preheat(Box<StartJobArgs>),
    /// Keep images, files or folders on hosts, also on those that join later
    Pin {
        #[command(flatten)]
        job: Box<StartJobArgs>,

        #[command(flatten)]
        pin: PinArgs,
    },
    /// End a pin; its files stay in the caches until they are evicted
    Unpin {
        /// The pin's id, or what was pinned
        #[arg(value_name = "ID|IMAGE|URL")]
        job: String,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// List the cluster's pins, preheats and shares, or show or cancel one
    Jobs(JobsArgs),
    /// Check that this host has all of an image, model, folder, file or job; exit with 0 if so, 4 if not
    Has {
        /// What to look for; if a tag was pinned or preheated, the digest from that job is used
        #[arg(value_name = "IMAGE|URL|ID")]
        name: String,

        /// Wait until this host has all of it, even while the node or the source is down
        #[arg(long)]
        wait: bool,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// Make every host remove and refuse something, or list what is blocked
    Block {
        /// A URL, a folder's URL that ends in `/`, a model, an image, a share, a digest, or a source's `HOST[:PORT]`
        #[arg(value_name = "NAME|DIGEST|SOURCE")]
        rule: Option<String>,

        /// The reason that clients see when their download is refused
        #[arg(long, value_name = "TEXT", requires = "rule")]
        reason: Option<String>,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// End a block
    Unblock {
        /// What was blocked
        #[arg(value_name = "NAME|DIGEST|SOURCE")]
        rule: String,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// Apply the pins, blocks and settings in a file to the cluster; those made by hand are kept
    Apply(ApplyArgs),
    /// List the cluster's hosts with their names, zones and labels
    Hosts(SteerArgs),
    /// Manage the keys and tokens that may steer the cluster
    #[command(subcommand)]
    Access(AccessCommand),
    /// Show the changes that this host has accepted, and the attempts that it has refused
    Audit(SteerArgs),
}

/// What only a pin takes.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct PinArgs {
    /// Let clusters that name this one as their parent have these files, even if they need a login
    #[arg(long, help_heading = "Hosts")]
    pub(crate) export: bool,

    /// While a hub is down, give its gated and private files to the tokens that it has accepted within this time, such as `7d`
    #[arg(long, value_name = "DURATION", help_heading = "Outages")]
    pub(crate) keep_access: Option<DurationValue>,
}

/// What all these commands take.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Node")]
pub(crate) struct SteerArgs {
    #[command(flatten)]
    pub(crate) key: AccessKeyArg,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// The user's key.
#[derive(Debug, Clone, Args)]
pub(crate) struct AccessKeyArg {
    /// The file of your key or token; the variable may also hold the token itself [default: none; root needs no key in a
    /// cluster without admin keys]
    #[arg(
        long,
        value_name = "FILE",
        env = "DFNODE_ACCESS_KEY",
        hide_env_values = true
    )]
    pub(crate) access_key: Option<PathBuf>,
}

/// Arguments of `dfnode preheat` and `pin`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct StartJobArgs {
    /// Images as docker names them, and URLs of files or folders as `get` takes them
    #[arg(value_name = "IMAGE|URL", required = true)]
    pub(crate) names: Vec<String>,

    /// Show the progress until all hosts are ready; the job continues if you interrupt the command
    #[arg(long)]
    pub(crate) wait: bool,

    /// The images' platform, such as `linux/arm64`, or `all`; can be repeated [default: this host's]
    #[arg(long, value_name = "PLATFORM", value_delimiter = ',')]
    pub(crate) platform: Vec<String>,

    /// Take all files below a web server's URL; a repository, and a store's URL that ends in `/`, need no flag
    #[arg(short, long)]
    pub(crate) recursive: bool,

    /// In folders, take only the paths that match, such as `*.json`; can be repeated
    #[arg(long, value_name = "GLOB", value_parser = value_parsers::pattern)]
    pub(crate) include: Vec<Pattern>,

    /// In folders, skip the paths that match; can be repeated
    #[arg(long, value_name = "GLOB", value_parser = value_parsers::pattern)]
    pub(crate) exclude: Vec<Pattern>,

    /// Send headers to the sources of URLs, as for `get`; images use docker's logins
    #[arg(short = 'H', long, value_name = "@FILE|K: V")]
    pub(crate) header: Vec<String>,

    /// Also ask the cloud's metadata service for this host's role, as for `get`
    #[arg(long, env = "DFNODE_INSTANCE_METADATA", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) instance_metadata: bool,

    #[command(flatten)]
    pub(crate) netrc: NetrcArgs,

    /// A number of hosts, `all`, or a list of host names [default: all; for a pin without --label or --zone, 3]
    #[arg(long, value_name = "N|all|NAME,…", help_heading = "Hosts")]
    pub(crate) hosts: Option<String>,

    /// Only hosts with this label; can be repeated
    #[arg(
        long,
        value_name = "KEY=VALUE",
        value_parser = Label::of_selector,
        value_delimiter = ',',
        help_heading = "Hosts"
    )]
    pub(crate) label: Vec<Label>,

    /// Only hosts in this zone
    #[arg(long, value_name = "ZONE", help_heading = "Hosts")]
    pub(crate) zone: Option<String>,

    /// One host in every zone, or as many as --hosts says
    #[arg(long, conflicts_with = "zone", help_heading = "Hosts")]
    pub(crate) every_zone: bool,

    #[command(flatten)]
    pub(crate) store: RemoteStoreArgs,

    #[command(flatten)]
    pub(crate) common: SteerArgs,
}

/// Arguments of `dfnode apply`.
#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// YAML or JSON with `owner`, `pins`, `blocks` and `settings`; that owner's earlier entries are removed unless the file lists them
    pub(crate) file: PathBuf,

    /// Keep running, try again what has failed, and restore what is removed or lost
    #[arg(long, group = "mode")]
    pub(crate) watch: bool,

    /// Only print what would change; the exit code is 1 if anything would
    #[arg(long, group = "mode")]
    pub(crate) dry_run: bool,

    /// Only look for mistakes in the file, without a node
    #[arg(long, group = "mode")]
    pub(crate) check: bool,

    #[command(flatten)]
    pub(crate) key: AccessKeyArg,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// Arguments of `dfnode jobs`.
#[derive(Debug, Args)]
pub(crate) struct JobsArgs {
    /// Show this job, with its hosts
    #[arg(value_name = "ID|IMAGE|URL")]
    pub(crate) job: Option<String>,

    /// Show its progress until all hosts are ready
    #[arg(long, requires = "job")]
    pub(crate) wait: bool,

    /// End it
    #[arg(long, requires = "job", conflicts_with = "wait")]
    pub(crate) cancel: bool,

    #[command(flatten)]
    pub(crate) common: SteerArgs,
}

/// Subcommands of `dfnode access`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Make a key for yourself, and print its public key
    NewKey {
        /// The file for the secret, which must not exist
        file: PathBuf,
    },
    /// Print the public key of a key
    ShowKey {
        /// The file of the secret
        file: PathBuf,
    },
    /// Give a role to a person's key, or print a new token with that role
    Grant {
        /// Who gets the role
        name: String,

        /// A preheater can only preheat; a viewer can read; an operator can also preheat, pin, block, remove and configure
        #[arg(long, value_name = "ROLE")]
        role: GrantedRole,

        /// The person's public key [default: make a token]
        #[arg(long, value_name = "KEY")]
        public_key: Option<String>,

        /// End the role after this time, such as `90d` [default: never]
        #[arg(long, value_name = "TIME")]
        expires: Option<DurationValue>,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// Revoke a role permanently; the key's pins, blocks and settings are kept and become yours
    Revoke {
        /// The name under which the role was granted
        name: String,

        /// Also discard the changes made with this key, for example if it was stolen
        #[arg(long)]
        discard: bool,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// List this host's admin keys and the cluster's roles
    List(SteerArgs),
    /// Sign the pins, blocks, settings and roles with a new admin key: before you set the first, or after a change
    Adopt(SteerArgs),
}

/// The roles that can be granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum GrantedRole {
    Preheater,
    Viewer,
    Operator,
}

/// Arguments of `dfnode config set` and `unset`.
#[derive(Debug, Args)]
pub(crate) struct SettingArgs {
    /// For `set`, KEY=VALUE, such as `total-limit=100M` or `join=peer-a,peer-b`; for `unset`, the key
    #[arg(value_name = "SETTING", required = true)]
    pub(crate) settings: Vec<String>,

    /// The configuration file [default: /etc/dfnode/dfnode.toml]
    #[arg(long, value_name = "FILE", env = "DFNODE_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Change one live setting for every host that does not set the key itself, instead of this host's file
    #[arg(long)]
    pub(crate) cluster: bool,

    /// Only for the hosts in this zone
    #[arg(long, value_name = "ZONE", requires = "cluster")]
    pub(crate) zone: Option<String>,

    #[command(flatten)]
    pub(crate) common: SteerArgs,
}
