//! Arguments of `dfnode get`.

use std::num::NonZeroU8;
use std::path::PathBuf;

use clap::{ArgAction, Args};
use dfnode_credentials::Options;
use dfnode_daemon::settings::{GetOptions, JoinAddress};
use dfnode_node::get::Auth;
use dfnode_node::source::known_schemes;
use glob::Pattern;
use url::Url;

use crate::checksum::Checksum;
use crate::exit;
use crate::value_parsers::{self, Range};

/// What to download, and how.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = exit::HELP)]
pub(crate) struct GetArgs {
    #[arg(
        value_name = "URL",
        required_unless_present = "input",
        value_parser = value_parsers::source_url,
        help = format!("What to download: {}, or any scheme for which PATH has dfnode-source-SCHEME", known_schemes())
    )]
    pub(crate) urls: Vec<Url>,

    /// The output file, or `-` for stdout; for several files, their folder [default: the last segment of the URL's path,
    /// in the current folder]
    #[arg(short, long, value_name = "FILE|DIR")]
    pub(crate) output: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) netrc: NetrcArgs,

    /// Send headers to the source: `@FILE` reads one per line, `@-` reads stdin, and `K: V` sets one directly (visible
    /// to all users in the process list); can be repeated
    #[arg(short = 'H', long, value_name = "@FILE|K: V")]
    pub(crate) header: Vec<String>,

    /// A TLS client certificate for the source, in PEM; the file may hold its key too
    #[arg(short = 'E', long, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,

    /// The private key of --cert, in PEM and without a passphrase
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,

    /// Verify the file against this digest: sha256:HEX or only the digits; also sha512, sha384, sha1, blake3, md5, crc32
    #[arg(long, value_name = "DIGEST")]
    pub(crate) digest: Option<Checksum>,

    /// Verify the file against this MD5 digest
    #[arg(long, value_name = "HEX", conflicts_with = "digest", value_parser = Checksum::md5)]
    pub(crate) md5: Option<Checksum>,

    /// Read the digest from a checksum file: `SHA256SUMS` next to the URL, another URL, the local file `./SHA256SUMS`,
    /// or `-` for stdin
    #[arg(long, value_name = "URL|FILE", conflicts_with_all = ["digest", "md5"])]
    pub(crate) digest_from: Option<String>,

    /// Download only bytes A to B (inclusive, counted from 0); `A-` reads to the end
    #[arg(long, value_name = "A-B", conflicts_with_all = ["digest", "md5", "digest_from"])]
    pub(crate) range: Option<Range>,

    /// Use only peers and the local cache, never the source
    #[arg(long, conflicts_with = "source_only")]
    pub(crate) no_source: bool,

    /// Use only the source, ignoring peers and the local cache
    #[arg(long)]
    pub(crate) source_only: bool,

    #[command(flatten)]
    pub(crate) options: GetOptions,

    #[command(flatten)]
    pub(crate) folder: FolderArgs,

    #[command(flatten)]
    pub(crate) share: WatchArgs,

    #[command(flatten)]
    pub(crate) store: RemoteStoreArgs,

    #[command(flatten)]
    pub(crate) node: EmbeddedArgs,
}

/// The options for several files.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Folders and lists")]
pub(crate) struct FolderArgs {
    /// Download all files below the URL; a repository, and a store's URL that ends in `/`, need no flag
    #[arg(short, long)]
    pub(crate) recursive: bool,

    /// Read URLs from this file, one per line, or from stdin with `-`
    #[arg(short, long, value_name = "FILE", alias = "input-file")]
    pub(crate) input: Option<PathBuf>,

    /// Download only files and folders whose path matches, such as `*.json`; can be repeated
    #[arg(long, value_name = "GLOB", value_parser = crate::value_parsers::pattern)]
    pub(crate) include: Vec<Pattern>,

    /// Skip files and folders whose path matches; can be repeated
    #[arg(long, value_name = "GLOB", value_parser = crate::value_parsers::pattern)]
    pub(crate) exclude: Vec<Pattern>,

