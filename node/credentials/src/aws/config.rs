//! Finds AWS's files and the chosen profile, and looks settings up.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::ini::{self, Section};
use crate::environment::{self, LookupContext};
use crate::login::Options;

/// Sections by their names.
type Sections = BTreeMap<String, Section>;

/// The variables and both files, at one moment.
pub(crate) struct Config<'a> {
    pub(super) env: &'a LookupContext,
    pub(super) options: &'a Options,
    /// The name of the chosen profile.
    pub(super) name: String,
    /// Its settings from both files.
    pub(super) chosen: Section,
    /// The profiles of `~/.aws/config`.
    pub(super) profiles: Sections,
    /// The profiles of `~/.aws/credentials`.
    pub(super) credentials_file: Sections,
    pub(super) services: Sections,
    pub(super) sso_sessions: Sections,
}

impl<'a> Config<'a> {
    pub(crate) fn read(env: &'a LookupContext, options: &'a Options) -> Result<Self, String> {
        let paths = [
            ("AWS_CONFIG_FILE", "~/.aws/config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        ];
        let [first, second] = paths.map(|(name, usual)| env.even_if_empty(name).unwrap_or(usual));
        let has_server = options.endpoint.is_some()
            || env
                .get(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "S3_ENDPOINT_URL"])
                .is_some();
        // The file may name another server than Amazon's.
        if !has_server
            && env.get(&["AWS_CONFIG_FILE"]).is_some()
            && access(env.expand(first), Access::READ_OK) == Err(Errno::ACCESS)
        {
            return Err(format!(
                "this user may not read {first}, which AWS_CONFIG_FILE names"
            ));
        }
        let sections = read_sections(env, first)?;
        let variables = ["AWS_DEFAULT_PROFILE", "AWS_PROFILE"];
        let mut config = Self {
            env,
            options,
            name: env.get(&variables).unwrap_or_else(|| "default".to_owned()),
            chosen: Section::new(),
            profiles: of_kind(&sections, "profile"),
            credentials_file: read_sections(env, second)?.into_iter().collect(),
            services: of_kind(&sections, "services"),
            sso_sessions: of_kind(&sections, "sso-session"),
        };
        let (name, chosen) = (&config.name, config.profile(&config.name));
        if chosen.is_none()
            && name != "default"
            && let Some(variable) = variables.iter().find(|it| env.get(&[it]).is_some())
        {
            let why = env.take_trouble().unwrap_or_else(|| {
                format!("{first} has no [profile {name}] and {second} no [{name}]")
            });
            return Err(format!("{variable} names the profile `{name}`, but {why}"));
        }
        config.chosen = chosen.unwrap_or_default();
        // The rest of the profile, with its server, may be in a file that was not read.
        if let Some(session) = config.chosen.get("sso_session")
            && !config.sso_sessions.contains_key(session)
        {
            return Err(format!(
                "the profile `{}` has an `sso_session`, but {first} has no [sso-session {session}]",
                config.name
            ));
        }
        Ok(config)
    }

    /// The settings of a profile. Those in `~/.aws/credentials` take precedence.
    pub(super) fn profile(&self, name: &str) -> Option<Section> {
        let parts = [&self.profiles, &self.credentials_file].map(|it| it.get(name));
        let parts = parts.into_iter().flatten().cloned();
        parts.reduce(|first, second| first.into_iter().chain(second).collect())
    }

    /// The value of a key in the chosen profile, unless it is empty.
    pub(super) fn key(&self, key: &str) -> Option<String> {
        self.chosen.get(key).filter(|it| !it.is_empty()).cloned()
    }

    /// The value of the variable `AWS_KEY`, or else of that key.
    pub(super) fn setting(&self, key: &str) -> Option<String> {
        let variable = format!("AWS_{}", key.to_ascii_uppercase());
        self.env.get(&[&variable]).or_else(|| self.key(key))
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        self.setting(key)
            .is_some_and(|it| it.eq_ignore_ascii_case("true"))
    }
}

/// The sections of the form `[KIND NAME]`.
fn of_kind(sections: &[(String, Section)], kind: &str) -> Sections {
    let named = |(header, section): &(String, Section)| match &ini::words(header)?[..] {
        [_, name] if header.starts_with(kind) => Some((name.clone(), section.clone())),
        _ => (kind == "profile" && header == "default").then(|| (header.clone(), section.clone())),
    };
    sections.iter().filter_map(named).collect()
}

/// A file that is missing, or that this user may not read, has no sections.
pub(super) fn read_sections(
    env: &LookupContext,
    path: &str,
) -> Result<Vec<(String, Section)>, String> {
    let path = env.expand(path);
    if !Path::new(&path).is_file() {
        return Ok(Vec::new());
    }
    match environment::read(&path) {
        Ok(text) => {
            ini::parse(&text).map_err(|(line, what)| format!("{path}, line {line}: {what}"))
        }
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            env.note_trouble(format!("this user may not read {path}"));
            Ok(Vec::new())
        }
        Err(error) => Err(format!("cannot read {path}: {error}")),
    }
}
