//! The requests and the output of `dfnode rm`.

use anyhow::anyhow;
use dfnode_cluster::commands::members_and_daemon::ListHosts;
use dfnode_cluster::commands::removal::{
    FOLLOWS_ANNOUNCEMENT, NO_TASK, RemoveFile, RemoveFromLocalCache,
};
use dfnode_cluster::commands::removal_fanout::{HostRemoval, folder_hint, lines};
use dfnode_content::Target;
use dfnode_node::get::{RemoveError, RemoveOutcome, RemoveRequest, TaskName};
use dfnode_node::ops::{ClusterRemoval, HostReply, OpErrorKind, RemoveEverywhere, Removed};
use dfnode_tracker::TaskId;
use serde_json::{Value, json};

use super::{count_files, view};
use crate::args::{DataDirArgs, RmArgs};
use crate::client::{DaemonClient, node};
use crate::exit::{Exit, ExitError};
use crate::get::request::preparer::RequestPreparer;
use crate::print;

const PIN_ADVICE: &str = "`dfnode unpin` ends a pin, `dfnode unshare` ends a share, and `dfnode block` removes even those; the files of a volume stay until its pods are deleted";

/// A node of this version announces a removal before it asks the hosts, which then have nothing left to count.
const UNCOUNTING_VERSION: &str = "0.2.";
const UNCOUNTED: &str = "removal announced to the cluster; this host's node is too old to count what the other hosts removed";

/// What a removal did.
pub(super) struct Removal {
    outcome: RemoveOutcome,
    /// The replies of the members, if they were asked.
    hosts: Option<Vec<HostReply<Removed>>>,
    /// The part of each host, this one first.
    report: Vec<HostRemoval>,
    needed_by: Vec<String>,
    /// Whether the report lacks what the other hosts removed.
    is_uncounted: bool,
}

/// Removes a task from the node, or from the cluster.
pub(super) async fn remove_task(args: &RmArgs, what: TaskName) -> Result<Removal, ExitError> {
    let cluster = args.cluster;
    if cluster && let Some(removal) = remove_everywhere(args, what.clone()).await? {
        // A node without a daemon knows no names.
        let steer = DaemonClient::of_anybody(&args.data_dir, None).await?;
        let known = match steer
            .call(ListHosts {
                with_departed: true,
            })
            .await
        {
            Ok(known) => known,
            Err(_) => steer.call(ListHosts::default()).await.unwrap_or_default(),
        };
        let mut report = HostRemoval::all(&removal.hosts, |it| it, &known, FOLLOWS_ANNOUNCEMENT);
        if let Some(own) = report.first_mut() {
            own.freed_bytes = removal.outcome.freed_bytes;
        }
        let (_, mut client) = node(&args.data_dir).await?;
        let version = client.status().await?.version;
        return Ok(Removal {
            is_uncounted: version.starts_with(UNCOUNTING_VERSION),
            ..Removal::of_cluster(removal, report)
        });
    }
    let (_, mut client) = node(&args.data_dir).await?;
    let outcome = client
        .remove(RemoveRequest { what, cluster })
        .await?
        .map_err(failure)?;
    let own = HostRemoval {
        files: outcome.was_here.into(),
        freed_bytes: outcome.freed_bytes,
        ..HostRemoval::default()
    };
    Ok(Removal {
        outcome,
        hosts: None,
        report: vec![own],
        needed_by: Vec::new(),
        is_uncounted: false,
    })
}

