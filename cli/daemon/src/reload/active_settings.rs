//! The settings in effect in a daemon, and what a changed file does to them.

use std::fs::File;
use std::path::{Path, PathBuf};

use dfnode_cluster::commands::settings::ClusterSettings;
use dfnode_node::cluster_key::KeyOrigin;
use dfnode_node::get::Role;
use dfnode_node::ops::Principal;
use dfnode_node::{Handle, text};
use serde::{Deserialize, Serialize};
use toml::Table;
use tracing::{error, info, warn};

use crate::config::{DEFAULT_PATH, Flags, Settings, overlay, table_of};
use crate::config_check::faults_without_key;
use crate::exit::ExitError;
use crate::key::{self, Membership};
use crate::log;
use crate::node_config::{apply_live, node_config};
use crate::services::{Services, ServicesConfig};
use crate::settings::{ReloadScope, keys, keys_with};
use crate::text_file::MAX_FILE_BYTES;

/// A daemon's settings: those of its start, and the live ones of its last reload.
pub(crate) struct ActiveSettings {
    /// The host's own.
    pub(crate) settings: Settings,
    pub(crate) cluster: ClusterSettings,
    /// The certificates that `cacert` held at the start.
    pub(crate) roots: Vec<Vec<u8>>,
    /// The files that are read only at the start: the key that names each, its path and its hash.
    files: Vec<(&'static str, PathBuf, Option<blake3::Hash>)>,
}

/// The result of a reload. It names keys and no values, which may hold logins.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangedSettings {
    applied: Vec<String>,
    needs_restart: Vec<String>,
    /// The keys of the file that a flag or variable of the daemon overrides.
    overridden: Vec<String>,
    /// Warnings about the new settings.
    pub warnings: Vec<String>,
}

impl ChangedSettings {
    /// Describes the result for the user.
    pub fn lines(&self) -> Vec<String> {
        let groups = [
            ("applied", &self.applied),
            ("not applied until a restart", &self.needs_restart),
            (
                "overridden by the node's flags or variables",
                &self.overridden,
            ),
        ];
        let named = groups.into_iter().filter(|(_, keys)| !keys.is_empty());
        let mut lines: Vec<_> = named
            .map(|(what, keys)| format!("{what}: {}", keys.join(", ")))
            .collect();
        if lines.is_empty() {
            lines.push("no setting has changed".to_owned());
        }
        lines
    }
}

impl ActiveSettings {
    pub(crate) fn new(settings: Settings, membership: &Membership) -> Self {
        let mut files = Vec::from_iter(settings.values.cacert.clone().map(|path| ("cacert", path)));
        if let Membership::Keyed(_, KeyOrigin::File(path) | KeyOrigin::Created(path)) = membership {
            files.push(("cluster-key", path.clone()));
        }
        let files = files
            .into_iter()
            .map(|(key, path)| (key, path.clone(), hash_of(&path)));
        Self {
            files: files.collect(),
            settings,
            cluster: ClusterSettings::new(),
            roots: Vec::new(),
        }
    }

    /// Applies the configuration file and logs the result. On an error nothing has changed.
    pub(crate) async fn reload(
        &mut self,
        node: &Handle,
        services: &Services,
    ) -> Result<ChangedSettings, String> {
        let changes = self.apply(node, services).await.map_err(|failure| {
            let why = format!("the configuration was not reloaded: {:#}", failure.error);
            error!("{why}");
            why
        })?;
        let summary = changes.lines().join("; ");
        if changes.needs_restart.is_empty() {
            info!("reloaded the configuration; {summary}");
        } else {
            warn!("reloaded the configuration; {summary}");
        }
        for warning in &changes.warnings {
            warn!("{warning}");
        }
        Ok(changes)
    }

    /// Applies the cluster's changed settings, without reading the file.
    pub(crate) async fn follow(
        &mut self,
        cluster: ClusterSettings,
        node: &Handle,
        services: &Services,
    ) {
        self.cluster = cluster;
        for warning in self
            .in_effect()
            .warnings
            .iter()
            .skip(self.settings.warnings.len())
        {
            warn!("{warning}");
        }
        if let Err(failure) = self.enact(&self.settings, node, services).await {
            let why = format!("{:#}", failure.error);
            error!("the cluster's settings were not applied: {why}");
            services.steering.report_unusable(&why);
        }
    }

