//! Resolves settings from flags, environment variables and the configuration file, in that order of precedence.
//!
//! All three are parsed into [`NodeArgs`] and merged key by key as TOML tables. A daemon puts the cluster's below them.

mod certificates;
pub(crate) mod cluster_wide;
pub mod edit;
mod file;
mod folders;
mod parse;
mod upstream;
pub mod warnings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use dfnode_cluster::commands::settings::AppliedSetting;
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Table;

use crate::exit::{Exit, ExitError};
use crate::settings::{LogArgs, NodeArgs, ignore_empty_variables, variable_of};

pub use certificates::certificates;
pub use file::{DEFAULT_PATH, read as read_valid};
pub(crate) use folders::FOLDER_MODE;
use folders::data_folder;
pub use folders::{SYSTEM_DATA, absolute, fallback_folders, temporary_folders, user_folders};
pub(crate) use upstream::DEFAULT_LISTEN;
pub use upstream::{ProxyVariables, SchemeProxy, UpstreamProxies, routes, without_login};

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SettingOrigin {
    /// From this flag.
    Flag(String),
    /// From this variable.
    Variable(String),
    /// From this file.
    File(PathBuf),
    /// From the cluster's settings, for this zone or for all.
    Cluster(Option<String>),
    /// The value was not set.
    Default,
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => f.write_str(flag),
            Self::Variable(name) => f.write_str(name),
            Self::File(path) => path.display().fmt(f),
            Self::Cluster(None) => f.write_str("the cluster"),
            Self::Cluster(Some(zone)) => write!(f, "the cluster, for zone {zone}"),
            Self::Default => f.write_str("default"),
        }
    }
}

/// A node's settings, and where each comes from.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The merged values. Unset values are empty, not defaulted.
    pub values: NodeArgs,
    /// The origin of each value, by key.
    pub(crate) origins: BTreeMap<String, SettingOrigin>,
    /// For each of the cluster's settings, the result of applying it in [`Settings::with_cluster`].
    pub(crate) followed: Vec<AppliedSetting>,
    /// The keys to which the file gives another value than a flag or variable does.
    pub(crate) overridden: Vec<String>,
    /// The usual proxy variables, which apply where `values` say nothing.
    proxy_variables: ProxyVariables,
    /// The file that was read.
    pub file: Option<PathBuf>,
    /// The node's folder.
    pub data: PathBuf,
    /// Warnings about values that probably do not mean what the user intended.
    pub warnings: Vec<String>,
    /// The settings from flags and variables, which a reload merges over the file again.
    pub(crate) flags: Arc<Flags>,
}

/// The settings that the command line and the variables give.
#[derive(Debug, Clone)]
pub struct Flags {
    pub(crate) args: NodeArgs,
    matches: ArgMatches,
    /// Whether the process's variables and the files in `/etc/dfnode` are ignored.
    pub(crate) is_isolated: bool,
}

impl Flags {
    /// Takes `args` and `log`, which clap parsed from `matches`.
    pub fn new(mut args: NodeArgs, log: LogArgs, matches: ArgMatches) -> Self {
        (args.log_format, args.log_level) = (log.log_format, log.log_level);
        Self {
            args,
            matches,
            is_isolated: false,
        }
    }

