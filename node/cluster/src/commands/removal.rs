//! The command that removes a file from every host, by an entry that an operator signs.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_base::ambient::{random_bytes, unix_millis};
use dfnode_node::get::{RemoveError, TaskName};
use dfnode_node::ops::{OpError, Principal, Removed};
use dfnode_record::{Draft, Entry, Refusal};
use dfnode_tracker::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::actor::Actor;
use crate::entries::draft;
use crate::entries::job::bytes_of;
use crate::entries::removal::{PREFIX, Removal};
use crate::error::Error;
use crate::record::RecordStore;

/// A host that comes back within this time still obeys.
const LIFETIME: Duration = Duration::from_hours(24);

/// Removes a file from every host's cache, except where it is in use or pinned.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveFile {
    /// Its URL, or the 64 digits of its task.
    pub name: String,
    /// The query parameters that its download ignored.
    #[serde(default)]
    pub filter: Vec<String>,
    /// The tag of its download. Without one, a URL names every copy.
    #[serde(default)]
    pub tag: String,
}

/// Gives a member the entry, and asks what it has removed.
#[derive(Serialize, Deserialize)]
pub(crate) struct ObeyRemoval(Arc<Entry>);

/// The reply is the JSON of a [`dfnode_node::ops::ClusterRemoval`].
pub(crate) async fn remove(
    record: Arc<RecordStore>,
    actor: Actor,
    request: RemoveFile,
) -> Result<serde_json::Value, Error> {
    let RemoveFile { name, filter, tag } = request;
    let (what, name) = match (name.parse(), bytes_of(&name)) {
        (_, Some(id)) => (TaskName::Id(TaskId::from_bytes(id)), name),
        (Ok(url), None) => {
            let name = plain(&url);
            (TaskName::Url { url, filter, tag }, name)
        }
        (Err(_), None) => {
            return Err(Error::Invalid(
                "name a URL, or the 64 digits of a task".to_owned(),
            ));
        }
    };
    let (record, actor, hooks) = (&record, &actor, record.cx.node.hooks());
    let sign = |copies| async move {
        let key = format!("{PREFIX}{}", hex::encode(random_bytes::<8>()));
        let until = u64::try_from(LIFETIME.as_millis())
            .ok()
            .map(|it| unix_millis() + it);
        let failed = |error: Error| OpError::failed(error.to_string());
        let draft = Draft {
            until,
            ..draft(key, Some(&Removal { name, copies })).map_err(failed)?
        };
        let entry = actor
            .write(record, vec![draft])
            .await
            .map_err(failed)?
            .pop();
        entry
            .map(ObeyRemoval)
            .ok_or_else(|| OpError::failed("nothing was written"))
    };
    let removal = Box::pin(hooks.remove_everywhere(what, sign)).await?;
    let removal = removal.map_err(|error: RemoveError| Error::Failed(error.to_string()))?;
    Ok(serde_json::to_value(removal)?)
}

pub(crate) async fn obey(
    record: Arc<RecordStore>,
    _: Principal,
    ObeyRemoval(entry): ObeyRemoval,
) -> Result<Removed, OpError> {
    let key = entry.body.key.clone();
    match record.apply(vec![entry], "a member").refused.pop() {
        None | Some((_, Refusal::Outdated)) => record.removals.outcome(&key).await,
        Some((_, why)) => Err(OpError::forbidden(format!("refuses the removal: {why}"))),
    }
}
