//! Cluster key lookup.

mod saved_key;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use dfnode_node::cluster_key::{
    ClusterKeys, KEY_FILE, KEY_VARIABLE, KeyError, KeyLookup, KeyOrigin, SYSTEM_KEY_FILE,
};
use dfnode_node::{Warning, WarningKind};

use crate::config::{SettingOrigin, Settings, absolute, node_folder, read_default_file};
use crate::exit::{Exit, ExitError};

pub(crate) use saved_key::KeyToSave;

/// How a node belongs to a cluster.
#[derive(Debug, Clone)]
pub enum Membership {
    /// Nodes with the same key are peers.
    Keyed(ClusterKeys, KeyOrigin),
    /// Any node that can connect is a peer.
    Open,
    /// The node has no peers.
    Alone,
}

/// Finds the keys that a node on this host would use with this `--cluster-key` and `--data`.
pub fn find(file: Option<PathBuf>, data: Option<&Path>) -> Result<ClusterKeys, ExitError> {
    let data = node_folder(data)?;
    let in_file = read_default_file()?.and_then(|values| values.cluster_key);
    let found = with_configured_file(KeyLookup::new(file, &data), in_file)
        .find()
        .map_err(unusable)?;
    let Some((keys, _)) = found else {
        let what = format!(
            "there is no cluster key here: not in {KEY_VARIABLE}, {} or /etc/dfnode/{KEY_FILE}; \
             `dfnode run` makes one, `dfnode key new` prints a new one",
            data.join(KEY_FILE).display()
        );
        return Err(ExitError::new(Exit::Cluster, anyhow!(what)));
    };
    Ok(keys)
}

/// Resolves the membership from `settings`. Returns [`Membership::Alone`] if no cluster is configured.
pub fn membership(settings: &Settings) -> Result<Membership, ExitError> {
    let values = &settings.values;
    if values.open == Some(true) {
        if values.cluster_key.is_some() {
            return Err(ExitError::usage(
                "--open is for running without a key, but --cluster-key names one",
            ));
        }
        return Ok(Membership::Open);
    }
    match lookup(settings).find().map_err(unusable)? {
        Some((keys, origin)) => Ok(Membership::Keyed(keys, origin)),
        None if values.join.is_empty() && values.join_file.is_none() => Ok(Membership::Alone),
        None => Err(ExitError::new(
            Exit::Cluster,
            anyhow!(missing_key_message(settings)),
        )),
    }
}

/// Resolves the membership of a daemon, which creates a key instead of running alone.
pub(crate) fn membership_of_daemon(
    settings: &Settings,
    found: Membership,
) -> Result<Membership, ExitError> {
    if let Membership::Alone = found {
        let (keys, origin) = lookup(settings).find_or_create().map_err(unusable)?;
        return Ok(Membership::Keyed(keys, origin));
    }
    Ok(found)
}

/// Warns if the node's key comes from its data folder, although the system's key file holds another.
pub fn hidden_system_key(membership: &Membership, settings: &Settings) -> Option<Warning> {
    let own = settings.data.join(KEY_FILE);
    let Membership::Keyed(keys, KeyOrigin::File(file)) = membership else {
        return None;
    };
    if *file != own || settings.values.cluster_key.is_some() || settings.flags.is_isolated {
        return None;
    }
    let system = KeyLookup::new(Some(SYSTEM_KEY_FILE.into()), &settings.data);
    let (hidden, _) = system.find().ok()??;
    let own = own.display();
    (hidden != *keys).then(|| Warning {
        kind: WarningKind::Other,
        problem: format!("the key in {own} hides the different one in {SYSTEM_KEY_FILE}"),
        remedy: format!("to use {SYSTEM_KEY_FILE}, run `mv {own} {own}.old` and restart the node"),
    })
}

fn lookup(settings: &Settings) -> KeyLookup {
    let values = settings.values.cluster_key.clone();
    if let SettingOrigin::File(_) = settings.origin("cluster-key") {
        return with_configured_file(lookup_of(None, settings), values);
    }
    lookup_of(values, settings)
}

fn lookup_of(file: Option<PathBuf>, settings: &Settings) -> KeyLookup {
    let mut lookup = KeyLookup::new(file, &settings.data);
    if settings.flags.is_isolated {
        (lookup.variable, lookup.system) = (None, settings.data.join(KEY_FILE));
    }
    lookup
}

