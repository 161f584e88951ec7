//! Resolves settings from flags, environment variables and the configuration file, in that order of precedence.
//!
//! All three are parsed into [`NodeArgs`] and merged key by key as TOML tables. A daemon puts the [`cluster`]'s below them.

mod certificates;
pub(crate) mod cluster;
mod file;
mod folders;
mod parse;
mod upstream;
pub(crate) mod warnings;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, CommandFactory as _, FromArgMatches as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::Table;

use crate::args::{Cli, Command, LogArgs, NodeArgs, ignore_empty_variables, leaf};
use crate::exit::{Exit, Failure};

pub(crate) use certificates::certificates;
pub(crate) use file::DEFAULT_PATH;
use folders::data_folder;
pub(crate) use folders::{
    FOLDER_MODE, SYSTEM_DATA, fallback_folders, temporary_folders, user_folders,
};
pub(crate) use upstream::{Choice, ProxyVariables, Upstream, routes, without_login};

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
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

impl fmt::Display for Origin {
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
pub(crate) struct Settings {
    /// The merged values. Unset values are empty, not defaulted.
    pub(crate) values: NodeArgs,
    /// The origin of each value, by key.
    origins: BTreeMap<String, Origin>,
    /// The keys to which the file gives another value than a flag or variable does.
    pub(crate) overridden: Vec<String>,
    /// The usual proxy variables, which apply where `values` say nothing.
    proxy_variables: ProxyVariables,
    /// The file that was read.
    pub(crate) file: Option<PathBuf>,
    /// The node's folder.
    pub(crate) data: PathBuf,
    /// Warnings about values that probably do not mean what the user intended.
    pub(crate) warnings: Vec<String>,
}

impl Settings {
    /// Merges `args`, which clap parsed from `matches`, over the configuration file.
    ///
    /// # Errors
    ///
    /// If an explicitly named file cannot be read, or the file is invalid.
    pub(crate) fn load(
        args: &NodeArgs,
        log: &LogArgs,
        matches: &ArgMatches,
    ) -> Result<Self, Failure> {
        let mut faults = Vec::new();
        let settings = Self::load_valid(args, log, matches, &mut faults);
        Failure::if_any(faults).and(settings)
    }

    /// Like [`Settings::load`], but skips the mistakes in the file and adds them to `faults`.
    pub(crate) fn load_valid(
        args: &NodeArgs,
        log: &LogArgs,
        matches: &ArgMatches,
        faults: &mut Vec<Failure>,
    ) -> Result<Self, Failure> {
        let mut typed = args.clone();
        typed.log_format = log.log_format;
        typed.log_level.clone_from(&log.log_level);
        let typed = table_of(&typed)?;
        let read = file::read(args.config.as_deref(), faults);
        let warnings = warnings::of_node(args, read.as_ref());
        let (file, from_file) = match read {
            Some((path, read)) => (Some(path), table_of(&read)?),
            None => (None, Table::new()),
        };
        let mut origins = BTreeMap::new();
        for key in from_file.keys() {
            origins.extend(file.clone().map(|file| (key.clone(), Origin::File(file))));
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
            overridden,
            proxy_variables: ProxyVariables::read(),
            file,
            data,
            warnings,
        })
    }

    /// Resolves the settings as `dfnode run` would with these flags.
    pub(crate) fn of_run(flags: Vec<OsString>) -> Result<Self, Failure> {
        let words = ["dfnode".into(), "run".into()].into_iter().chain(flags);
        let matches = ignore_empty_variables(Cli::command()).try_get_matches_from(words)?;
        let cli = Cli::from_arg_matches(&matches)?;
        let Command::Run(run) = cli.command else {
            return Err(Failure::usage("no node to run"));
        };
        Self::load(&run, &cli.log, leaf(&matches))
    }

    /// Where the value of `key` comes from.
    pub(crate) fn origin(&self, key: &str) -> &Origin {
        self.origins.get(key).unwrap_or(&Origin::Default)
    }
}

/// Reads the configuration file, if there is one.
pub(crate) fn read_file(named: Option<&Path>) -> Result<Option<NodeArgs>, Failure> {
    let mut faults = Vec::new();
    let read = file::read(named, &mut faults);
    Failure::if_any(faults)?;
    Ok(read.map(|(_, values)| values))
}

/// The data folder that the configuration file names. The file's mistakes count only if it names none.
pub(crate) fn data_in_file(named: Option<&Path>) -> Result<Option<PathBuf>, Failure> {
    let mut faults = Vec::new();
    let data = file::read(named, &mut faults).and_then(|(_, values)| values.data);
    if data.is_none() {
        Failure::if_any(faults)?;
    }
    Ok(data)
}

/// Reads the configuration file for a command without `--config`: `DFNODE_CONFIG`, else the default path.
pub(crate) fn read_default_file() -> Result<Option<NodeArgs>, Failure> {
    let named = std::env::var_os("DFNODE_CONFIG").filter(|path| !path.is_empty());
    read_file(named.as_deref().map(Path::new))
}

/// Returns the data folder from the command line, else from the configuration file, else the default.
pub(crate) fn node_folder(typed: Option<&Path>) -> Result<PathBuf, Failure> {
    if let Some(folder) = typed {
        return Ok(folder.to_owned());
    }
    match read_default_file()?.and_then(|values| values.data) {
        Some(folder) => Ok(folder),
        None => Ok(data_folder()?),
    }
}

/// Merges two tables. A top-level key of `upper` replaces the same key of `lower`.
pub(crate) fn overlay<T: DeserializeOwned>(lower: Table, upper: Table) -> Result<T, Failure> {
    let mut merged = lower;
    for (key, value) in upper {
        merged.insert(key, value);
    }
    // This does not fail for tables that were serialized from a `T`.
    merged
        .try_into()
        .map_err(|error| Failure::new(Exit::Usage, error))
}

/// Serializes the values that are set.
pub(crate) fn table_of<T: Serialize>(values: &T) -> Result<Table, Failure> {
    Table::try_from(values).map_err(Failure::from)
}

fn origin_of(key: &str, matches: &ArgMatches) -> Origin {
    match matches.value_source(&key.replace('-', "_")) {
        Some(ValueSource::EnvVariable) => Origin::Variable(variable_of(key)),
        _ => Origin::Flag(format!("--{key}")),
    }
}

/// Returns the environment variable for `key`.
fn variable_of(key: &str) -> String {
    format!("DFNODE_{}", key.replace('-', "_").to_uppercase())
}

/// Returns the error in the value of an argument's environment variable, if there is one.
pub(crate) fn variable_error(argument: &Arg) -> Option<Failure> {
    let name = argument.get_env()?;
    std::env::var_os(name).filter(|value| !value.is_empty())?;
    let alone = clap::Command::new("dfnode").arg(argument.clone());
    let error = alone.try_get_matches_from(["dfnode"]).err()?;
    let why = error
        .source()
        .map_or_else(|| error.kind().to_string(), ToString::to_string);
    Some(Failure::usage(format!("{}: {why}", name.display())))
}

/// Returns the keys of the node settings in `--help` order.
pub(crate) fn keys() -> Vec<String> {
    let command = NodeArgs::augment_args(clap::Command::new("run"));
    let flags = command
        .get_arguments()
        .filter_map(|argument| argument.get_long());
    let flags = flags.filter(|flag| *flag != "config").map(str::to_owned);
    flags
        .chain(["log-format", "log-level", "source"].map(str::to_owned))
        .collect()
}

/// Makes `path` absolute, or returns it unchanged if that fails.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

#[cfg(test)]
pub(crate) mod tests;
