//! The commands that remove a target from this host, or from every host by an entry that an operator signs.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::policy::plain;
use dfnode_base::ambient::{random_bytes, unix_millis};
use dfnode_content::Target;
use dfnode_node::get::{RemoveError, RemoveOutcome, TaskName};
use dfnode_node::ops::{HostReply, OpError, Principal, Removed};
use dfnode_record::{Entry, UnsignedEntry};
use dfnode_source::share::DigestAddress;
use dfnode_tracker::TaskId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;
use url::Url;

use super::members_and_daemon;
use super::removal_fanout::{self, HostRemoval, ObeyEntry};
use crate::command_author::Actor;
use crate::entries::draft;
use crate::entries::job::bytes_of;
use crate::entries::removal::{PREFIX, Removal};
use crate::error::Error;
use crate::record::RecordStore;
use crate::record::removals::Outcome;
use crate::record::target_removal::{TargetRemoval, name_of};

/// A host that comes back within this time still obeys.
const LIFETIME: Duration = Duration::from_hours(24);
/// How long a hub has to say whose a model is.
const OWNER_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on the names in [`RemovedHere`].
const MAX_NAMED: usize = 5;
/// The task id that a reply carries when the target has many tasks.
pub const NO_TASK: TaskId = TaskId::from_bytes([0; 32]);
/// The report for a host whose release cannot answer, but still obeys the removal of one file.
pub const FOLLOWS_ANNOUNCEMENT: &str = "is too old to answer, but still acts on the removal";
/// The error for a tag or filter that is given with a target other than a single file.
pub const NEEDS_FILE: &str =
    "a tag or filter selects one copy of a single file; leave it out to remove all of this name";

/// Removes something from every host's cache, except the files that are in use, pinned, or needed by other content.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveFile {
    /// A file, folder, model, image or share, or the 64 digits of a task.
    pub name: String,
    /// The query parameters that its download ignored.
    #[serde(default)]
    pub filter: Vec<String>,
    /// The tag of its download. Without one, a URL names every copy.
    #[serde(default)]
    pub tag: String,
}

/// The form of [`ObeyEntry`] for one file, which release 2059bc71 knows too.
#[derive(Serialize, Deserialize)]
pub(crate) struct ObeyRemoval(Arc<Entry>);

/// Removes a target from this host's cache, as far as the user may see it.
#[derive(Debug, Serialize, Deserialize)]
pub struct RemoveFromLocalCache {
    /// Any spelling of it.
    pub name: String,
}

/// The reply to [`RemoveFromLocalCache`].
#[derive(Debug, Serialize, Deserialize)]
pub struct RemovedHere {
    /// What went and what stays.
    pub removed: Removed,
    /// Some of the names for which files stay.
    pub needed_by: Vec<String>,
}

/// The URL of `target`, if that alone names its task. Every release can remove such a file.
pub fn url_of_task(target: &Target) -> Option<&Url> {
    let is_plain = matches!(target, Target::File(_)) && target.place().is_none();
    let is_shared_file = |url| DigestAddress::of(url).is_some_and(|it| !it.is_folder);
    target.url().filter(|url| is_plain || is_shared_file(url))
}

/// The full name of a model that lacks its owner. A client of the HTTP API may not choose the hub that is asked.
pub(super) async fn with_owner(
    record: &RecordStore,
    target: &Target,
    is_remote: bool,
) -> Option<Target> {
    let mut url = target.url()?.clone();
    if is_remote {
        url.set_query(None);
    }
    let full = timeout(
        OWNER_TIMEOUT,
        Box::pin(record.cx.node.hooks().with_owner(&url)),
    )
    .await
    .ok()?;
    (full != url).then(|| Target::of_url(&full, false))
}

pub(crate) async fn remove_here(
    record: Arc<RecordStore>,
    who: Principal,
    request: RemoveFromLocalCache,
) -> Result<RemovedHere, OpError> {
    let target = request.name.parse().map_err(OpError::failed)?;
    let target = with_owner(&record, &target, false).await.unwrap_or(target);
    let removal = TargetRemoval::new(|| record.jobs(), target);
    let sight = Actor::local(who, None).sight(&record);
    let (removed, names) = Box::pin(removal.run(&record.cx.node, sight, u64::MAX)).await?;
    let needed_by = names.into_iter().take(MAX_NAMED).collect();
    Ok(RemovedHere { removed, needed_by })
}

