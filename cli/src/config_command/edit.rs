//! `dfnode config set` and `unset` for this host's file.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::anyhow;
use dfnode_content::overwrite_check::copy_permissions;
use dfnode_node::{folder, trusted_path};
use tempfile::NamedTempFile;

use crate::args::SettingArgs;
use crate::config::edit::edit;
use crate::config::{DEFAULT_PATH, absolute};
use crate::exit::{Exit, ExitError};
use crate::{print, text_file};

pub(crate) fn set(args: &SettingArgs) -> Result<Exit, ExitError> {
    let mut changes = Vec::new();
    for setting in &args.settings {
        let Some((key, value)) = setting.split_once('=') else {
            return Err(ExitError::usage("write KEY=VALUE, such as join=peer-a"));
        };
        changes.push((key.trim(), Some(value.trim())));
    }
    change(args, &changes)
}

pub(crate) fn unset(args: &SettingArgs) -> Result<Exit, ExitError> {
    let changes: Vec<_> = args.settings.iter().map(|key| (key.trim(), None)).collect();
    change(args, &changes)
}

fn change(args: &SettingArgs, changes: &[(&str, Option<&str>)]) -> Result<Exit, ExitError> {
    if args.common.data_dir.data.is_some() && args.config.is_none() {
        return Err(ExitError::usage(
            "add --cluster to change that node's cluster, or name its file with --config",
        ));
    }
    let named = args.config.clone().unwrap_or_else(|| DEFAULT_PATH.into());
    let name = named.display();
    let failed = |error: io::Error| {
        let advice = if error.kind() == io::ErrorKind::PermissionDenied {
            "; run this as root, or name another file with --config"
        } else {
            ""
        };
        anyhow!("cannot change {name}: {error}{advice}")
    };
    let path = if named.exists() {
        trusted_path::check(&named).map_err(failed)?;
        named.canonicalize().map_err(failed)?
    } else {
        absolute(&named)
    };
    let Some(parent) = path.parent().filter(|_| path.is_file() || !path.exists()) else {
        return Err(ExitError::usage(format!("{name} is not a regular file")));
    };
    if !parent.exists() {
        folder::make_trusted(parent, 0o755).map_err(failed)?;
    }
    // Two commands at once must not lose a change. Some file systems cannot lock a folder.
    let _turn = File::open(parent).and_then(|it| it.lock().map(|()| it));
    let text = path.exists().then(|| text_file::read(&path)).transpose()?;
    let text = text.unwrap_or_default();
    let edited = edit(&named, &text, changes).map_err(ExitError::usage)?;
    let is_changed = edited.text != text;
    let has_login = changes
        .iter()
        .any(|&(key, value)| key == "upstream-proxy" && value.is_some_and(|it| it.contains('@')));
    if is_changed {
        let new_mode = if has_login { 0o600 } else { 0o644 };
        replace(parent, &path, &edited.text, new_mode).map_err(failed)?;
    }
    // Taking that right away could lock out the daemon's user.
    if has_login && fs::metadata(&path).is_ok_and(|it| it.mode() & 0o004 != 0) {
        print::warnings([format!(
            "{name} has the proxy's login and is readable by all; run `chmod o-r` on it, and then restart the service"
        )]);
    }
    print::warnings(&edited.warnings);
    if args.common.json {
        print::json(&serde_json::json!({"file": name.to_string(), "changed": is_changed}))
    } else if is_changed {
        print::line(format!(
            "changed {name}; reload or restart the node to apply it"
        ))
    } else {
        print::line(format!("nothing has to change in {name}"))
    }
}

/// Replaces the file in one step, and keeps its owner, mode and ACL. A missing file gets `new_mode`.
fn replace(parent: &Path, path: &Path, text: &str, new_mode: u32) -> io::Result<()> {
    let mut draft = NamedTempFile::new_in(parent)?;
    draft.write_all(text.as_bytes())?;
    let file = draft.as_file();
    if let Ok(old) = fs::metadata(path) {
        // Unlike a download, this must fail if it cannot keep the owner.
        fchown(file, Some(old.uid()), Some(old.gid()))?;
        copy_permissions(file, path)?;
    } else {
        file.set_permissions(Permissions::from_mode(new_mode))?;
    }
    file.sync_all()?;
    draft.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_configuration_stays_private() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("dfnode.toml");
        for new_mode in [0o640, 0o644] {
            replace(parent.path(), &path, "", new_mode).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o640);
        }
    }
}
