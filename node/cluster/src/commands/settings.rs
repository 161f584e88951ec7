//! Settings for all hosts, or for those of a zone. The program applies them below each host's own.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::setting_rollout::ask_all;
pub use super::setting_rollout::{SettingEffect, SettingException};
use crate::command_author::Actor;
pub use crate::entries::setting::{
    AppliedSetting, ClusterSettings, NotAppliedReason, SettingView, for_zone,
};
use crate::entries::setting::{all, key_of, place};
use crate::entries::{apply_marker, draft};
use crate::error::Error;
use crate::record::{RecordStore, Written};

const MAX_VALUE_BYTES: usize = 4096;
const ONLY_LATER_PULLS: &str = "it covers no private image that was pinned or pulled without this setting; pin or pull those again while their registry is up";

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

/// The reply to a new value.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SettingChange {
    /// What was written.
    #[serde(flatten)]
    pub written: Written,
    /// Where it has taken effect. An older node does not say.
    pub effect: Option<SettingEffect>,
    /// The same as lines for the user.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Why the value may stall or empty the cluster, and the command that takes it back.
    pub warning: Option<String>,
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

pub(crate) async fn set(
    record: Arc<RecordStore>,
    actor: Actor,
    request: SetSetting,
) -> Result<SettingChange, Error> {
    let key = key_of(&request.key, request.zone.as_deref())?;
    if request.value.len() > MAX_VALUE_BYTES || request.value.contains(char::is_control) {
        return Err(Error::Invalid(format!(
            "a value is one line of at most {MAX_VALUE_BYTES} bytes"
        )));
    }
    let check = record.cx.config.borrow().check_setting;
    let risk = check(&request.key, &request.value).map_err(Error::Invalid)?;
    let earlier = record.lock().get(&key).and_then(|it| it.value::<String>());
    let earlier = earlier.filter(|it| *it != request.value && check(&request.key, it) == Ok(None));
    let entries = actor
        .write(&record, vec![draft(key, Some(&request.value))?])
        .await?;
    let entry = entries
        .first()
        .ok_or_else(|| Error::Failed("nothing was written".to_owned()))?;
    let zone = request.zone.as_deref().filter(|zone| !zone.is_empty());
    let (effect, without_room) = ask_all(&record, entry, zone).await;
    let on_disks = (without_room.count > 0).then(|| {
        let hosts = without_room.list(usize::MAX);
        format!("even an empty cache would not leave that much free on {hosts}, so dfnode empties the cache there and caches nothing new")
    });
    let undo = way_back(&request.key, zone, earlier);
    let mut notes = effect.lines();
    if request.key == "outage-pulls" && request.value == "all" {
        notes.push(ONLY_LATER_PULLS.to_owned());
    }
    Ok(SettingChange {
        written: Written::of(&record, &entries),
        notes,
        effect: Some(effect),
        warning: on_disks
            .or(risk)
            .map(|risk| format!("{risk}; to go back, run `{undo}`")),
    })
}

/// The command that restores the `earlier` value of a key, or the hosts' defaults.
fn way_back(key: &str, zone: Option<&str>, earlier: Option<String>) -> String {
    let zone = zone.map_or_default(|zone| format!(" --zone {}", quoted(zone)));
    match earlier {
        Some(value) => format!("dfnode config set --cluster {key}={}{zone}", quoted(&value)),
        None => format!("dfnode config unset --cluster {key}{zone}"),
    }
}

/// A word as a shell takes it.
fn quoted(word: &str) -> String {
    if word
        .chars()
        .all(|it| it.is_alphanumeric() || "%.-_/".contains(it))
    {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

pub(crate) async fn unset(
    record: Arc<RecordStore>,
    actor: Actor,
    request: UnsetSetting,
) -> Result<Written, Error> {
    let key = key_of(&request.key, request.zone.as_deref())?;
    if record
        .lock()
        .get(&key)
        .is_none_or(|entry| entry.body.value.is_none())
    {
        let (key, place) = (&request.key, place(request.zone));
        return Err(Error::NotFound(format!(
            "{key} is not set {place}; `dfnode config list` shows what is"
        )));
    }
    let reminder = record
        .lock()
        .get(&key)
        .and_then(|it| apply_marker::reminder(&it.body));
    let entries = actor.write(&record, vec![draft(key, None::<&()>)?]).await?;
    let mut written = Written::of(&record, &entries);
    written.what.extend(reminder.map(|it| format!("\n{it}")));
    Ok(written)
}

pub(crate) async fn list(
    record: Arc<RecordStore>,
    _: Actor,
    _: ListSettings,
) -> Result<Vec<SettingView>, Error> {
    Ok(all(&record.lock()).collect())
}
