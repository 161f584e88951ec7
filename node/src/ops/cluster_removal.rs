//! `dfnode rm --cluster`: removes every copy of a URL on all members, and reports what each did.
//!
//! Members are asked directly. Gossip also announces the removed tasks by id, for older releases and absent hosts.

use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_api::get::{RemoveError, RemoveOutcome, TaskName};
use dfnode_api::principal::Principal;
use dfnode_tracker::TaskId;
use serde::{Deserialize, Serialize};
use url::{Position, Url};

use super::cluster::{HostReply, ask_all};
use super::handler_context::HandlerContext;
use super::local::find_tasks;
use super::operation::OpError;
use super::removal::{check_is_open, remove_task};
use crate::driver::Command;
use crate::packs::{IfFull, single_out};
use crate::removal_history::hash;

/// The limit on tasks that one removal announces in addition to the named one. Each takes one of this node's gossip
/// slots for a day.
const MAX_ANNOUNCED: usize = 16;
/// The length of a hash or a task's id in hex. Nothing longer is remembered.
const MAX_NAME_BYTES: usize = 64;

/// Removes a file from all members, whichever users it is private to.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RemoveEverywhere(TaskName);

impl RemoveEverywhere {
    /// A URL without a tag names every copy, whatever its tag, query, headers or credentials. An id, or a URL with a
    /// tag, names one task.
    pub const fn new(what: TaskName) -> Self {
        Self(what)
    }
}

/// The result of [`RemoveEverywhere`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterRemoval {
    /// The named task, and what all its copies took on this node.
    pub outcome: RemoveOutcome,
    /// What each live member did, this node first.
    pub hosts: Vec<HostReply<Removed>>,
}

/// What one member did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Removed {
    /// The number of copies that it keeps, because callers are downloading them or they are pinned.
    pub in_use: u32,
    /// The space that it freed.
    pub freed_bytes: u64,
    /// The number of files that it removed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: u32,
    /// The number of files that it keeps, because other cached images or models need them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needed: u32,
    /// Up to [`MAX_ANNOUNCED`] of the tasks that it removed.
    tasks: Vec<TaskId>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// One member's part of the removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RemoveCopies {
    /// One task.
    Task(TaskId),
    /// Every copy of a URL.
    Url {
        /// The URL's hash under each of the asker's keys, of which the member shares at least one.
        hashes: BTreeSet<String>,
        /// The marker of the asker's host, if the URL means another server on every host.
        host: Option<String>,
    },
}

pub(super) async fn remove(
    node: Arc<HandlerContext>,
    _: Principal,
    RemoveEverywhere(what): RemoveEverywhere,
) -> Result<Result<ClusterRemoval, RemoveError>, OpError> {
    check_is_open(&node)?;
    remove_by(&node, what, |copies| ask_all(&node, copies)).await
}

/// Removes a file from all members. `ask` sends the request to each of them and returns their replies.
pub(crate) async fn remove_by<F>(
    node: &HandlerContext,
    mut what: TaskName,
    ask: impl FnOnce(RemoveCopies) -> F,
) -> Result<Result<ClusterRemoval, RemoveError>, OpError>
where
    F: Future<Output = Result<Vec<HostReply<Removed>>, OpError>>,
{
    node.normalize(&mut what).await;
    let mut named = what.clone();
    node.host_local.localise_name(&mut named).await;
    let task = node.ask_driver(|reply| Command::Name(named, reply)).await?;
    let first = match remove_task(node, Principal::Program, TaskName::Id(task), false).await? {
        Ok(outcome) => Some(outcome.freed_bytes),
        Err(RemoveError::NotFound) => None,
        Err(error) => return Ok(Err(error)),
    };
    let copies = match what {
        TaskName::Url { url, tag, .. } if tag.is_empty() => {
            let is_local = node
                .host_local
                .is_any_here(std::slice::from_ref(&url))
                .await;
            let host = is_local.then(|| node.host_local.tag(""));
            RemoveCopies::of(url, &node.removals.url_keys, host)
        }
        TaskName::Url { .. } | TaskName::Id(_) => RemoveCopies::Task(task),
    };
    let mut hosts = ask(copies).await?;
    for removed in hosts.iter_mut().filter_map(|host| host.reply.as_mut().ok()) {
        // Release 2059bc71 lists its files, but does not count them.
        removed.files = removed
            .files
            .max(removed.tasks.len().try_into().unwrap_or(0));
    }
    // Announce the removal only after the members have replied. Otherwise they could not count what they removed.
    let announced = match remove_task(node, Principal::Program, TaskName::Id(task), true).await? {
        Ok(_) => true,
        Err(RemoveError::InUse) => false,
        Err(error) => return Ok(Err(error)),
    };
    let mut outcome = RemoveOutcome {
        task,
        was_here: first.is_some(),
        freed_bytes: first.unwrap_or(0),
        announced,
    };
    if let Ok(own) = &mut hosts[0].reply {
        own.files += u32::from(outcome.was_here);
        own.freed_bytes += outcome.freed_bytes;
        (outcome.was_here, outcome.freed_bytes) = (own.files > 0, own.freed_bytes);
    }
    let replies = hosts.iter_mut().filter_map(|host| host.reply.as_mut().ok());
    let mut found: BTreeSet<TaskId> = replies
        .flat_map(|removed| std::mem::take(&mut removed.tasks))
        .collect();
    found.remove(&outcome.task);
    for task in found.into_iter().take(MAX_ANNOUNCED) {
        // This fails only for a task in use here, which this node's reply counts.
        let _ = remove_task(node, Principal::Program, TaskName::Id(task), true).await?;
    }
    Ok(Ok(ClusterRemoval { outcome, hosts }))
}