/// Uses the configuration file's key path unless the flag or the variable is set.
fn with_configured_file(mut lookup: KeyLookup, in_file: Option<PathBuf>) -> KeyLookup {
    let has_variable = lookup
        .variable
        .as_ref()
        .is_some_and(|text| !text.is_empty());
    if lookup.file.is_none() && !has_variable {
        lookup.file = in_file;
    }
    lookup
}

fn unusable(error: KeyError) -> ExitError {
    ExitError::new(Exit::Cluster, error)
}

fn missing_key_message(settings: &Settings) -> String {
    let data = absolute(&settings.data);
    let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    let (folder, file) = (quoted(&data), quoted(&data.join(KEY_FILE)));
    // This umask hides the key, but lets other users reach the daemon's socket in the folder.
    format!(
        "to join a cluster this host needs the cluster's key, and has none.\n\
         On a host of the cluster, `dfnode key show` prints it. \
         Run this here as the user who runs dfnode, paste the key, and press Enter and Ctrl-D:\n  \
         (umask 066; mkdir -p {folder} && cat > {file})\n\
         You can also name the key's file with --cluster-key FILE, or put the key into {KEY_VARIABLE}.\n\
         On a network that you trust, every node can be run with --open instead."
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;
    use crate::config::tests::{load, loaded};

    #[test]
    fn key_precedence_is_flag_variable_file() {
        let lookup = |typed: Option<&str>, variable: Option<&str>| {
            let lookup = KeyLookup {
                file: typed.map(PathBuf::from),
                variable: variable.map(str::to_owned),
                data: PathBuf::from("/data"),
                system: PathBuf::from("/system"),
            };
            with_configured_file(lookup, Some(PathBuf::from("/named"))).file
        };
        assert_eq!(
            lookup(Some("/typed"), Some("key")),
            Some(PathBuf::from("/typed"))
        );
        assert_eq!(lookup(None, Some("key")), None);
        assert_eq!(lookup(None, Some("")), Some(PathBuf::from("/named")));
        assert_eq!(lookup(None, None), Some(PathBuf::from("/named")));
    }

    #[test]
    fn joining_without_a_key_explains_the_fix() {
        let folder = TempDir::new().unwrap();
        let settings = load(&folder, "", &["--join", "peer-a"])
            .map_err(|failure| failure.error)
            .unwrap();
        let failure = membership(&settings).map(drop).unwrap_err();
        assert_eq!(failure.exit, Exit::Cluster);
        let text = failure.error.to_string();
        for word in [
            "dfnode key show",
            "--open",
            "--cluster-key",
            &folder.path().join("cluster.key").display().to_string(),
        ] {
            assert!(text.contains(word), "{word}: {text}");
        }
    }

    #[test]
    fn the_advised_command_stores_the_key() {
        let folder = TempDir::new().unwrap();
        let mut settings = loaded("", &["--join", "peer-a"]);
        settings.data = folder.path().join("alice's home/dfnode");
        let message = missing_key_message(&settings);
        let advice = message.lines().find(|it| it.starts_with("  ")).unwrap();
        let script = format!("echo key | {advice}");
        let status = Command::new("sh").args(["-c", &script]).status().unwrap();
        assert!(status.success(), "{script}");
        let file = settings.data.join(KEY_FILE);
        assert_eq!(std::fs::read(&file).unwrap(), b"key\n");
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
        assert_eq!((mode(&settings.data), mode(&file)), (0o711, 0o600));
    }

    #[test]
    fn only_a_daemon_creates_a_key() {
        let folder = TempDir::new().unwrap();
        let settings = load(&folder, "", &[])
            .map_err(|failure| failure.error)
            .unwrap();
        assert!(matches!(membership(&settings), Ok(Membership::Alone)));
        assert!(!folder.path().join("cluster.key").exists());
        assert!(matches!(
            membership_of_daemon(&settings, Membership::Alone),
            Ok(Membership::Keyed(..))
        ));
        assert!(folder.path().join("cluster.key").exists());
        assert!(matches!(membership(&settings), Ok(Membership::Keyed(..))));
    }

    #[test]
    fn an_open_node_has_no_key() {
        assert!(matches!(
            membership(&loaded("open = true", &["--join", "a"])),
            Ok(Membership::Open)
        ));
        let both = loaded("", &["--open", "--cluster-key", "/k"]);
        assert_eq!(membership(&both).map(drop).unwrap_err().exit, Exit::Usage);
    }
}