    /// Returns the host's own settings merged over those of the cluster.
    pub(crate) fn in_effect(&self) -> Settings {
        self.over_cluster(&self.settings)
    }

    fn over_cluster(&self, own: &Settings) -> Settings {
        let mut settings = own.with_cluster(&self.cluster);
        // The certificates of the start stay in use, even if their file is gone.
        settings.values.cacert = None;
        settings
    }

    async fn apply(
        &mut self,
        node: &Handle,
        services: &Services,
    ) -> Result<ChangedSettings, ExitError> {
        let (next, mut changes) = self.read()?;
        self.enact(&next, node, services).await?;
        if next.values.admins() != self.settings.values.admins() {
            let problems = services.steering.warnings()(Principal::Program).into_iter();
            let told = problems.map(|it| format!("{}; {}", it.problem, it.remedy));
            changes.warnings.extend(told);
        }
        self.settings = next;
        Ok(changes)
    }

    async fn enact(
        &self,
        own: &Settings,
        node: &Handle,
        services: &Services,
    ) -> Result<(), ExitError> {
        let live = self.over_cluster(own);
        let of_node = node_config(&live, Membership::Alone, Role::Daemon)?;
        let of_services = ServicesConfig::of(&live, &self.roots)?;
        log::set_level(live.values.log_level.as_deref())?;
        // Nothing fails from here on.
        apply_live(&live.values, &of_node, node).await;
        services.update(of_services, &live);
        Ok(())
    }

    /// Returns the running settings with the file's live ones, and the differences.
    fn read(&self) -> Result<(Settings, ChangedSettings), ExitError> {
        let new = self.load()?;
        let (mut values, wanted) = (table_of(&self.settings.values)?, table_of(&new.values)?);
        let mut differing = keys();
        differing.retain(|key| values.get(key) != wanted.get(key));
        check(&new, &differing)?;
        let live = keys_with(ReloadScope::LiveOnHost);
        let (applied, mut needs_restart): (Vec<_>, Vec<_>) =
            differing.into_iter().partition(|key| live.contains(key));
        for key in &applied {
            values.remove(key);
            values.extend(wanted.get(key).map(|value| (key.clone(), value.clone())));
        }
        for (key, path, hash) in &self.files {
            if hash_of(path) != *hash && !needs_restart.iter().any(|listed| listed == key) {
                needs_restart.push((*key).to_owned());
            }
        }
        let mut next = self.settings.clone();
        for key in &applied {
            next.origins.insert(key.clone(), new.origin(key).clone());
        }
        (next.values, next.file) = (overlay(values, Table::new())?, new.file);
        let changes = ChangedSettings {
            applied,
            needs_restart,
            overridden: new.overridden,
            warnings: new.warnings,
        };
        Ok((next, changes))
    }

    /// Names the file explicitly, so that one that is gone or unreadable is an error and does not reset all settings.
    fn load(&self) -> Result<Settings, ExitError> {
        let mut flags = Flags::clone(&self.settings.flags);
        let default = || {
            (!flags.is_isolated && Path::new(DEFAULT_PATH).exists()).then(|| DEFAULT_PATH.into())
        };
        let file = self.settings.file.clone().or_else(default);
        if let Some(pipe) = file
            .as_ref()
            .filter(|path| path.exists() && !path.is_file())
        {
            return Err(ExitError::usage(format!(
                "{} is not a regular file and cannot be read again; restart the node",
                pipe.display()
            )));
        }
        flags.args.config = file;
        Settings::load(flags)
    }
}

/// Validates the changed settings. The others may name files that only the start needed, or that come later.
fn check(new: &Settings, changed: &[String]) -> Result<(), ExitError> {
    let mut values = table_of(&new.values)?;
    values.retain(|key, _| changed.iter().any(|changed| changed == key));
    let mut only_changed = new.clone();
    only_changed.values = overlay(values, Table::new())?;
    let mut faults = faults_without_key(&only_changed);
    if changed
        .iter()
        .any(|key| key == "cluster-key" || key == "open")
    {
        faults.extend(key::membership(new).err());
    }
    ExitError::if_any(faults)
}