pub(super) async fn remove_copies(
    node: Arc<HandlerContext>,
    _: Principal,
    copies: RemoveCopies,
) -> Result<Removed, OpError> {
    check_is_open(&node)?;
    remove_here(&node, copies, u64::MAX).await
}

/// The copies that were asked for after `until_ms` stay, and count as in use.
pub(crate) async fn remove_here(
    node: &HandlerContext,
    copies: RemoveCopies,
    until_ms: u64,
) -> Result<Removed, OpError> {
    let mut removed = Removed::default();
    let mut tasks = BTreeSet::new();
    let names = match copies {
        RemoveCopies::Task(task) => {
            tasks.insert(task);
            BTreeSet::from([task.to_string()])
        }
        RemoveCopies::Url {
            host: Some(host), ..
        } if host != node.host_local.tag("") => return Ok(removed),
        RemoveCopies::Url { hashes, .. } => hashes,
    };
    let (mut packs, mut failure) = (BTreeSet::new(), None);
    if tasks.is_empty() {
        let (keys, hashes) = (node.removals.url_keys.clone(), names.clone());
        let is_meant = move |url: &Url| {
            keys.iter()
                .any(|key| hashes.contains(&hash(key, url.as_str())))
        };
        let (who, is_meant) = (Principal::Program, Arc::new(is_meant));
        for left in single_out(node, who, until_ms, is_meant, IfFull::KeepPack).await? {
            match left.obstacle.map(RemoveError::from) {
                None => packs.extend([left.pack]),
                Some(RemoveError::InUse) => removed.in_use += 1,
                Some(error) => failure = Some(OpError::failed(error.to_string())),
            }
        }
    }
    let views = find_tasks(node, Principal::Program, None, usize::MAX, |view| {
        packs.contains(&view.task)
            || node
                .removals
                .names_of(view)
                .any(|name| names.contains(&name))
    });
    for view in views.await? {
        if node.removals.was_asked_for(view.task, until_ms) {
            removed.in_use += 1;
            tasks.remove(&view.task);
        } else {
            tasks.insert(view.task);
        }
    }
    for name in names.into_iter().filter(|it| it.len() <= MAX_NAME_BYTES) {
        node.removals.obeyed.insert(name, ());
    }
    for task in tasks {
        match remove_task(node, Principal::Program, TaskName::Id(task), false).await? {
            Ok(outcome) => {
                removed.freed_bytes += outcome.freed_bytes;
                removed.files += 1;
                removed.tasks.push(task);
            }
            Err(RemoveError::InUse) => removed.in_use += 1,
            // A previous version goes with its successor, and the announcement may have come first.
            Err(RemoveError::NotFound) => {}
            Err(error) => return Err(OpError::failed(error.to_string())),
        }
    }
    removed.tasks.truncate(MAX_ANNOUNCED);
    failure.map_or(Ok(removed), Err)
}

impl RemoveCopies {
    fn of(mut url: Url, keys: &[[u8; 32]], host: Option<String>) -> Self {
        // These fail only for URLs that have no user info.
        let _ = url.set_username("");
        let _ = url.set_password(None);
        let url = &url[..Position::AfterPath];
        let hashes = keys.iter().map(|key| hash(key, url)).collect();
        Self::Url { hashes, host }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_str, to_string};

    use super::*;
    use crate::ops::Call;

    #[test]
    fn the_request_holds_only_keyed_hashes() {
        let url = "https://me:secret@example.org/a.iso?token=1#part"
            .parse()
            .unwrap();
        let request = RemoveCopies::of(url, &[[1; 32], [2; 32]], None);
        assert_eq!(
            to_string(&Call::of(&request).unwrap()).unwrap(),
            r#"{"name":"remove-copies","request":{"url":{"hashes":["859db939d5a67ab8704f47df925a8d0e0f9dfe8bf7f236b3cc38514bfe10e674","acbc05271ed9b47ea349d00a43ce83b275a6140e0dc27a80aa66799b945d4eae"],"host":null}}}"#
        );
    }

    #[test]
    fn requests_by_id_and_replies_keep_their_bytes() {
        let (task, id) = (TaskId::from_bytes([7; 32]), ["7"; 32].join(","));
        let request = format!(r#"{{"task":[{id}]}}"#);
        assert_eq!(to_string(&RemoveCopies::Task(task)).unwrap(), request);
        let removed = Removed {
            in_use: 1,
            freed_bytes: 2,
            tasks: vec![task],
            ..Removed::default()
        };
        for (reply, bytes) in [
            (Ok(removed), format!(r#"{{"Ok":{{"in_use":1,"freed_bytes":2,"tasks":[[{id}]]}}}}"#)),
            (
                Err(OpError::too_old("x")),
                r#"{"Err":{"kind":"too-old","message":"the node is too old for `x`; upgrade and restart it"}}"#.to_owned(),
            ),
        ] {
            assert_eq!(to_string(&reply).unwrap(), bytes);
            assert_eq!(from_str::<Result<Removed, OpError>>(&bytes).unwrap(), reply);
        }
    }
}
