//! Finds the errors in settings that parse, and in the files that they name.

use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use dfnode_gossip::Zone;
use dfnode_node::discovery::read_join_file;
use dfnode_node::outbound::{HttpProxy, trusting};
use dfnode_node::trusted_path;
use dfnode_proxy::Proxy;

use crate::config::{Settings, certificates};
use crate::exit::{Exit, ExitError};
use crate::key;
use crate::log;
use crate::node_config::{parent_config, proxy_config, status_tls};
use crate::services::ServicesConfig;

/// Returns all errors in the settings.
pub fn faults(settings: &Settings) -> Vec<ExitError> {
    let mut faults = faults_without_key(settings);
    faults.extend(key::membership(settings).err());
    faults.extend(parent_config(settings).err());
    faults
}

/// Checks a setting for the cluster. Returns a warning for a harmful value.
///
/// # Errors
/// With a message for the user.
pub fn cluster_setting(key: &str, value: &str) -> Result<Option<String>, String> {
    crate::config::cluster_wide::check(key, value)
}

/// Like [`faults`], but does not read the cluster key, which may come from a pipe.
pub(crate) fn faults_without_key(settings: &Settings) -> Vec<ExitError> {
    let values = &settings.values;
    let files = [
        values.cacert.as_deref().map(trusted),
        values
            .upstream_proxy
            .as_ref()
            .map(|url| Ok(HttpProxy::new(url).map(drop)?)),
        Some(folder(&settings.data)),
        values
            .get
            .as_ref()
            .and_then(|get| get.cacert.as_deref())
            .map(trusted),
        values
            .zone
            .as_deref()
            .map(|zone| Ok(Zone::try_new(zone).map(drop)?)),
    ];
    let keys = values.source.iter().map(|(name, key)| {
        key.check()
            .map_err(|error| anyhow!("[source.{name}]: {error}"))
    });
    let mounts = values.shared_mount.iter().map(|mount| {
        let found = fs::metadata(mount).map(drop);
        found.with_context(|| format!("cannot find the shared mount {}", mount.display()))
    });
    let faults = files
        .into_iter()
        .flatten()
        .chain(keys)
        .chain(mounts)
        .filter_map(Result::err);
    let mut faults: Vec<ExitError> = faults
        .map(|error| ExitError::new(Exit::Usage, error))
        .collect();
    faults.extend(
        values
            .log_level
            .as_deref()
            .and_then(|level| log::check(level).err()),
    );
    faults.extend(values.join_file.iter().flat_map(|path| members(path)));
    faults.extend(proxy(settings).err());
    faults.extend(status_tls(values).err());
    faults
}

fn proxy(settings: &Settings) -> Result<(), ExitError> {
    let mut settings = settings.clone();
    // The certificate file is checked separately.
    settings.values.cacert = None;
    ServicesConfig::of(&settings, &[])?;
    let config = proxy_config(&settings)?;
    let checked = config.map_or(Ok(()), |config| Proxy::check(&config));
    checked.map_err(|error| ExitError::new(Exit::Usage, error))
}

fn trusted(path: &Path) -> anyhow::Result<()> {
    let pem = certificates(path)?;
    trusting([pem.as_slice()]).with_context(|| format!("cannot use {}", path.display()))?;
    Ok(())
}

fn members(path: &Path) -> Vec<ExitError> {
    let name = path.display();
    match read_join_file(path) {
        Ok(lines) => lines
            .into_iter()
            .filter_map(|(line, target)| Some(format!("{name}, line {line}: {}", target.err()?)))
            .map(ExitError::usage)
            .collect(),
        Err(error) => vec![ExitError::usage(format!("cannot read {name}: {error}"))],
    }
}

fn folder(path: &Path) -> anyhow::Result<()> {
    match fs::metadata(path) {
        Ok(found) => ensure!(found.is_dir(), "{} is not a folder", path.display()),
        // The node creates the folder when it starts.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("cannot use {}", path.display())),
    }
    trusted_path::check(path).with_context(|| format!("cannot use {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::loaded;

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
        let faults = faults(&settings);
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
