//! Removals that an operator has signed. A node obeys each once, when it first gets the entry.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dfnode_base::ambient::{random_bytes, unix_millis};
use dfnode_node::get::{RemoveError, TaskName};
use dfnode_node::hooks::{RemoveCopies, plain};
use dfnode_node::ops::{OpError, Operation, Removed, Right};
use dfnode_record::{Draft, Entry, Refusal};
use dfnode_tracker::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::actor::Actor;
use crate::context::{Shared, draft, lock};
use crate::error::Error;

pub(crate) const PREFIX: &str = "removal/";
/// A host that comes back within this time still obeys.
const LIFETIME: Duration = Duration::from_hours(24);
/// The limit on removals whose outcome is remembered for the asking node.
const MAX_REMEMBERED: usize = 64;

/// The outcomes of the latest removals, by their keys.
pub(crate) type Removals =
    Mutex<VecDeque<(String, watch::Receiver<Option<Result<Removed, OpError>>>)>>;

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

#[derive(Serialize, Deserialize)]
struct Removal {
    name: String,
    copies: RemoveCopies,
}

/// Gives a member the entry, and asks what it has removed.
#[derive(Serialize, Deserialize)]
struct ObeyRemoval(Arc<Entry>);

impl Operation for ObeyRemoval {
    const NAME: &'static str = "obey-removal";
    const RIGHT: Right = Right::Member;
    type Reply = Removed;
}

/// The reply is the JSON of a [`dfnode_node::ops::ClusterRemoval`].
pub(crate) async fn remove(
    shared: Arc<Shared>,
    actor: Actor,
    request: RemoveFile,
) -> Result<serde_json::Value, Error> {
    let RemoveFile { name, filter, tag } = request;
    let (what, name) = match (name.parse(), crate::jobs::bytes_of(&name)) {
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
    let (shared, actor, hooks) = (&shared, &actor, shared.node.hooks());
    let ask = |copies| async move {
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
            .write(shared, vec![draft])
            .await
            .map_err(failed)?
            .pop();
        hooks
            .ask_all(ObeyRemoval(
                entry.ok_or_else(|| OpError::failed("nothing was written"))?,
            ))
            .await
    };
    let removal = Box::pin(hooks.remove_everywhere(what, ask)).await?;
    let removal = removal.map_err(|error: RemoveError| Error::Failed(error.to_string()))?;
    Ok(serde_json::to_value(removal)?)
}

/// Starts the removals among entries that are new.
pub(crate) fn obey(shared: &Arc<Shared>, accepted: &[Arc<Entry>]) {
    for entry in accepted
        .iter()
        .filter(|entry| entry.body.key.starts_with(PREFIX))
    {
        let Some(Removal { copies, .. }) = entry.value() else {
            continue;
        };
        let (outcome, awaited) = watch::channel(None);
        let mut removals = lock(&shared.removals);
        removals.push_front((entry.body.key.clone(), awaited));
        removals.truncate(MAX_REMEMBERED);
        let node = shared.node.clone();
        shared.spawn(async move {
            outcome.send_replace(Some(node.hooks().remove_copies(copies).await));
        });
    }
}

pub(super) fn offer_to_members(shared: &Arc<Shared>) {
    super::offer(shared, |shared, _, ObeyRemoval(entry)| async move {
        let key = entry.body.key.clone();
        if let Some((_, refusal)) = shared.apply(vec![entry], "a member").refused.pop()
            && refusal != Refusal::Outdated
        {
            return Err(OpError::forbidden(format!(
                "refuses the removal: {refusal}"
            )));
        }
        let awaited = lock(&shared.removals)
            .iter()
            .find(|(known, _)| *known == key)
            .map(|it| it.1.clone());
        let mut awaited = awaited
            .ok_or_else(|| OpError::failed("takes the removal for an old one; check its clock"))?;
        let outcome = awaited
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|it| it.clone());
        outcome.unwrap_or_else(|| Err(OpError::failed("is stopping")))
    });
}

pub(super) fn describe(entry: &Entry) -> Option<String> {
    Some(format!("removed {}", entry.value::<Removal>()?.name))
}
