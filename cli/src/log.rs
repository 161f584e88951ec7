//! Log lines, on stderr.

use std::env;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

use crate::args::LogFormat;
use crate::exit::Failure;

/// The default log level of `dfnode run`.
pub(crate) const DEFAULT_LEVEL: &str = "info";

/// The default log level of the other commands, which print their own output.
pub(crate) const QUIET_LEVEL: &str = "error";

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Initializes logging. The level comes from `level`, else from `RUST_LOG`, else from the given default.
pub(crate) fn start(
    format: Option<LogFormat>,
    level: Option<&str>,
    default: &str,
) -> Result<(), Failure> {
    let (filter, handle) = reload::Layer::new(filter_or(level, default)?);
    let _ = FILTER.set(handle);
    let log = Registry::default().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        // Internal errors also go to stderr, and would panic if that is a file on a full disk.
        .log_internal_errors(false)
        .with_writer(io::stderr);
    match format.unwrap_or_default() {
        LogFormat::Text => log.with(lines.with_ansi(io::stderr().is_terminal())).init(),
        LogFormat::Json => log.with(lines.json()).init(),
    }
    Ok(())
}

/// Changes the level of a daemon's log, by the rule of [`start`]. An invalid level changes nothing.
pub(crate) fn set_level(level: Option<&str>) -> Result<(), Failure> {
    let filter = filter_or(level, DEFAULT_LEVEL)?;
    Ok(FILTER
        .get()
        .map_or(Ok(()), |handle| handle.reload(filter))?)
}

fn filter_or(level: Option<&str>, default: &str) -> Result<EnvFilter, Failure> {
    let variable = env::var(EnvFilter::DEFAULT_ENV)
        .ok()
        .filter(|text| !text.is_empty());
    filter(level.or(variable.as_deref()).unwrap_or(default))
}

/// Validates log filter directives.
pub(crate) fn check(directives: &str) -> Result<(), Failure> {
    filter(directives).map(drop)
}

fn filter(directives: &str) -> Result<EnvFilter, Failure> {
    EnvFilter::try_new(directives)
        .map_err(|error| Failure::usage(format!("`{directives}` is not a log level: {error}")))
}
