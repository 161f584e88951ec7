//! Settings for all hosts, or for those of a zone. The program applies them below each host's own.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::actor::Actor;
use crate::entries::draft;
pub use crate::entries::setting::{ClusterSettings, SettingView, for_zone};
use crate::entries::setting::{all, key_of, place};
use crate::error::Error;
use crate::record::{RecordStore, Written};

const MAX_VALUE_BYTES: usize = 4096;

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

pub(crate) async fn set(
    record: Arc<RecordStore>,
    actor: Actor,
    request: SetSetting,
) -> Result<Written, Error> {
    let key = key_of(&request.key, request.zone.as_deref())?;
    if request.value.len() > MAX_VALUE_BYTES || request.value.contains(char::is_control) {
        return Err(Error::Invalid(format!(
            "a value is one line of at most {MAX_VALUE_BYTES} bytes"
        )));
    }
    let check = record.cx.config.borrow().check_setting;
    check(&request.key, &request.value).map_err(Error::Invalid)?;
    let entries = actor
        .write(&record, vec![draft(key, Some(&request.value))?])
        .await?;
    Ok(Written::of(&record, &entries))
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
    let entries = actor.write(&record, vec![draft(key, None::<&()>)?]).await?;
    Ok(Written::of(&record, &entries))
}

pub(crate) async fn list(
    record: Arc<RecordStore>,
    _: Actor,
    _: ListSettings,
) -> Result<Vec<SettingView>, Error> {
    Ok(all(&record.lock()).collect())
}
