//! Finds the running node on this host.

use std::env;
use std::path::{Path, PathBuf};

use dfnode_node::control::{Client, ClientError, SOCKET_NAME};
use dfnode_node::trusted_path;

use crate::config::{SYSTEM_DATA, read_default_file, read_file, user_folders};

/// A possible data folder of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataDir(PathBuf);

impl DataDir {
    /// Wraps `folder`.
    pub(crate) const fn new(folder: PathBuf) -> Self {
        Self(folder)
    }

    /// The node's folder.
    pub(crate) fn folder(&self) -> &Path {
        &self.0
    }

    /// The path of the control socket.
    pub(crate) fn socket(&self) -> PathBuf {
        self.0.join(SOCKET_NAME)
    }
}

/// Returns the explicitly configured folders: only `--data` if given, else those from `DFNODE_DATA` and the
/// configuration file (`config`, or the default file).
fn configured_dirs(typed: Option<&Path>, config: Option<&Path>) -> Vec<DataDir> {
    if let Some(folder) = typed {
        return vec![DataDir::new(folder.to_owned())];
    }
    // Commands that need the file report its errors.
    let file = config.map_or_else(read_default_file, |config| read_file(Some(config)));
    let in_file = file.ok().flatten().and_then(|configured| configured.data);
    let variable = env::var_os("DFNODE_DATA")
        .filter(|folder| !folder.is_empty())
        .map(PathBuf::from);
    let configured = [variable, in_file].into_iter().flatten();
    configured.map(DataDir::new).collect()
}

/// Returns the default folders: the user's, then the system's.
fn default_dirs() -> Vec<DataDir> {
    let system = PathBuf::from(SYSTEM_DATA);
    let folders = user_folders().into_iter().chain([system]);
    folders.map(DataDir::new).collect()
}

/// Connects to the first node that responds, or returns each folder tried with its error.
///
/// A default folder is used only if it passes [`trusted_path::check`]. An explicitly configured one need not.
pub(crate) async fn find(
    typed: Option<&Path>,
    config: Option<&Path>,
) -> Result<(DataDir, Client), Vec<(DataDir, ClientError)>> {
    let mut missed = Vec::new();
    let named = configured_dirs(typed, config);
    let usual = if typed.is_some() {
        Vec::new()
    } else {
        default_dirs()
    };
    for data_dir in &named {
        match Client::connect(&data_dir.socket()).await {
            Ok(client) => return Ok((data_dir.clone(), client)),
            Err(error) => missed.push((data_dir.clone(), error)),
        }
    }
    for data_dir in usual
        .into_iter()
        .filter(|data_dir| !named.contains(data_dir))
    {
        match connect_if_trusted(&data_dir).await {
            Ok(client) => return Ok((data_dir, client)),
            Err(error) => missed.push((data_dir, error)),
        }
    }
    Err(missed)
}

/// Connects to the node in `data_dir`, unless another user may have planted its socket.
pub(crate) async fn connect_if_trusted(data_dir: &DataDir) -> Result<Client, ClientError> {
    let client = Client::connect(&data_dir.socket()).await?;
    trusted_path::check(&data_dir.socket()).map_err(ClientError::Connect)?;
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_configuration_file_locates_the_node() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("named.toml");
        std::fs::write(&file, "data = '/named'\n").unwrap();
        let places = configured_dirs(None, Some(&file));
        assert!(places.contains(&DataDir::new(PathBuf::from("/named"))));
    }

    #[test]
    fn the_data_flag_excludes_other_folders() {
        assert_eq!(
            configured_dirs(Some(Path::new("/a")), None),
            [DataDir::new(PathBuf::from("/a"))]
        );
    }

    #[test]
    fn the_system_is_asked_last() {
        let places = default_dirs();
        assert_eq!(
            places.last(),
            Some(&DataDir::new(PathBuf::from(SYSTEM_DATA)))
        );
    }
}
