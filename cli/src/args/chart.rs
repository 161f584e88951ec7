//! The arguments of `dfnode chart`, which only the Helm chart runs.

use std::time::Duration;

use clap::{Args, Subcommand};

/// Subcommands of `dfnode chart`.
#[derive(Debug, Subcommand)]
pub(crate) enum ChartCommand {
    /// Keep removing a startup taint from the hosts whose dfnode is ready
    Untaint(UntaintArgs),
    /// Fail if a pod has a volume of this CSI driver
    CheckVolumes {
        /// The driver's name
        driver: String,
    },
}

/// Arguments of `dfnode chart untaint`.
#[derive(Debug, Args)]
pub(crate) struct UntaintArgs {
    /// The taint's key
    #[arg(long)]
    pub(crate) key: String,

    /// Remove the taint after this time even if dfnode is not ready
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(crate) deadline: Duration,

    /// The namespace of dfnode's pods
    #[arg(long)]
    pub(crate) namespace: String,

    /// The labels of dfnode's pods
    #[arg(long)]
    pub(crate) selector: String,
}
