//! Arguments of `dfnode doctor`.

use std::path::PathBuf;

use clap::Args;
use dfnode_engines::engine::Engine;

use super::DataDirArgs;

/// Arguments of `dfnode doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Instead, show the whole cluster's problems, and which pulls have come through each host's node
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
    #[arg(long, value_name = "DIR", env = "DFNODE_HOST_ROOT")]
    pub(crate) root: Option<PathBuf>,

    /// Check only containerd, as `dfnode setup --hosts-dir` configures it
    #[arg(long, value_name = "DIR", env = "DFNODE_HOSTS_DIR")]
    pub(crate) hosts_dir: Option<PathBuf>,

    /// Do not check this engine; can be repeated
    #[arg(long, value_name = "ENGINE", value_delimiter = ',')]
    pub(crate) skip: Vec<Engine>,
}
