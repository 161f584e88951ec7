//! Log lines, on stderr.

use std::env;
use std::io::{self, IsTerminal};

use tracing_subscriber::EnvFilter;

use crate::args::LogFormat;
use crate::exit::Failure;

/// The default log level of `dfnode run`.
pub(crate) const DEFAULT_LEVEL: &str = "info";

/// The default log level of the other commands, which print their own output.
pub(crate) const QUIET_LEVEL: &str = "error";

/// Initializes logging. The level comes from `level`, else from `RUST_LOG`, else from the given default.
pub(crate) fn start(
    format: Option<LogFormat>,
    level: Option<&str>,
    default: &str,
) -> Result<(), Failure> {
    let variable = env::var(EnvFilter::DEFAULT_ENV)
        .ok()
        .filter(|text| !text.is_empty());
    let directives = level
        .map(str::to_owned)
        .or(variable)
        .unwrap_or_else(|| default.to_owned());
    let filter = filter(&directives)?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // Internal errors also go to stderr, and would panic if that is a file on a full disk.
        .log_internal_errors(false)
        .with_writer(io::stderr);
    match format.unwrap_or_default() {
        LogFormat::Text => lines.with_ansi(io::stderr().is_terminal()).init(),
        LogFormat::Json => lines.json().init(),
    }
    Ok(())
}

/// Validates log filter directives.
pub(crate) fn check(directives: &str) -> Result<(), Failure> {
    filter(directives).map(drop)
}

fn filter(directives: &str) -> Result<EnvFilter, Failure> {
    EnvFilter::try_new(directives)
        .map_err(|error| Failure::usage(format!("`{directives}` is not a log level: {error}")))
}
