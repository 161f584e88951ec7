//! Settings for all hosts, or for those of a zone. The program applies them below each host's own.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_gossip::Zone;
use dfnode_record::{Entry, Record};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Written;
use crate::actor::Actor;
use crate::context::{Shared, draft};
use crate::error::{Error, printable};
use crate::members::roster::is_word;

pub(super) const PREFIX: &str = "setting/";
const MAX_VALUE_BYTES: usize = 4096;

/// The settings that apply to one host, by their keys.
pub type ClusterSettings = BTreeMap<String, SettingView>;

/// Sets a live setting on every host that does not set it itself.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSetting {
    /// The key, as in the configuration file.
    pub key: String,
    /// The value, as the flag takes it.
    pub value: String,
    /// Only in this zone. That goes before a value for all.
    pub zone: Option<String>,
}

/// Takes a setting back.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnsetSetting {
    /// The key.
    pub key: String,
    /// The zone for which it was set.
    pub zone: Option<String>,
}

/// Lists the cluster's settings.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSettings {}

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

fn key_of(key: &str, zone: Option<&str>) -> Result<String, Error> {
    if !is_word(key) || key.contains('/') {
        return Err(Error::Invalid(
            "that is no setting; `dfnode config print` shows them".to_owned(),
        ));
    }
    let zone = zone.unwrap_or_default();
    Zone::try_new(zone).map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(format!("{PREFIX}{key}/{}", hex::encode(zone)))
}

/// The setting and the zone in an entry's key.
fn parts_of(entry: &Entry) -> Option<(&str, Option<String>)> {
    let (key, zone) = entry.body.key.strip_prefix(PREFIX)?.split_once('/')?;
    let zone = String::from_utf8(hex::decode(zone).ok()?).ok()?;
    Zone::try_new(&zone).ok()?;
    Some((key, Some(zone).filter(|zone| !zone.is_empty())))
}

/// A key's value for all comes before those for zones.
fn all(record: &Record) -> impl Iterator<Item = SettingView> {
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

pub(crate) async fn set(
    shared: Arc<Shared>,
    actor: Actor,
    request: SetSetting,
) -> Result<Written, Error> {
    let key = key_of(&request.key, request.zone.as_deref())?;
    if request.value.len() > MAX_VALUE_BYTES || request.value.contains(char::is_control) {
        return Err(Error::Invalid(format!(
            "a value is one line of at most {MAX_VALUE_BYTES} bytes"
        )));
    }
    let check = shared.config.borrow().check_setting;
    check(&request.key, &request.value).map_err(Error::Invalid)?;
    let entries = actor
        .write(&shared, vec![draft(key, Some(&request.value))?])
        .await?;
    Ok(Written::of(&shared, &entries))
}

pub(crate) async fn unset(
    shared: Arc<Shared>,
    actor: Actor,
    request: UnsetSetting,
) -> Result<Written, Error> {
    let key = key_of(&request.key, request.zone.as_deref())?;
    if shared
        .record()
        .get(&key)
        .is_none_or(|entry| entry.body.value.is_none())
    {
        let (key, place) = (&request.key, place(request.zone));
        return Err(Error::NotFound(format!(
            "{key} is not set {place}; `dfnode config list` shows what is"
        )));
    }
    let entries = actor.write(&shared, vec![draft(key, None::<&()>)?]).await?;
    Ok(Written::of(&shared, &entries))
}

pub(crate) async fn list(
    shared: Arc<Shared>,
    _: Actor,
    _: ListSettings,
) -> Result<Vec<SettingView>, Error> {
    Ok(all(&shared.record()).collect())
}

fn place(zone: Option<String>) -> String {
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
