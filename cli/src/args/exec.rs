//! Arguments of `dfnode exec` and `dfnode env`.

use std::ffi::OsString;

use clap::{Args, ValueEnum};

use super::{DataDirArgs, EmbeddedArgs};

/// Arguments of `dfnode exec`.
#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    /// The program and its arguments; its exit code is that of `exec`
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,

    /// Print no summary at the end
    #[arg(short, long)]
    pub(crate) quiet: bool,

    #[command(flatten)]
    pub(crate) node: EmbeddedArgs,
}

/// Arguments of `dfnode env`.
#[derive(Debug, Args)]
pub(crate) struct EnvArgs {
    /// What to print
    #[arg(long, value_name = "FORMAT", default_value = "shell")]
    pub(crate) format: EnvFormat,

    /// Where the container reaches the node [default: for a pod dfnode-proxy.kube-system:65003, else the proxy's
    /// address]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) address: Option<String>,

    /// Where the container has the output of `--format bundle`; without it a container gets only the hubs' variables
    #[arg(long, value_name = "FILE")]
    pub(crate) bundle: Option<String>,

    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// The outputs of `dfnode env`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum EnvFormat {
    /// `export` lines for sh, bash and zsh
    Shell,
    /// `ARG` lines, which the image does not keep
    Dockerfile,
    /// The `env` of a pod's container
    Pod,
    /// No variables, but the system's certificates and the node's
    Bundle,
}
