//! Arguments of `dfnode doctor`.

use std::path::PathBuf;

use clap::Args;

use super::DataDirArgs;

/// Arguments of `dfnode doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Instead, say for every host of the cluster whether its pulls come through its node
    #[arg(long)]
    pub(crate) all: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,

    /// The node's configuration file [default: the same as for `dfnode run`]
    #[arg(long, value_name = "FILE", env = "DFNODE_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Read the engines' configuration under this folder, and pull nothing
    #[arg(long, value_name = "DIR")]
    pub(crate) root: Option<PathBuf>,
}
