//! Has every host obey a removal or a block, and says what each did.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::Target;
use dfnode_node::ops::{HostReply, OpError, OpErrorKind, Principal, Removed};
use dfnode_record::{Entry, Refusal};
use dfnode_view::{counted, size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::members_and_daemon::{GONE, HostView};
use crate::entries::removal::PREFIX;
use crate::record::removals::{Outcome, outdated};
use crate::record::sync::pull_all;
use crate::record::{RecordStore, blocks};

/// How long a host works before it says that it is not done. The asking host waits a little longer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a host looks for the role of an entry's signer before it refuses the entry.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on the hosts that one line names.
const MAX_NAMED: usize = 8;
/// The start of the report for a host that refuses the entry, for example because it does not accept the signer.
const REFUSES: &str = "refuses it";
/// The problem of a host that has left for good.
const IS_GONE: &str = "is no longer in the cluster, and may still have it";

/// Gives a member the entry of a removal or a block, and asks what it has removed.
#[derive(Serialize, Deserialize)]
pub(crate) struct ObeyEntry(pub(super) Arc<Entry>);

/// Takes an entry that a member has brought. The error is the end of a sentence about this host.
pub(super) fn take(record: &RecordStore, who: Principal, entry: &Arc<Entry>) -> Result<(), String> {
    let roster = record.members.roster();
    let sender = roster
        .all()
        .find(|host| who == Principal::Peer(host.member.peer));
    let sender = sender.map_or_else(
        || "a member".to_owned(),
        |host| format!("member {}", host.name()),
    );
    match record.apply(vec![Arc::clone(entry)], &sender).refused.pop() {
        None | Some((_, Refusal::Outdated)) => Ok(()),
        Some((_, why)) => Err(format!("{REFUSES}: {why}")),
    }
}

pub(crate) async fn obey(
    record: Arc<RecordStore>,
    who: Principal,
    ObeyEntry(entry): ObeyEntry,
) -> Result<Outcome, OpError> {
    let mut taken = take(&record, who, &entry);
    // The signer's role may be so new that only the sender has it.
    if let (Err(_), Principal::Peer(sender)) = (&taken, who)
        && sender != record.cx.node.peer()
        && timeout(PULL_TIMEOUT, pull_all(&record, sender)).await == Ok(true)
    {
        taken = take(&record, who, &entry);
    }
    taken.map_err(OpError::forbidden)?;
    let outcome = async {
        if !entry.body.key.starts_with(PREFIX) {
            return Ok(blocks::outcome(&record, &entry).await);
        }
        // The record has not checked the signature of an entry that it calls outdated, so only its own entry counts.
        let stored = record.lock().get(&entry.body.key).cloned();
        let stored = stored.ok_or_else(outdated)?;
        let removed = record
            .removals
            .complete(&record.cx, || record.jobs(), &stored)
            .await?;
        Ok(Outcome {
            removed,
            ..Outcome::default()
        })
    };
    let outcome = timeout(REPLY_TIMEOUT, outcome).await;
    outcome.unwrap_or_else(|_| Err(OpError::failed("is still removing files")))
}

/// What one host did for a removal or a block.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostRemoval {
    /// Its name, or else its address.
    pub name: String,
    /// The number of files that it removed.
    pub files: u32,
    /// The space that this freed.
    pub freed_bytes: u64,
    /// The number of files that it keeps, because other cached content needs them.
    pub needed: u32,
    /// The number of files that it keeps, because they are pinned or being downloaded.
    pub in_use: u32,
    /// Why it has not confirmed, as the end of a sentence about it.
    pub problem: Option<String>,
}

impl HostRemoval {
    /// The part of a host that has answered.
    pub fn of(removed: &Removed) -> Self {
        Self {
            files: removed.files,
            freed_bytes: removed.freed_bytes,
            needed: removed.needed,
            in_use: removed.in_use,
            ..Self::default()
        }
    }

    /// The part of each host that was asked, and of each `known` one that is down. `too_old` says what an older
    /// release does.
    pub fn all<T>(
        replies: &[HostReply<T>],
        removed: fn(&T) -> &Removed,
        known: &[HostView],
        too_old: &str,
    ) -> Vec<Self> {
        let mut known: BTreeMap<_, _> = known.iter().map(|it| (it.peer.as_str(), it)).collect();
        let failed = |problem: &str| Self {
            problem: Some(problem.to_owned()),
            ..Self::default()
        };
        let mut all = Vec::new();
        for host in replies {
            let part = match &host.reply {
                Ok(reply) => Self::of(removed(reply)),
                Err(error) if error.kind == OpErrorKind::Silent => {
                    failed("did not answer, and may still have it")
                }
                Err(error) if error.kind == OpErrorKind::TooOld => failed(too_old),
                Err(error)
                    if error.kind == OpErrorKind::Forbidden
                        && !error.message.starts_with(REFUSES) =>
                {
                    failed(&format!("{REFUSES}: {}", error.message))
                }
                Err(error) => failed(&error.message),
            };
            let name = known
                .remove(host.peer.to_string().as_str())
                .map(|it| it.name.clone());
            let name = name.or_else(|| Some(host.addr?.ip().to_string()));
            all.push(Self {
                name: name.unwrap_or_else(|| host.peer.short()),
                ..part
            });
        }
        all.extend(known.values().map(|it| Self {
            name: it.name.clone(),
            ..failed(if it.state == GONE {
                IS_GONE
            } else {
                "is down, and may still have it"
            })
        }));
        all
    }

