//! The argument that names a node's folder.

use std::path::PathBuf;

use clap::Args;

/// Selects a node on this host.
#[derive(Debug, Clone, Args)]
pub(crate) struct DataDirArgs {
    /// The node's data folder [default: the user's, then /var/lib/dfnode; env: `DFNODE_DATA`]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
}