/// The reply is the JSON of a [`dfnode_node::ops::ClusterRemoval`], with a `report` and `notes` as for a block.
pub(crate) async fn remove(
    record: Arc<RecordStore>,
    actor: Actor,
    request: RemoveFile,
) -> Result<Value, Error> {
    let RemoveFile { name, filter, tag } = request;
    let (record, actor, hooks) = (&*record, &actor, record.cx.node.hooks());
    if let Some(id) = bytes_of(&name) {
        return remove_task(record, actor, TaskName::Id(TaskId::from_bytes(id)), name).await;
    }
    let target: Target = name.parse().map_err(Error::Invalid)?;
    let is_selected = !filter.is_empty() || !tag.is_empty();
    if let Some(url) = url_of_task(&target) {
        let what = TaskName::Url {
            url: url.clone(),
            filter,
            tag,
        };
        let reply = remove_task(record, actor, what, plain(url)).await?;
        // A web server's folder has the same URL as its index page. The URL means the folder only if no host has cached
        // that page.
        let mut hosts = reply["report"].as_array().into_iter().flatten();
        let is_cached = hosts.any(|it| it["files"] != 0 || it["in_use"] != 0);
        if is_selected || is_cached || url.query().is_some() || !url.path().ends_with('/') {
            return Ok(reply);
        }
    } else if is_selected {
        return Err(Error::Invalid(NEEDS_FILE.to_owned()));
    }
    let target = with_owner(record, &target, actor.is_remote())
        .await
        .unwrap_or(target);
    let entry = sign(
        record,
        actor,
        Removal {
            name: name_of(&target),
            copies: None,
        },
    )
    .await?;
    let replies = Box::pin(hooks.ask_all(ObeyEntry(entry))).await?;
    let too_old = "is too old to look up this name, and keeps its files; upgrade it";
    let report = HostRemoval::all(
        &replies,
        |it| &it.removed,
        &members_and_daemon::all(record),
        too_old,
    );
    let outcome = RemoveOutcome {
        task: NO_TASK,
        was_here: report[0].files > 0,
        freed_bytes: report[0].freed_bytes,
        announced: true,
    };
    let host = |it: HostReply<Outcome>| json!({"peer": it.peer, "addr": it.addr, "reply": it.reply.map(|it| it.removed)});
    let hosts: Vec<_> = replies.into_iter().map(host).collect();
    Ok(
        json!({"outcome": outcome, "hosts": hosts, "notes": removal_fanout::lines(&report), "report": report}),
    )
}

async fn remove_task(
    record: &RecordStore,
    actor: &Actor,
    what: TaskName,
    name: String,
) -> Result<Value, Error> {
    let request = |copies| async move {
        let entry = sign(
            record,
            actor,
            Removal {
                name,
                copies: Some(copies),
            },
        )
        .await;
        entry
            .map(ObeyRemoval)
            .map_err(|error| OpError::failed(error.to_string()))
    };
    let removal = Box::pin(record.cx.node.hooks().remove_everywhere(what, request)).await?;
    let removal = removal.map_err(|error: RemoveError| Error::Failed(error.to_string()))?;
    let report = HostRemoval::all(
        &removal.hosts,
        |it| it,
        &members_and_daemon::all(record),
        FOLLOWS_ANNOUNCEMENT,
    );
    Ok(
        json!({"outcome": removal.outcome, "hosts": removal.hosts, "notes": removal_fanout::lines(&report), "report": report}),
    )
}

async fn sign(record: &RecordStore, actor: &Actor, removal: Removal) -> Result<Arc<Entry>, Error> {
    let key = format!("{PREFIX}{}", hex::encode(random_bytes::<8>()));
    let until = u64::try_from(LIFETIME.as_millis())
        .ok()
        .map(|it| unix_millis() + it);
    let draft = UnsignedEntry {
        until,
        ..draft(key, Some(&removal))?
    };
    let entry = actor.write(record, vec![draft]).await?.pop();
    entry.ok_or_else(|| Error::Failed("nothing was written".to_owned()))
}

pub(crate) async fn obey(
    record: Arc<RecordStore>,
    who: Principal,
    ObeyRemoval(entry): ObeyRemoval,
) -> Result<Removed, OpError> {
    Ok(removal_fanout::obey(record, who, ObeyEntry(entry))
        .await?
        .removed)
}
