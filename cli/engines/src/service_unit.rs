//! The command line and variables that systemd or an init script gives a daemon.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::host_files::{HostFiles, file_name};
use crate::variables::{Variables, lines, words};

/// systemd's folders. A file hides those with the same name in earlier folders.
#[rustfmt::skip]
const FOLDERS: [&str; 5] = [
    "/lib/systemd", "/usr/lib/systemd", "/usr/local/lib/systemd", "/run/systemd", "/etc/systemd",
];

/// How a daemon starts next time.
#[derive(Debug, Default)]
pub(crate) struct Service {
    pub(crate) name: String,
    pub(crate) args: Vec<String>,
    pub(crate) variables: Variables,
    /// The settings of its init script, on a host without systemd.
    pub(crate) script: Option<PathBuf>,
}

impl Service {
    /// Reads the unit, its drop-ins and their environment files.
    pub(crate) fn load(host: &HostFiles, name: &str) -> Self {
        let mut service = Self {
            name: name.to_owned(),
            ..Self::default()
        };
        let manager = [
            vec!["/etc/systemd/system.conf".into()],
            drop_ins(host, "system.conf.d"),
        ]
        .concat();
        let unit = unit(host, name);
        let mut files: Vec<_> = unit.iter().cloned().collect();
        files.extend(drop_ins(host, &format!("system/{name}.service.d")));
        for (value, path) in [
            values(host, &manager, "DefaultEnvironment"),
            values(host, &files, "Environment"),
        ]
        .concat()
        {
            service.variables.extend(Variables::of(words(&value), path));
        }
        // A mounted host may not show the unit. The usual ones read these files.
        let usual = ["default", "sysconfig"].map(|folder| format!("/etc/{folder}/{name}"));
        let named = values(host, &files, "EnvironmentFile")
            .into_iter()
            .map(|(value, _)| value);
        for file in usual.into_iter().filter(|_| unit.is_none()).chain(named) {
            let path = Path::new(file.trim_start_matches('-'));
            service
                .variables
                .extend(Variables::of_systemd_file(&host.text(path), path));
        }
        let has_systemd = host.has("/run/systemd/system") || unit.is_some() && !host.is_local();
        if !has_systemd {
            service.read_script(host);
        }
        let usual = format!("{name} ${}_OPTS $OPTIONS", name.to_uppercase());
        let command = values(host, &files, "ExecStart")
            .pop()
            .map_or(usual, |(value, _)| value);
        service.args = words(&command)
            .into_iter()
            .flat_map(|word| service.expand(word))
            .collect();
        service
    }

    fn read_script(&mut self, host: &HostFiles) {
        let folder = if host.has("/sbin/openrc-run") {
            "/etc/conf.d"
        } else {
            "/etc/default"
        };
        let path = Path::new(folder).join(&self.name);
        let text = host.text(&path);
        let exports = lines(&text).iter().any(|line| line.starts_with("export "));
        if exports || host.has(Path::new("/etc/init.d").join(&self.name)) {
            self.variables.extend(Variables::of_script(&text, &path));
            self.script = Some(path);
        }
    }

    fn expand(&self, word: String) -> Vec<String> {
        let Some(name) = word.strip_prefix('$') else {
            return vec![word];
        };
        let setting = self.variables.0.get(name.trim_matches(['{', '}']));
        setting.map_or_default(|setting| words(&setting.value))
    }

    /// Returns the command that restarts the daemon with changed settings.
    pub(crate) fn restart(&self) -> String {
        match self.script {
            Some(_) => format!("service {} restart", self.name),
            None => format!("systemctl daemon-reload && systemctl restart {}", self.name),
        }
    }
}

/// Returns the file of a service's unit.
pub(crate) fn unit(host: &HostFiles, name: &str) -> Option<PathBuf> {
    FOLDERS
        .iter()
        .map(|folder| PathBuf::from(format!("{folder}/system/{name}.service")))
        .rfind(|path| host.has(path))
}

/// Returns the drop-ins of a folder in the order in which systemd reads them.
fn drop_ins(host: &HostFiles, folder: &str) -> Vec<PathBuf> {
    let all = FOLDERS
        .iter()
        .flat_map(|base| host.list(Path::new(base).join(folder), ".conf"));
    let by_name: BTreeMap<_, _> = all
        .map(|path| (file_name(&path).to_owned(), path))
        .collect();
    by_name.into_values().collect()
}

/// Returns a key's values with their files. An empty value discards the earlier ones.
fn values<'a>(host: &HostFiles, files: &'a [PathBuf], key: &str) -> Vec<(String, &'a Path)> {
    let mut values = Vec::new();
    for path in files {
        for line in lines(&host.text(path)) {
            match line.split_once('=').filter(|(name, _)| name.trim() == key) {
                Some((_, "")) => values.clear(),
                Some((_, value)) => values.push((value.trim().to_owned(), path.as_path())),
                None => {}
            }
        }
    }
    values
}
