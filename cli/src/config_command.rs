//! `dfnode config check` and `dfnode config print`.

mod check;
mod render;

use std::num::NonZeroU8;
use std::time::Duration;

use clap::{ArgMatches, Args as _};
use dfnode_node::get::Role;
use dfnode_node::limits::ByteSize;
use tokio::time::timeout;

use crate::args::{LogArgs, LogFormat, NodeArgs};
use crate::config::{Settings, Upstream, variable_error};
use crate::exit::{Exit, Failure};
use crate::key::Membership;
use crate::start::node_config;
use crate::steer::settings::of_daemon;
use crate::value_parsers::{Span, StatusAddr};
use crate::{log, print};

pub(crate) use check::{check as faults, without_key as faults_without_key};

/// How long `config print` waits for the daemon, which knows the cluster's settings.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(2);

/// `dfnode config check`.
pub(crate) fn check(args: &NodeArgs, log: &LogArgs, matches: &ArgMatches) -> Result<Exit, Failure> {
    let run = NodeArgs::augment_args(clap::Command::new("run"));
    let mut faults = run.get_arguments().filter_map(variable_error).collect();
    match Settings::load_valid(args, log, matches, &mut faults) {
        Ok(settings) => {
            print::warnings(&settings.warnings);
            print::warnings(Upstream::of(&settings).ignored);
            faults.extend(check::check(&settings));
        }
        Err(fault) => faults.push(fault),
    }
    Failure::if_any(faults)?;
    print::line("the configuration is valid")
}

/// `dfnode config print`.
pub(crate) async fn print(settings: Settings) -> Result<Exit, Failure> {
    let cluster = timeout(DAEMON_TIMEOUT, of_daemon(&settings)).await;
    let settings = &settings.with_cluster(&cluster.ok().flatten().unwrap_or_default());
    print::warnings(&settings.warnings);
    print::text(&render::render(settings, &defaults(settings)?)?)
}

/// Returns the defaults that can be expressed as settings.
fn defaults(settings: &Settings) -> Result<NodeArgs, Failure> {
    let alone = Membership::Alone;
    let mut unset = settings.clone();
    unset.values = NodeArgs::default();
    let config = node_config(&unset, alone, Role::Daemon)?;
    let proxy = dfnode_proxy::Config::new(settings.data.clone());
    Ok(NodeArgs {
        data: Some(settings.data.clone()),
        listen: Some(config.listen),
        status: config.status.map(StatusAddr::At),
        proxy: Some(StatusAddr::At(proxy.listen)),
        prefetch: Some(proxy.prefetch),
        mirror_upstream: Some(proxy.mirror_upstream),
        host_name: Some(crate::daemon::system_name()),
        leech: Some(config.labels.leech),
        cache_size: Some(ByteSize(config.store.cache_bytes)),
        source_concurrency: u8::try_from(config.tracker.source_readers)
            .ok()
            .and_then(NonZeroU8::new),
        drain_timeout: Some(Span(crate::run::DRAIN_TIMEOUT)),
        max_age: Some(Span(config.max_age)),
        log_format: Some(LogFormat::default()),
        log_level: Some(log::DEFAULT_LEVEL.to_owned()),
        ..NodeArgs::constant_defaults()
    })
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::config::tests::{load, loaded};

    #[test]
    fn printed_settings_show_origins_and_parse_again() {
        let folder = TempDir::new().unwrap();
        let settings = load(
            &folder,
            "zone = 'z'\n[get]\nquiet = true\n",
            &["--join", "peer-a"],
        );
        let settings = settings.map_err(|failure| failure.error).unwrap();
        let defaults = defaults(&settings)
            .map_err(|failure| failure.error)
            .unwrap();
        let text = render::render(&settings, &defaults)
            .map_err(|failure| failure.error)
            .unwrap();
        let line = |start: &str| {
            text.lines()
                .find(|line| line.starts_with(start))
                .unwrap_or_default()
                .to_owned()
        };
        assert!(line("join = [\"peer-a\"]").ends_with("# --join"), "{text}");
        assert!(line("zone = ").ends_with("dfnode.toml"), "{text}");
        assert!(line("listen = ").ends_with("# default"), "{text}");
        assert_eq!(line("# total-limit"), "# total-limit is not set");
        let again = loaded(&text, &[]).values;
        assert_eq!(again.join, settings.values.join);
        assert_eq!(again.get, settings.values.get);
    }

    #[test]
    fn a_check_finds_every_fault_at_once() {
        let settings = loaded(
            "cacert = '/nonexistent/a'\njoin-file = '/nonexistent/b'\nzone = 'longer than a name may be'\nlog-level = 'a=b=c'\n",
            &[
                "--cluster-key",
                "/nonexistent/c",
                "--upstream-proxy",
                "socks5://elsewhere",
            ],
        );
        let faults = check::check(&settings);
        let text: Vec<_> = faults
            .iter()
            .map(|fault| format!("{:#}", fault.error))
            .collect();
        for name in [
            "/nonexistent/a",
            "/nonexistent/b",
            "/nonexistent/c",
            "15 bytes",
            "upstream proxy",
            "log level",
        ] {
            assert!(
                text.iter().any(|text| text.contains(name)),
                "{name}: {text:?}"
            );
        }
    }
}