    /// Whether it has removed anything. A node of release 2059bc71 reports only the bytes.
    pub const fn has_removed(&self) -> bool {
        self.files > 0 || self.freed_bytes > 0
    }

    /// Whether it still belongs to the cluster, so that its answer is due.
    pub fn is_expected(&self) -> bool {
        self.problem.as_deref() != Some(IS_GONE)
    }

    /// Whether it has rejected the entry, so that it will not obey it later either.
    pub fn has_refused(&self) -> bool {
        self.problem
            .as_ref()
            .is_some_and(|it| it.starts_with(REFUSES))
    }

    /// What it did, as the end of a sentence. That is empty if it had nothing.
    pub fn text(&self) -> String {
        let files = |count: u32| counted(count.into(), "file");
        let parts = [
            self.has_removed()
                .then(|| format!("removed {}", amount(self.files.into(), self.freed_bytes))),
            (self.in_use > 0).then(|| format!("kept {} pinned or in use", files(self.in_use))),
            (self.needed > 0).then(|| {
                format!(
                    "kept {} that other cached content needs",
                    files(self.needed)
                )
            }),
            self.problem.clone(),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

/// The files and their size, or only the size if they were not counted.
fn amount(files: u64, bytes: u64) -> String {
    match files {
        0 => size(bytes),
        // A file that lies in a user's output frees no room.
        _ if bytes == 0 => counted(files, "file"),
        _ => format!("{} ({})", counted(files, "file"), size(bytes)),
    }
}

/// Says how to name a folder, if `target` is one file and no host had it.
pub fn folder_hint(target: &Target, hosts: &[HostRemoval]) -> Option<String> {
    let is_file = matches!(target, Target::File(url) if !url.path().ends_with('/'));
    let has_matched = hosts
        .iter()
        .any(|it| it.has_removed() || it.needed > 0 || it.in_use > 0);
    (is_file && !has_matched)
        .then(|| format!("the name means one file; for a folder, write {target}/"))
}

/// The sum over all hosts, and then a line for the hosts of each different result.
pub fn lines(hosts: &[HostRemoval]) -> Vec<String> {
    let count = |is: fn(&HostRemoval) -> bool| hosts.iter().filter(|it| is(it)).count() as u64;
    let sum = |of: fn(&HostRemoval) -> u64| hosts.iter().map(of).fold(0, u64::saturating_add);
    let (all, answered) = (
        count(HostRemoval::is_expected),
        count(|it| it.problem.is_none()),
    );
    let first = match count(HostRemoval::has_removed) {
        0 if count(|it| it.in_use > 0 || it.needed > 0) > 0 => "removed no file".to_owned(),
        0 => format!(
            "nothing matched in the caches of {answered} of {}",
            counted(all, "host")
        ),
        some => {
            let removed = amount(sum(|it| it.files.into()), sum(|it| it.freed_bytes));
            format!("removed {removed} on {some} of {}", counted(all, "host"))
        }
    };
    let mut alike = BTreeMap::<_, Vec<_>>::new();
    for host in hosts {
        alike
            .entry(host.text())
            .or_default()
            .push(host.name.as_str());
    }
    alike.remove("");
    let line = |(text, names): (String, Vec<&str>)| {
        let (named, rest) = names.split_at(names.len().min(MAX_NAMED));
        let more = (!rest.is_empty()).then(|| format!(" and {} more", rest.len()));
        let each = if names.len() > 1 { "each " } else { "" };
        format!(
            "  {}{}: {each}{text}",
            named.join(", "),
            more.unwrap_or_default()
        )
    };
    [first]
        .into_iter()
        .chain(alike.into_iter().map(line))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_without_a_count_has_matched() {
        let reply = r#"{"in_use":0,"freed_bytes":2000,"tasks":[]}"#;
        let host = HostRemoval {
            name: "a".to_owned(),
            ..HostRemoval::of(&serde_json::from_str(reply).unwrap())
        };
        let removed = format!("removed {}", size(2000));
        assert_eq!(
            lines(&[host]),
            [
                format!("{removed} on 1 of 1 host"),
                format!("  a: {removed}")
            ]
        );
    }
}