    /// Print the files and their sizes instead of downloading them
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Save an `hf://` URL in the cache of Hugging Face's libraries, which -o or `HF_HUB_CACHE` may name
    #[arg(long)]
    pub(crate) hub_cache: bool,

    /// How many files to download at once [default: 64]
    #[arg(long = "files-at-once", value_name = "COUNT")]
    pub(crate) parallel: Option<NonZeroU8>,
}

/// The options for the name of a share.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Shares")]
pub(crate) struct WatchArgs {
    /// Keep running, and replace the output in one step with each new version of the name
    #[arg(long)]
    pub(crate) watch: bool,

    /// Run this shell command after each version, with `DFNODE_OUTPUT` and `DFNODE_ADDRESS` set
    #[arg(long, value_name = "COMMAND", requires = "watch")]
    pub(crate) exec: Option<String>,

    /// With --exec, go on following the name when another user has taken it over
    #[arg(long, requires = "exec")]
    pub(crate) any_owner: bool,
}

/// The options that override a vendor's usual variables and files.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Stores and hubs")]
pub(crate) struct RemoteStoreArgs {
    /// The store's or hub's server [default: `AWS_ENDPOINT_URL`, `HF_ENDPOINT` and their like, then the vendor's]
    #[arg(long, value_name = "URL", alias = "endpoint-url")]
    pub(crate) endpoint: Option<String>,

    /// The bucket's region [default: `AWS_REGION` and its like]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<String>,

    /// A hub's branch, tag or commit, or the version of a store's object
    #[arg(long, value_name = "NAME", alias = "version-id")]
    pub(crate) revision: Option<String>,

    /// Do not look for credentials, for example for a public bucket
    #[arg(long, alias = "no-sign-request")]
    pub(crate) anonymous: bool,

    /// A credential from the flags of `dfget`.
    #[arg(skip)]
    pub(crate) auth: Option<Auth>,

    /// Google's key file, from the flags of `dfget`.
    #[arg(skip)]
    pub(crate) key_file: Option<String>,
}

impl RemoteStoreArgs {
    pub(crate) fn options(&self) -> Options {
        Options {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            revision: self.revision.clone(),
            anonymous: self.anonymous,
            instance_metadata: false,
            auth: self.auth.clone(),
            key_file: self.key_file.clone(),
        }
    }
}

impl GetArgs {
    /// The digest that `--digest` or `--md5` gives.
    pub(crate) fn checksum(&self) -> Option<&Checksum> {
        self.digest.as_ref().or(self.md5.as_ref())
    }
}

/// The netrc options, named as in curl. They keep passwords out of the process list.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct NetrcArgs {
    /// Read the user and password for the source from ~/.netrc, or from the file that NETRC names
    #[arg(short = 'n', long)]
    pub(crate) netrc: bool,

    /// Like --netrc, but read this file
    #[arg(long, value_name = "FILE")]
    pub(crate) netrc_file: Option<PathBuf>,

    /// Like --netrc, but the file may be missing, and a password in the URL takes precedence
    #[arg(long)]
    pub(crate) netrc_optional: bool,
}

/// Selects the node to use, and configures the embedded node that `get` or `exec` starts if none is running.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Node")]
pub(crate) struct EmbeddedArgs {
    /// The node's data folder [default: the user's, then /var/lib/dfnode; env: `DFNODE_DATA`]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,

    /// If no node runs on this host: join the cluster through this member [default: under `srun`, its first host]
    #[arg(long, value_name = "HOST[:PORT]", action = ArgAction::Append)]
    pub(crate) join: Vec<JoinAddress>,

    /// If no node runs on this host: the cluster key file [default: the same as for `dfnode run`]
    #[arg(long, value_name = "FILE")]
    pub(crate) cluster_key: Option<PathBuf>,

    /// The configuration file [default: /etc/dfnode/dfnode.toml, if there is one]
    #[arg(long, value_name = "FILE", env = "DFNODE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
}
