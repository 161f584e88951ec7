//! Log lines, on stderr.

mod lines;
mod repeats;

use std::env;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

use self::lines::Output;
use self::repeats::RepeatCounts;
use crate::exit::ExitError;
use crate::settings::LogFormat;

/// The default log level of `dfnode run`.
pub const DEFAULT_LEVEL: &str = "info";

/// The default log level of the other commands, which print their own output.
pub const QUIET_LEVEL: &str = "error";

/// Replaces the filter of the running log.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// The public paths of modules that log under the name of an internal crate.
const INTERNAL_TARGETS: &[(&str, &str)] = &[
    ("dfnode_node::store", "dfnode_store"),
    ("dfnode_node::transport", "dfnode_transport"),
    ("dfnode_node::discovery", "dfnode_transport::discovery"),
    ("dfnode_node::cluster_key", "dfnode_transport::cluster_key"),
    ("dfnode_node::identity", "dfnode_transport::identity"),
    ("dfnode_node::outbound", "dfnode_http"),
    ("dfnode_node::driver::access", "dfnode_api::access"),
    ("dfnode_node::get", "dfnode_api"),
    ("dfnode_node::source", "dfnode_source"),
    ("dfnode_proxy", "dfnode_content"),
    ("dfnode_proxy::serve", "dfnode_content::registry"),
    ("dfnode_steering", "dfnode_cluster"),
    ("dfnode::daemon", "dfnode_daemon::services"),
    ("dfnode::", "dfnode_daemon::"),
];

/// Initializes logging. The level comes from `level`, else from `RUST_LOG`, else from the given default.
pub fn start(
    format: Option<LogFormat>,
    level: Option<&str>,
    default: &str,
) -> Result<(), ExitError> {
    let (filter, handle) = reload::Layer::new(filter_or(level, default)?);
    let _ = FILTER.set(handle);
    let repeats = RepeatCounts::new(|| LevelFilter::current() > LevelFilter::INFO);
    let log = Registry::default().with(filter).with(repeats);
    let output = Output::new();
    let lines = tracing_subscriber::fmt::layer()
        // Internal errors also go to stderr, and would panic if that is a file on a full disk.
        .log_internal_errors(false)
        .with_writer(output);
    match format.unwrap_or_default() {
        LogFormat::Text => log
            .with(
                lines
                    .with_ansi(io::stderr().is_terminal())
                    .event_format(output),
            )
            .init(),
        LogFormat::Json => log.with(lines.json()).init(),
    }
    Ok(())
}

/// Changes the level of a daemon's log, by the rule of [`start`]. An invalid level changes nothing.
pub(crate) fn set_level(level: Option<&str>) -> Result<(), ExitError> {
    let filter = filter_or(level, DEFAULT_LEVEL)?;
    Ok(FILTER
        .get()
        .map_or(Ok(()), |handle| handle.reload(filter))?)
}

fn filter_or(level: Option<&str>, default: &str) -> Result<EnvFilter, ExitError> {
    let variable = env::var(EnvFilter::DEFAULT_ENV)
        .ok()
        .filter(|text| !text.is_empty());
    filter(level.or(variable.as_deref()).unwrap_or(default))
}

/// Validates log filter directives.
pub(crate) fn check(directives: &str) -> Result<(), ExitError> {
    filter(directives).map(drop)
}

fn filter(directives: &str) -> Result<EnvFilter, ExitError> {
    EnvFilter::try_new(with_internal_crates(directives))
        .map_err(|error| ExitError::usage(format!("`{directives}` is not a log level: {error}")))
}

/// Lets a directive for a public crate, or for one of its modules, also apply to the internal crate that has the code.
fn with_internal_crates(directives: &str) -> String {
    let mut all = Vec::new();
    for directive in directives.split(',') {
        let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        for (public, internal) in INTERNAL_TARGETS {
            let is_crate = public.split("::").next() == Some(target);
            let whole = (is_crate && !internal.contains("::")).then_some("");
            if let Some(module) = target.strip_prefix(public).or(whole) {
                all.push(format!("{internal}{module}{level}"));
            }
        }
        all.push(directive.to_owned());
    }
    all.join(",")
}

#[test]
fn directives_reach_the_internal_crates() {
    for (given, added) in [
        ("warn,dfnode_tracker=debug", ""),
        ("dfnode_proxy=debug", "dfnode_content=debug,"),
        ("dfnode::run=debug", "dfnode_daemon::run=debug,"),
        (
            "dfnode_node::outbound::dial=trace",
            "dfnode_http::dial=trace,",
        ),
        (
            "dfnode_node=off",
            "dfnode_store=off,dfnode_transport=off,dfnode_http=off,dfnode_api=off,dfnode_source=off,",
        ),
    ] {
        assert_eq!(with_internal_crates(given), format!("{added}{given}"));
    }
}
