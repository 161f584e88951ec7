//! `dfnode config check` and `dfnode config print`.

pub(crate) mod edit;
mod render;

use std::time::Duration;

use clap::Args as _;
use dfnode_daemon::config_check;
use dfnode_daemon::node_config::defaults;
use dfnode_daemon::settings::{NodeArgs, variable_error};
use tokio::time::timeout;

use crate::cluster_commands::settings::of_daemon;
use crate::config::{Flags, Settings, UpstreamProxies};
use crate::exit::{Exit, ExitError};
use crate::print;

/// How long `config print` waits for the daemon, which knows the cluster's settings.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(2);

/// `dfnode config check`.
pub(crate) fn check(flags: Flags) -> Result<Exit, ExitError> {
    let run = NodeArgs::augment_args(clap::Command::new("run"));
    let mut faults = run.get_arguments().filter_map(variable_error).collect();
    match Settings::load_valid(flags, &mut faults) {
        Ok(settings) => {
            print::warnings(&settings.warnings);
            print::warnings(UpstreamProxies::of(&settings).ignored);
            faults.extend(config_check::faults(&settings));
        }
        Err(fault) => faults.push(fault),
    }
    ExitError::if_any(faults)?;
    print::line("the configuration is valid")
}

/// `dfnode config print`.
pub(crate) async fn print(settings: Settings) -> Result<Exit, ExitError> {
    let cluster = timeout(DAEMON_TIMEOUT, of_daemon(&settings)).await;
    let settings = &settings.with_cluster(&cluster.ok().flatten().unwrap_or_default());
    print::warnings(&settings.warnings);
    print::text(&render::render(settings, &defaults(settings)?)?)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn loaded(file: &str, words: &[&str]) -> Settings {
        let folder = TempDir::new().unwrap();
        let path = folder.path().join("dfnode.toml");
        std::fs::write(&path, file).unwrap();
        let mut flags = vec![
            "--config".into(),
            path.into(),
            "--data".into(),
            folder.path().into(),
        ];
        flags.extend(words.iter().map(Into::into));
        Settings::load(Flags::isolated(flags).unwrap()).unwrap()
    }

    #[test]
    fn printed_settings_show_origins_and_parse_again() {
        let settings = loaded("zone = 'z'\n[get]\nquiet = true\n", &["--join", "peer-a"]);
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
}