    /// Parses flags of `dfnode run` for a node that takes nothing else from its process or from `/etc/dfnode`.
    pub fn isolated(words: Vec<OsString>) -> Result<Self, ExitError> {
        let mut flags = Self::parse(words, |run| run.mut_args(|it| it.env(None::<&'static str>)))?;
        flags.is_isolated = true;
        Ok(flags)
    }

    fn parse(words: Vec<OsString>, adjust: fn(Command) -> Command) -> Result<Self, ExitError> {
        let run = Command::new("dfnode run").no_binary_name(true);
        let run = adjust(LogArgs::augment_args(NodeArgs::augment_args(run)));
        let matches = run.try_get_matches_from(words)?;
        let args = NodeArgs::from_arg_matches(&matches)?;
        Ok(Self::new(
            args,
            LogArgs::from_arg_matches(&matches)?,
            matches,
        ))
    }
}

impl Settings {
    /// Merges `flags` over the configuration file.
    ///
    /// # Errors
    ///
    /// If an explicitly named file cannot be read, or the file is invalid.
    pub fn load(flags: Flags) -> Result<Self, ExitError> {
        let mut faults = Vec::new();
        let settings = Self::load_valid(flags, &mut faults);
        ExitError::if_any(faults).and(settings)
    }

    /// Like [`Settings::load`], but skips the mistakes in the file and adds them to `faults`.
    pub fn load_valid(flags: Flags, faults: &mut Vec<ExitError>) -> Result<Self, ExitError> {
        let (args, matches) = (&flags.args, &flags.matches);
        let typed = table_of(args)?;
        let read = match args.config.as_deref() {
            None if flags.is_isolated => None,
            named => file::read(named, faults),
        };
        let warnings = warnings::of_node(args, read.as_ref());
        let (file, from_file) = match read {
            Some((path, read)) => (Some(path), table_of(&read)?),
            None => (None, Table::new()),
        };
        let mut origins = BTreeMap::new();
        for key in from_file.keys() {
            origins.extend(
                file.clone()
                    .map(|file| (key.clone(), SettingOrigin::File(file))),
            );
        }
        for key in typed.keys() {
            origins.insert(key.clone(), origin_of(key, matches));
        }
        let overridden = from_file
            .iter()
            .filter(|(key, value)| typed.get(*key).is_some_and(|typed| typed != *value))
            .map(|(key, _)| key.clone())
            .collect();
        let values: NodeArgs = overlay(from_file, typed)?;
        let data = match &values.data {
            Some(data) => data.clone(),
            None => data_folder()?,
        };
        Ok(Self {
            values,
            origins,
            followed: Vec::new(),
            overridden,
            proxy_variables: if flags.is_isolated {
                ProxyVariables::default()
            } else {
                ProxyVariables::read()
            },
            file,
            data,
            warnings,
            flags: Arc::new(flags),
        })
    }

    /// Resolves the settings as `dfnode run` would with these flags.
    pub fn of_run(flags: Vec<OsString>) -> Result<Self, ExitError> {
        Self::load(Flags::parse(flags, ignore_empty_variables)?)
    }

    /// Where the value of `key` comes from.
    pub fn origin(&self, key: &str) -> &SettingOrigin {
        self.origins.get(key).unwrap_or(&SettingOrigin::Default)
    }
}

/// Reads the configuration file, if there is one.
pub fn read_file(named: Option<&Path>) -> Result<Option<NodeArgs>, ExitError> {
    let mut faults = Vec::new();
    let read = file::read(named, &mut faults);
    ExitError::if_any(faults)?;
    Ok(read.map(|(_, values)| values))
}

/// The data folder that the configuration file names. The file's mistakes count only if it names none.
pub fn data_in_file(named: Option<&Path>) -> Result<Option<PathBuf>, ExitError> {
    let mut faults = Vec::new();
    let data = file::read(named, &mut faults).and_then(|(_, values)| values.data);
    if data.is_none() {
        ExitError::if_any(faults)?;
    }
    Ok(data)
}

/// Reads the configuration file for a command without `--config`: `DFNODE_CONFIG`, else the default path.
pub fn read_default_file() -> Result<Option<NodeArgs>, ExitError> {
    let named = std::env::var_os("DFNODE_CONFIG").filter(|path| !path.is_empty());
    read_file(named.as_deref().map(Path::new))
}

/// Returns the data folder from the command line, else from the configuration file, else the default.
pub fn node_folder(typed: Option<&Path>) -> Result<PathBuf, ExitError> {
    if let Some(folder) = typed {
        return Ok(folder.to_owned());
    }
    match read_default_file()?.and_then(|values| values.data) {
        Some(folder) => Ok(folder),
        None => Ok(data_folder()?),
    }
}

/// Merges two tables. A top-level key of `upper` replaces the same key of `lower`.
pub fn overlay<T: DeserializeOwned>(lower: Table, upper: Table) -> Result<T, ExitError> {
    let mut merged = lower;
    for (key, value) in upper {
        merged.insert(key, value);
    }
    // This does not fail for tables that were serialized from a `T`.
    merged
        .try_into()
        .map_err(|error| ExitError::new(Exit::Usage, error))
}

/// Serializes the values that are set.
pub fn table_of<T: Serialize>(values: &T) -> Result<Table, ExitError> {
    Table::try_from(values).map_err(ExitError::from)
}

fn origin_of(key: &str, matches: &ArgMatches) -> SettingOrigin {
    match matches.value_source(&key.replace('-', "_")) {
        Some(ValueSource::EnvVariable) => SettingOrigin::Variable(variable_of(key)),
        _ => SettingOrigin::Flag(format!("--{key}")),
    }
}

#[cfg(test)]
pub(crate) mod tests;
