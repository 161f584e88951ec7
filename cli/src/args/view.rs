//! Arguments of the commands that look at the whole cluster.

use clap::{Args, Subcommand};

use super::SteerArgs;

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum ViewCommand {
    /// List cached images, models, folders and files by name, and the hosts that hold them
    Ls(LsArgs),
    /// Explain a running or recent download: what it waits for, its rates, its limit and its errors
    Why {
        /// A URL or an image, a part of one, or an id from `dfnode top`
        #[arg(value_name = "NAME")]
        name: String,

        /// Explain this host's download [default: the latest on any host]
        #[arg(long, value_name = "NAME")]
        host: Option<String>,

        /// List the running and the last files of a folder, model or image
        #[arg(long)]
        files: bool,

        #[command(flatten)]
        common: SteerArgs,
    },
    /// Watch the cluster's health, traffic and downloads; if the output is a pipe, print them once
    Top(SteerArgs),
}

/// Arguments of `dfnode status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show the whole cluster: what is wrong, what it has saved, and its hosts
    #[arg(long)]
    pub(crate) all: bool,

    /// Exit with 1 if a problem is an error
    #[arg(long)]
    pub(crate) check: bool,

    #[command(flatten)]
    pub(crate) common: SteerArgs,
}

/// Arguments of `dfnode ls`.
#[derive(Debug, Args)]
pub(crate) struct LsArgs {
    /// List only names that contain this
    #[arg(value_name = "TEXT")]
    pub(crate) search: Option<String>,

    /// List the caches of all hosts
    #[arg(long)]
    pub(crate) all: bool,

    /// List another host's cache
    #[arg(long, value_name = "NAME", conflicts_with = "all")]
    pub(crate) host: Option<String>,

    /// List the files or layers of one row
    #[arg(long, value_name = "NAME")]
    pub(crate) within: Option<String>,

    #[command(flatten)]
    pub(crate) common: SteerArgs,
}