/// Returns `None` for a pipe, which can be read only once.
fn hash_of(path: &Path) -> Option<blake3::Hash> {
    let file = path.is_file().then(|| File::open(path))?.ok()?;
    Some(blake3::hash(
        text::read(file, MAX_FILE_BYTES).ok()?.as_bytes(),
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dfnode_node::cluster_key::{ClusterKeys, Token};
    use tempfile::TempDir;

    use super::*;
    use crate::config::tests::{load, loaded};
    use crate::settings::NodeArgs;

    /// Starts with the first file and `flags`, and reloads each further one. Returns the results and the last values.
    fn reloads(flags: &[&str], files: &[&str]) -> (Vec<String>, NodeArgs) {
        let folder = TempDir::new().unwrap();
        let mut running =
            ActiveSettings::new(load(&folder, files[0], flags).unwrap(), &Membership::Alone);
        let mut results = Vec::new();
        for &text in &files[1..] {
            fs::write(folder.path().join("dfnode.toml"), text).unwrap();
            results.push(match running.read() {
                Ok((next, changes)) => {
                    running.settings = next;
                    changes.lines().join("; ")
                }
                Err(failure) => format!("{:#}", failure.error),
            });
        }
        (results, running.settings.values)
    }

    #[test]
    fn other_keys_wait_for_a_restart() {
        let second = "total-limit = 1000\nzone = 'b'\ncache-size = '1G'\n[get]\nquiet = true";
        let (results, values) = reloads(
            &[],
            &[
                "total-limit = '1K'\nzone = 'a'\njoin = ['a']",
                second,
                second,
            ],
        );
        let restart = "not applied until a restart: zone";
        assert_eq!(
            results,
            [&format!("applied: join, cache-size; {restart}"), restart]
        );
        assert_eq!((values.zone.as_deref(), values.join.len()), (Some("a"), 0));
        assert_eq!(values.cache_size.unwrap().0, 1_000_000_000);
    }

    #[test]
    fn flags_keep_their_precedence() {
        let (results, values) = reloads(
            &["--max-age", "5s"],
            &["", "max-age = '9s'", "max-age = '5s'"],
        );
        assert_eq!(
            results,
            [
                "overridden by the node's flags or variables: max-age",
                "no setting has changed"
            ]
        );
        assert_eq!(values.max_age.unwrap().0.as_secs(), 5);
    }

    #[test]
    fn one_mistake_keeps_all_settings() {
        for (line, why) in [
            ("totl-limit = 5", "line 2: unknown key"),
            ("proxy-rule = ['(']", "not a valid regular expression"),
            ("log-level = 'a=b=c'", "not a log level"),
            ("join-file = '/nonexistent/a'", "cannot read /nonexistent/a"),
            ("cluster-key = '/nonexistent/b'", "/nonexistent/b"),
        ] {
            let (results, values) = reloads(&[], &["", &format!("max-age = '9s'\n{line}")]);
            assert!(results[0].contains(why), "{results:?}");
            assert_eq!(values.max_age, None);
        }
    }

    #[test]
    fn an_unchanged_missing_join_file_is_no_mistake() {
        let (results, _) = reloads(&["--join-file", "/nonexistent/a"], &["", "max-age = '9s'"]);
        assert_eq!(results, ["applied: max-age"]);
    }

    #[test]
    fn a_replaced_key_needs_a_restart() {
        let folder = TempDir::new().unwrap();
        let (path, key) = (folder.path().join("key"), Token::generate());
        fs::write(&path, key.to_string()).unwrap();
        let membership = Membership::Keyed(ClusterKeys::new(key), KeyOrigin::File(path.clone()));
        let running = ActiveSettings::new(load(&folder, "", &[]).unwrap(), &membership);
        assert!(running.read().unwrap().1.needs_restart.is_empty());
        fs::write(&path, Token::generate().to_string()).unwrap();
        assert_eq!(running.read().unwrap().1.needs_restart, ["cluster-key"]);
    }

    #[test]
    fn a_file_that_is_no_file_is_refused() {
        let mut settings = loaded("", &[]);
        settings.file = Some("/dev/null".into());
        let running = ActiveSettings::new(settings, &Membership::Alone);
        let why = running.read().unwrap_err().error.to_string();
        assert!(why.contains("not a regular file"), "{why}");
    }
}
