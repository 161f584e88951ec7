//! The entries that hold settings for all hosts, or for those of a zone.

use std::collections::BTreeMap;
use std::fmt;

use dfnode_gossip::Zone;
use dfnode_record::{Entry, Record};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::{Error, printable};
use crate::members::roster::is_word;

pub(super) const PREFIX: &str = "setting/";

/// The settings that apply to one host, by their keys.
pub type ClusterSettings = BTreeMap<String, SettingView>;

/// A setting of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingView {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The zone, unless it is for all.
    pub zone: Option<String>,
}

/// What a host has made of a setting of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedSetting {
    /// The setting.
    pub setting: SettingView,
    /// Why its value is not in effect there.
    pub obstacle: Option<NotAppliedReason>,
}

/// Why a host does not use a value of the cluster. It prints as the end of a sentence about the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotAppliedReason {
    /// The host sets another value itself.
    Own {
        /// The flag, variable or file that has it.
        origin: String,
    },
    /// The host cannot apply it.
    Unusable {
        /// The error.
        why: String,
    },
}

impl fmt::Display for NotAppliedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own { origin } => write!(f, "overrides it with its own value from {origin}"),
            Self::Unusable { why } => write!(f, "cannot apply it: {why}"),
        }
    }
}

pub(crate) fn key_of(key: &str, zone: Option<&str>) -> Result<String, Error> {
    if !is_word(key) || key.contains('/') {
        return Err(Error::Invalid(
            "that is not the name of a setting; `dfnode config print` lists the settings"
                .to_owned(),
        ));
    }
    let zone = zone.unwrap_or_default();
    Zone::try_new(zone).map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(format!("{PREFIX}{key}/{}", hex::encode(zone)))
}

/// The setting and the zone in an entry's key.
pub(crate) fn parts_of(entry: &Entry) -> Option<(&str, Option<String>)> {
    let (key, zone) = entry.body.key.strip_prefix(PREFIX)?.split_once('/')?;
    let zone = String::from_utf8(hex::decode(zone).ok()?).ok()?;
    Zone::try_new(&zone).ok()?;
    Some((key, Some(zone).filter(|zone| !zone.is_empty())))
}

/// A key's value for all comes before those for zones.
pub(crate) fn all(record: &Record) -> impl Iterator<Item = SettingView> {
    record.starting_with(PREFIX).filter_map(|entry| {
        let (key, zone) = parts_of(entry)?;
        let value = entry
            .value()
            .filter(|it: &String| !it.contains(char::is_control))?;
        Some(SettingView {
            key: key.to_owned(),
            value,
            zone,
        })
    })
}

/// Those of `settings` that apply in a zone.
pub fn for_zone(settings: impl IntoIterator<Item = SettingView>, zone: &str) -> ClusterSettings {
    let applying = settings
        .into_iter()
        .filter(|it| it.zone.as_ref().is_none_or(|it| it == zone));
    applying.map(|it| (it.key.clone(), it)).collect()
}

pub(crate) fn in_effect(record: &Record, zone: &str) -> ClusterSettings {
    for_zone(all(record), zone)
}

pub(crate) fn place(zone: Option<String>) -> String {
    zone.map_or_else(
        || "for the cluster".to_owned(),
        |zone| format!("for zone {}", printable(&zone)),
    )
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    let (key, zone) = parts_of(entry)?;
    let place = place(zone);
    Some(match entry.value::<String>() {
        Some(value) => format!("set {key}={value} {place}"),
        None => format!("unset {key} {place}"),
    })
}