/// Returns `None` if the node cannot ask the members.
async fn remove_everywhere(
    args: &RmArgs,
    what: TaskName,
) -> Result<Option<ClusterRemoval>, ExitError> {
    if args.key.access_key.is_some() {
        let (name, filter, tag) = match what {
            TaskName::Url { url, filter, tag } => (url.into(), filter, tag),
            TaskName::Id(task) => (task.to_string(), Vec::new(), String::new()),
        };
        let steer = DaemonClient::new(&args.data_dir, &args.key, args.json).await?;
        return Ok(serde_json::from_value(
            steer.call(RemoveFile { name, filter, tag }).await?,
        )?);
    }
    let (_, mut client) = node(&args.data_dir).await?;
    match client.call(&RemoveEverywhere::new(what)).await? {
        Ok(removal) => removal.map(Some).map_err(failure),
        Err(error) if error.kind == OpErrorKind::TooOld => {
            print::warnings([
                "this host's node is too old to ask the others, so copies with another tag, query or login stay; upgrade and restart it",
            ]);
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Removes all files of a target from the node, or from the cluster.
pub(super) async fn remove_target(args: &RmArgs, target: &Target) -> Result<Removal, ExitError> {
    let too_old = || {
        ExitError::from(anyhow!(
            "this host's node is too old to look up {target}, or is the temporary node of a `dfnode get`; remove the ids that `dfnode tasks` shows"
        ))
    };
    let name = match target.url() {
        Some(url) => Box::pin(RequestPreparer::default().locate(url))
            .await?
            .into(),
        None => target.key(),
    };
    if !args.cluster {
        return remove_here(args, name, target).await?.ok_or_else(too_old);
    }
    let steer = DaemonClient::new(&args.data_dir, &args.key, args.json).await?;
    let reply = steer
        .call(RemoveFile {
            name,
            filter: Vec::new(),
            tag: String::new(),
        })
        .await;
    // The name is valid, so only an older node rejects it.
    let reply = reply.map_err(|it| {
        if it.exit == Exit::Usage {
            too_old()
        } else {
            it
        }
    })?;
    let report = serde_json::from_value(reply.get("report").cloned().ok_or_else(too_old)?)?;
    Removal::of_cluster(serde_json::from_value(reply)?, report).unless_pinned()
}

/// Removes the `target` with this name from the node. Returns `None` if the node cannot look up names.
pub(super) async fn remove_here(
    args: &RmArgs,
    name: String,
    target: &Target,
) -> Result<Option<Removal>, ExitError> {
    let (_, mut client) = node(&args.data_dir).await?;
    let reply = match client.call(&RemoveFromLocalCache { name }).await? {
        Err(error) if error.kind == OpErrorKind::TooOld => return Ok(None),
        reply => reply?,
    };
    let own = HostRemoval::of(&reply.removed);
    if own == HostRemoval::default() {
        let hint = folder_hint(target, &[]).map_or_default(|it| format!(" ({it})"));
        let what = anyhow!(
            "nothing that you may remove on this host matches {target}{hint}; `dfnode ls` lists what is cached"
        );
        return Err(ExitError::new(Exit::NotFound, what));
    }
    let outcome = RemoveOutcome {
        task: NO_TASK,
        was_here: true,
        freed_bytes: own.freed_bytes,
        announced: false,
    };
    let removal = Removal {
        outcome,
        hosts: None,
        report: vec![own],
        needed_by: reply.needed_by,
        is_uncounted: false,
    };
    removal.unless_pinned().map(Some)
}

/// `dfnode rm --all`.
pub(super) async fn remove_all(
    data_dir: &DataDirArgs,
    tasks: Vec<TaskId>,
    is_json: bool,
) -> Result<Exit, ExitError> {
    let (before, (_, mut client)) = (count_files(data_dir).await, node(data_dir).await?);
    let (mut removed, mut in_use, mut freed_bytes) = (0_u64, 0_u64, 0);
    for task in tasks {
        let (what, cluster) = (TaskName::Id(task), false);
        match client.remove(RemoveRequest { what, cluster }).await? {
            Ok(outcome) => {
                removed += 1;
                freed_bytes += outcome.freed_bytes;
            }
            Err(RemoveError::InUse) => in_use += 1,
            // It was evicted meanwhile, or went with its successor.
            Err(RemoveError::NotFound) => {}
            Err(error) => return Err(failure(error)),
        }
    }
    if is_json {
        // A pack is one task, and many files.
        if let Some((before, after)) = before.zip(count_files(data_dir).await) {
            removed = removed.max(before.saturating_sub(after));
        }
        let counts = json!({"removed": removed, "in_use": in_use, "freed_bytes": freed_bytes});
        return print::json(&counts);
    }
    let has_references = client.tasks().await?.iter().any(|task| task.done > 0);
    let left = match client.status().await?.cache_bytes {
        0 if !has_references => "the cache is empty".to_owned(),
        0 => "the cache is empty (files shared by reference take no space in it)".to_owned(),
        bytes => format!(
            "{} remain, in use, pinned or private to other users",
            view::size(bytes)
        ),
    };
    print::line(format!("freed {}; {left}", view::size(freed_bytes)))
}

fn failure(error: RemoveError) -> ExitError {
    if error == RemoveError::InUse {
        return anyhow!("{error}; {PIN_ADVICE}").into();
    }
    let exit = if error == RemoveError::NotFound {
        Exit::NotFound
    } else {
        Exit::Other
    };
    ExitError::new(exit, error)
}

/// Why a member may still have a copy, as a word for scripts and as text. `None` if it has none.
fn remainder(host: &HostReply<Removed>) -> Option<(&'static str, &str)> {
    Some(match &host.reply {
        Ok(removed) if removed.files == 0 && removed.needed > 0 => (
            "in-use",
            "keeps all files, because other cached content needs them",
        ),
        Ok(removed) if removed.in_use == 0 => return None,
        Ok(_) => (
            "in-use",
            "keeps a copy that is being downloaded or is pinned; try again later, or block it",
        ),
        Err(error) if error.kind == OpErrorKind::Silent => ("silent", "did not answer"),
        Err(error) if error.kind == OpErrorKind::TooOld => ("too-old", "is too old to answer"),
        Err(error) => ("failed", error.message.as_str()),
    })
}

impl Removal {
    fn of_cluster(removal: ClusterRemoval, report: Vec<HostRemoval>) -> Self {
        Self {
            outcome: removal.outcome,
            hosts: Some(removal.hosts),
            report,
            needed_by: Vec::new(),
            is_uncounted: false,
        }
    }

    fn has_pinned(&self) -> bool {
        self.report.iter().any(|it| it.in_use > 0)
    }

    pub(super) fn has_matched(&self) -> bool {
        self.has_pinned()
            || self
                .report
                .iter()
                .any(|it| it.has_removed() || it.needed > 0)
    }

    /// Fails unless every host has confirmed. For a single file, scripts rely on success regardless.
    pub(super) fn exit(&self) -> Result<Exit, ExitError> {
        let expected = self.report.iter().filter(|it| it.is_expected());
        let open = expected.clone().filter(|it| it.problem.is_some()).count();
        if open == 0 || self.outcome.task != NO_TASK {
            return Ok(Exit::Ok);
        }
        let all = expected.count();
        Err(anyhow!("{open} of {all} hosts did not confirm the removal; a host that returns within a day still removes the files, unless its dfnode is too old").into())
    }

    /// Fails if pins and downloads have kept all files.
    fn unless_pinned(self) -> Result<Self, ExitError> {
        if self.has_pinned() && !self.report.iter().any(HostRemoval::has_removed) {
            return Err(anyhow!(self.text()).into());
        }
        Ok(self)
    }

    /// Says how a name with two meanings was read.
    pub(super) fn meaning(&self, target: &Target) -> Option<String> {
        let is_web_folder = matches!(target, Target::File(url) if url.as_str().ends_with('/'));
        if is_web_folder && self.outcome.task == NO_TASK {
            Some(format!(
                "the page {target} is not cached, so that name means all files below it"
            ))
        } else if is_web_folder {
            Some(format!(
                "{target} means that page; without a cached page it means all files below it"
            ))
        } else {
            (target.url().is_none() && !self.has_matched())
                .then(|| format!("the name means the image {target}; a URL begins with its scheme"))
                .or_else(|| folder_hint(target, &self.report))
        }
    }

    pub(super) fn json(&self) -> Value {
        let outcome = &self.outcome;
        let mut object = json!({
            "task": (outcome.task != NO_TASK).then(|| outcome.task.to_string()),
            "was_here": outcome.was_here,
            "freed_bytes": outcome.freed_bytes,
            "announced": outcome.announced,
            "report": self.report,
        });
        if let Some(hosts) = &self.hosts {
            let unconfirmed = hosts.iter().filter_map(|host| {
                let (reason, message) = remainder(host)?;
                Some(json!({"peer": host.peer.to_string(), "addr": host.addr, "reason": reason, "message": message}))
            });
            object["hosts"] = hosts.len().into();
            object["removed_on"] = (hosts.len() - unconfirmed.clone().count()).into();
            object["unconfirmed"] = unconfirmed.collect();
        }
        object
    }

    pub(super) fn text(&self) -> String {
        let mut text = match (&self.hosts, self.report.first()) {
            (Some(_), _) => {
                let mut lines = lines(&self.report);
                if self.is_uncounted {
                    UNCOUNTED.clone_into(&mut lines[0]);
                }
                lines.join("\n")
            }
            (None, Some(own)) if self.outcome.was_here => format!("this host {}", own.text()),
            (None, _) => "not cached on this host".to_owned(),
        };
        if !self.needed_by.is_empty() {
            text.extend([": ", &self.needed_by.join(", ")]);
        }
        if self.hosts.is_none() && self.outcome.announced {
            text.push_str("; removal announced to the cluster");
        }
        if self.has_pinned() {
            text.extend(["\n", PIN_ADVICE]);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::TaskId;

    use super::*;

    #[test]
    fn each_unconfirmed_host_is_named_with_its_reason() {
        let removed =
            |in_use: u32| json!({"Ok": {"in_use": in_use, "freed_bytes": 0, "tasks": []}});
        let failed =
            |kind: &str| json!({"Err": {"kind": kind, "message": "refused the connection"}});
        let replies = [
            removed(0),
            removed(1),
            failed("silent"),
            failed("too-old"),
            failed("failed"),
        ];
        let hosts = (1_u8..).zip(replies).map(|(number, reply)| {
            let peer = dfnode_gossip::PeerId::from_bytes([number; 32]);
            json!({"peer": peer, "addr": format!("10.0.0.{number}:1"), "reply": reply})
        });
        let hosts: Vec<HostReply<Removed>> = serde_json::from_value(hosts.collect()).unwrap();
        let outcome = RemoveOutcome {
            task: TaskId::from_bytes([1; 32]),
            was_here: false,
            freed_bytes: 0,
            announced: true,
        };
        let report = HostRemoval::all(&hosts, |it| it, &[], FOLLOWS_ANNOUNCEMENT);
        let removal = Removal {
            outcome,
            hosts: Some(hosts),
            report,
            needed_by: Vec::new(),
            is_uncounted: false,
        };
        assert_eq!(
            removal.text().lines().collect::<Vec<_>>(),
            [
                "removed no file",
                "  10.0.0.3: did not answer, and may still have it",
                "  10.0.0.4: is too old to answer, but still acts on the removal",
                "  10.0.0.2: kept 1 file pinned or in use",
                "  10.0.0.5: refused the connection",
                PIN_ADVICE,
            ]
        );
        let object = removal.json();
        assert_eq!([&object["removed_on"], &object["hosts"]], [1, 5]);
        let unconfirmed = object["unconfirmed"].as_array().unwrap();
        let reasons = unconfirmed
            .iter()
            .map(|host| &host["reason"])
            .collect::<Vec<_>>();
        assert_eq!(reasons, ["in-use", "silent", "too-old", "failed"]);
        let uncounted = Removal {
            is_uncounted: true,
            ..removal
        };
        assert_eq!(uncounted.text().lines().next(), Some(UNCOUNTED));
    }
}
