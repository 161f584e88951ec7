//! The requests and the output of `dfnode rm`.

use dfnode_cluster::commands::removal::RemoveFile;
use dfnode_node::control::Client;
use dfnode_node::get::{RemoveError, RemoveOutcome, RemoveRequest, TaskName};
use dfnode_node::ops::{ClusterRemoval, HostReply, OpErrorKind, RemoveEverywhere, Removed};
use dfnode_tracker::TaskId;
use serde_json::{Value, json};

use super::view;
use crate::client::Steer;
use crate::data_dir::DataDir;
use crate::exit::{Exit, Failure};
use crate::print;

/// What each member did. It is unknown unless the members were asked.
type Hosts = Option<Vec<HostReply<Removed>>>;

/// Removes a task from the node, or from the cluster.
pub(super) async fn remove(
    data_dir: &DataDir,
    mut client: Client,
    what: TaskName,
    cluster: bool,
) -> Result<(RemoveOutcome, Hosts), Failure> {
    if cluster {
        match client.call(&RemoveEverywhere::new(what.clone())).await? {
            Ok(removal) => {
                let removal = removal.map_err(failure)?;
                return Ok((removal.outcome, Some(removal.hosts)));
            }
            Err(error) if error.kind == OpErrorKind::TooOld => {
                print::warnings([
                    "this host's node is too old to ask the others, so copies with another tag, query or login stay; upgrade and restart it",
                ]);
                client = Client::connect(&data_dir.socket()).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    let outcome = client.remove(RemoveRequest { what, cluster }).await?;
    Ok((outcome.map_err(failure)?, None))
}

/// Removes a task from the cluster in the name of a key.
pub(super) async fn remove_with_key(
    steer: &Steer,
    what: TaskName,
) -> Result<(RemoveOutcome, Hosts), Failure> {
    let (name, filter, tag) = match what {
        TaskName::Url { url, filter, tag } => (url.into(), filter, tag),
        TaskName::Id(task) => (task.to_string(), Vec::new(), String::new()),
    };
    let removal: ClusterRemoval =
        serde_json::from_value(steer.call(RemoveFile { name, filter, tag }).await?)?;
    Ok((removal.outcome, Some(removal.hosts)))
}

/// `dfnode rm --all`.
pub(super) async fn remove_all(
    mut client: Client,
    tasks: Vec<TaskId>,
    is_json: bool,
) -> Result<Exit, Failure> {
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
        let counts = json!({"removed": removed, "in_use": in_use, "freed_bytes": freed_bytes});
        return print::json(&counts);
    }
    let left = match client.status().await?.cache_bytes {
        0 => "the cache is empty".to_owned(),
        bytes => format!(
            "{} remain, in use, pinned or private to other users",
            view::size(bytes)
        ),
    };
    print::line(format!("freed {}; {left}", view::size(freed_bytes)))
}

fn failure(error: RemoveError) -> Failure {
    let exit = if error == RemoveError::NotFound {
        Exit::NotFound
    } else {
        Exit::Other
    };
    Failure::new(exit, error)
}

/// Why a member may still have a copy, as a word for scripts and as text. `None` if it has none.
fn remainder(host: &HostReply<Removed>) -> Option<(&'static str, &str)> {
    Some(match &host.reply {
        Ok(removed) if removed.in_use == 0 => return None,
        Ok(_) => (
            "in-use",
            "keeps a copy that is being downloaded or is pinned; try again later, or block it",
        ),
        Err(error) if error.kind == OpErrorKind::Silent => ("silent", "did not answer"),
        Err(error) if error.kind == OpErrorKind::TooOld => (
            "too-old",
            "is too old to answer; it follows the announcement",
        ),
        Err(error) => ("failed", error.message.as_str()),
    })
}

fn removed_on(hosts: &[HostReply<Removed>]) -> usize {
    hosts
        .iter()
        .filter(|host| remainder(host).is_none())
        .count()
}

pub(super) fn json(outcome: &RemoveOutcome, hosts: Option<&[HostReply<Removed>]>) -> Value {
    let mut object = json!({
        "task": outcome.task.to_string(),
        "was_here": outcome.was_here,
        "freed_bytes": outcome.freed_bytes,
        "announced": outcome.announced,
    });
    if let Some(hosts) = hosts {
        let unconfirmed = hosts.iter().filter_map(|host| {
            let (reason, message) = remainder(host)?;
            Some(json!({"peer": host.peer.to_string(), "addr": host.addr, "reason": reason, "message": message}))
        });
        object["hosts"] = hosts.len().into();
        object["removed_on"] = removed_on(hosts).into();
        object["unconfirmed"] = unconfirmed.collect();
    }
    object
}

pub(super) fn text(outcome: &RemoveOutcome, hosts: Option<&[HostReply<Removed>]>) -> String {
    let freed = if outcome.was_here {
        format!("freed {}", view::size(outcome.freed_bytes))
    } else {
        "not cached on this host".to_owned()
    };
    let Some(hosts) = hosts else {
        let announced = outcome
            .announced
            .then_some("; removal announced to the cluster");
        return freed + announced.unwrap_or_default();
    };
    let noun = if hosts.len() == 1 { "host" } else { "hosts" };
    let mut lines = vec![format!(
        "{freed}; removed on {} of {} {noun}",
        removed_on(hosts),
        hosts.len()
    )];
    lines.extend(hosts.iter().filter_map(|host| {
        let (_, message) = remainder(host)?;
        let addr = host
            .addr
            .map_or_else(String::new, |addr| format!(" at {addr}"));
        Some(format!("  {}{addr}: {message}", host.peer.short()))
    }));
    lines.join("\n")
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
        let id = |place: usize| hosts[place].peer.short();
        assert_eq!(
            text(&outcome, Some(&hosts)).lines().collect::<Vec<_>>(),
            [
                "not cached on this host; removed on 1 of 5 hosts".to_owned(),
                format!(
                    "  {} at 10.0.0.2:1: keeps a copy that is being downloaded or is pinned; try again later, or block it",
                    id(1)
                ),
                format!("  {} at 10.0.0.3:1: did not answer", id(2)),
                format!(
                    "  {} at 10.0.0.4:1: is too old to answer; it follows the announcement",
                    id(3)
                ),
                format!("  {} at 10.0.0.5:1: refused the connection", id(4)),
            ]
        );
        let object = json(&outcome, Some(&hosts));
        assert_eq!([&object["removed_on"], &object["hosts"]], [1, 5]);
        let unconfirmed = object["unconfirmed"].as_array().unwrap();
        let reasons = unconfirmed
            .iter()
            .map(|host| &host["reason"])
            .collect::<Vec<_>>();
        assert_eq!(reasons, ["in-use", "silent", "too-old", "failed"]);
    }
}
