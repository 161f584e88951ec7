//! The settings of the log, which every command takes.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

/// Logging options. The log goes to stderr.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Log")]
pub struct LogArgs {
    /// The log format [default: text]
    #[arg(long, global = true, value_name = "FORMAT", env = "DFNODE_LOG_FORMAT")]
    pub log_format: Option<LogFormat>,

    /// The log level: error, warn, info, debug, trace, or `RUST_LOG` directives [default: `RUST_LOG`, else info for `run`
    /// and error otherwise]
    #[arg(long, global = true, value_name = "LEVEL", env = "DFNODE_LOG_LEVEL")]
    pub log_level: Option<String>,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}
