//! Finds the running node on this host.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Once;

use dfnode_node::control::{Client, ClientError, SOCKET_NAME};
use dfnode_node::trusted_path;

use crate::config::{DEFAULT_PATH, SYSTEM_DATA, absolute, data_in_file, user_folders};
use crate::exit::ExitError;
use crate::{print, wait_for_daemon};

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

/// Returns the default folders: the user's, then the system's.
fn default_dirs() -> Vec<DataDir> {
    let system = PathBuf::from(SYSTEM_DATA);
    let folders = user_folders().into_iter().chain([system]);
    folders.map(DataDir::new).collect()
}

/// Follows the links in the part of `path` that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = absolute(path);
    let real = |start: &Path| {
        Some(
            start
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(start).ok()?),
        )
    };
    let found = path.ancestors().find_map(real);
    found.unwrap_or(path)
}

/// Where a command looks for its node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SearchScope {
    /// Only in the folder that the user has named, so that a typo reaches no other node.
    Named(DataDir),
    /// In the folder that the host's configuration file names, if any, and then in the default ones. The daemon may have
    /// started before that file was changed.
    Usual(Option<DataDir>),
}

impl SearchScope {
    /// Takes the first of `--data`, `DFNODE_DATA`, and the file of `--config` or `DFNODE_CONFIG`.
    ///
    /// # Errors
    /// If that file has a mistake and names no folder, because the mistake may hide one.
    pub(crate) fn of(typed: Option<&Path>, config: Option<&Path>) -> Result<Self, ExitError> {
        let given = |flag: Option<&Path>, variable| {
            let value = env::var_os(variable).filter(|value| !value.is_empty());
            flag.map(Path::to_owned)
                .or_else(|| value.map(PathBuf::from))
        };
        if let Some(folder) = given(typed, "DFNODE_DATA") {
            return Ok(Self::Named(DataDir::new(folder)));
        }
        let Some(config) = given(config, "DFNODE_CONFIG") else {
            // Commands that need the host's file report its mistakes.
            return Ok(Self::Usual(
                data_in_file(None).ok().flatten().map(DataDir::new),
            ));
        };
        let named = data_in_file(Some(&config))?.map(DataDir::new);
        Ok(named.map_or(Self::Usual(None), Self::Named))
    }

    /// Whether it looks in `folder`.
    pub(crate) fn includes(&self, folder: &Path) -> bool {
        let is_it = |it: &DataDir| resolved(it.folder()) == resolved(folder);
        match self {
            Self::Named(named) => is_it(named),
            Self::Usual(configured) => configured.iter().chain(&default_dirs()).any(is_it),
        }
    }

    /// Whether it looks in any of the default folders.
    pub(crate) fn includes_a_default(&self) -> bool {
        default_dirs().iter().any(|it| self.includes(it.folder()))
    }

    /// Connects to the first node that responds, or returns each folder tried with its error.
    ///
    /// A default folder is used only if it passes [`trusted_path::check`]. A configured one need not.
    pub(crate) async fn find(&self) -> Result<(DataDir, Client), Vec<(DataDir, ClientError)>> {
        if let Ok(found) = self.find_now().await {
            return Ok(found);
        }
        wait_for_daemon::wait(self).await;
        self.find_now().await
    }

    async fn find_now(&self) -> Result<(DataDir, Client), Vec<(DataDir, ClientError)>> {
        static WARNED: Once = Once::new();
        let (configured, usual) = match self {
            Self::Named(named) => (Some(named), Vec::new()),
            Self::Usual(configured) => (configured.as_ref(), default_dirs()),
        };
        let mut missed = Vec::new();
        if let Some(data_dir) = configured {
            match Client::connect(&data_dir.socket()).await {
                Ok(client) => return Ok((data_dir.clone(), client)),
                Err(error) => missed.push((data_dir.clone(), error)),
            }
        }
        for data_dir in usual.into_iter().filter(|it| Some(it) != configured) {
            match connect_if_trusted(&data_dir).await {
                Ok(client) => {
                    let warning = configured.map(|configured| {
                        let [configured, used] = [configured, &data_dir].map(|it| it.folder().display());
                        format!("no node answers in {configured}, which {DEFAULT_PATH} names; using the one in {used}")
                    });
                    WARNED.call_once(|| print::warnings(warning));
                    return Ok((data_dir, client));
                }
                Err(error) => missed.push((data_dir, error)),
            }
        }
        Err(missed)
    }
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
        let search = SearchScope::of(None, Some(&file)).unwrap();
        assert_eq!(search, SearchScope::Named(DataDir::new("/named".into())));
    }

    #[test]
    fn the_data_flag_excludes_other_folders() {
        assert_eq!(
            SearchScope::of(Some(Path::new("/a")), None).unwrap(),
            SearchScope::Named(DataDir::new("/a".into()))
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
