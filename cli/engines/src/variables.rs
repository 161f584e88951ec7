//! Environment variables, and the files that set them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A variable's value and where it is set.
#[derive(Clone, Debug)]
pub(crate) struct VariableValue {
    pub(crate) value: String,
    pub(crate) source: PathBuf,
}

/// Variables by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables(pub(crate) BTreeMap<String, VariableValue>);

impl Variables {
    /// Parses words of the form `NAME=value`, and ignores others.
    pub(crate) fn of(words: impl IntoIterator<Item = impl AsRef<str>>, source: &Path) -> Self {
        let mut variables = Self::default();
        for word in words {
            if let Some((name, value)) = word.as_ref().split_once('=') {
                variables.set(name, value, source);
            }
        }
        variables
    }

    /// Parses the plain assignments of a shell script.
    pub(crate) fn of_script(text: &str, source: &Path) -> Self {
        let lines = lines(text).into_iter().map(|line| words(&line));
        let assigning = lines.filter(|words| {
            words
                .iter()
                .all(|word| word == "export" || word.contains('='))
        });
        Self::of(assigning.flatten(), source)
    }

    /// Parses an `EnvironmentFile`. As in systemd, a line with `export` does not set its variable.
    pub(crate) fn of_systemd_file(text: &str, source: &Path) -> Self {
        Self::of(lines(text).iter().map(|line| words(line).join(" ")), source)
    }

    /// Sets one variable.
    pub(crate) fn set(&mut self, name: &str, value: &str, source: &Path) {
        let setting = VariableValue {
            value: value.trim().to_owned(),
            source: source.to_owned(),
        };
        self.0.insert(name.trim().to_owned(), setting);
    }

    /// Adds variables that override the present ones.
    pub(crate) fn extend(&mut self, later: Self) {
        self.0.extend(later.0);
    }

    /// Returns a proxy variable as Go programs read it: in upper case, or in lower case if that is empty.
    pub(crate) fn effective(&self, name: &str) -> Option<&VariableValue> {
        let settings = [self.0.get(name), self.0.get(&name.to_lowercase())];
        settings
            .into_iter()
            .flatten()
            .find(|setting| !setting.value.is_empty())
    }

    /// Returns the entries of `NO_PROXY`.
    pub(crate) fn exceptions(&self) -> Vec<&str> {
        let list = self
            .effective("NO_PROXY")
            .map_or("", |setting| &setting.value);
        list.split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
            .collect()
    }
}

/// Returns the lines without comments, and joins those that end with a backslash.
pub(crate) fn lines(text: &str) -> Vec<String> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let kept: Vec<_> = lines.filter(|line| !line.starts_with(['#', ';'])).collect();
    kept.join("\n")
        .replace("\\\n", " ")
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Splits a line into words and removes their quotes.
pub(crate) fn words(line: &str) -> Vec<String> {
    shlex::Shlex::new(line).collect()
}
