//! A job's entries in the record: the operator's [`Spec`], and the asking host's [`SourceProgress`] and lists of files.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::names::{Audience, Confidential};
use dfnode_base::ambient::seed;
use dfnode_content::catalogue::NameResolution;
use dfnode_gossip::PeerId;
use dfnode_node::internal_api::{JobNote, ReplicaName};
use dfnode_record::{Entry, Record, child_key};
use dfnode_source::share::DigestAddress;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use super::files::{File, Files, bytes_of};
use super::list::{FILES, List, ListId, Lists, NOTES};
use super::share::{Share, in_effect};
pub(crate) use super::spec::{ContentVariant, HostSelector, Spec};
use crate::error::printable;

pub(crate) const PREFIX: &str = dfnode_record::JOB_PREFIX;
/// The ids of shares, and of all jobs but those of preheaters.
pub(crate) const IDS: Range<u32> = 100_000_000..1_000_000_000;
const FEED: &str = "feed";

/// The jobs of the record, by their ids.
pub(crate) type AllJobs = BTreeMap<u32, Arc<Job>>;

/// How far the asking host is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SourceProgress {
    /// The sum of the lengths that the source has named so far.
    pub(crate) bytes: u64,
    /// The number of files.
    pub(crate) files: usize,
    /// The number of entries that their list takes or would take, once all files are read.
    pub(crate) lists: Option<usize>,
    /// The list of the files so far, if it is outside the record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file_list: Option<ListId>,
    /// The first file in a share's `file_list`, by which an address finds the share before that list has arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first: Option<File>,
    /// The list of its notes, if it is outside the record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) note_list: Option<ListId>,
    /// The number of entries with its notes for outages, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) notes: Option<usize>,
    /// What its names stand for, once all files are read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) resolved: Vec<NameResolution>,
    /// Whether it is a pin whose holds name versions. Releases up to 0.3.0 make none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) keeps_versions: bool,
    /// Whether it has a folder whose listing names the versions that the source has sent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_exact_listing: bool,
    /// Whether it has taken a tag or file from the cluster, because the source was down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unconfirmed: bool,
    /// Why the job has failed.
    pub(crate) error: Option<String>,
    /// The end of a preheat.
    pub(crate) end: Option<JobResult>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobResult {
    pub(crate) unix_ms: u64,
    pub(crate) wanted: usize,
    pub(crate) ready: usize,
    /// Some of the hosts, those that are not ready first.
    pub(crate) hosts: Vec<HostProgress>,
}

/// One host's part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HostProgress {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: String,
    /// Whether it has everything.
    pub ready: bool,
    /// How much it has.
    pub bytes: u64,
    /// What keeps it from the rest, as the end of a sentence about it.
    pub problem: Option<String>,
}

/// A job as the record has it.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) id: u32,
    pub(crate) spec: Spec,
    pub(crate) asking_host: PeerId,
    pub(crate) feed: SourceProgress,
    /// Those that this host knows of.
    pub(crate) files: Files,
    /// What this host has of the lists of its files and its notes that are outside the record.
    pub(crate) outside: [Option<Arc<List>>; 2],
    /// Whether all files are read, and their lists have arrived.
    pub(crate) is_listed: bool,
    /// The length of all files, as far as it is known.
    pub(crate) bytes: u64,
    /// The operator's entry, then the asking host's.
    pub(crate) entries: Vec<Arc<Entry>>,
}

pub(crate) fn key_of(id: u32) -> String {
    format!("{PREFIX}{id}")
}

pub(crate) fn feed_key(job: &str) -> String {
    child_key(job, FEED)
}

/// The values of a job's entries that list its files or its notes.
fn listed_in<T: DeserializeOwned>(entries: &[Arc<Entry>], kind: &str) -> Vec<Vec<T>> {
    let suffix = child_key("", kind);
    let lists = entries.iter().filter(|it| it.body.key.contains(&suffix));
    lists.filter_map(|entry| entry.value()).collect()
}

/// A random one of `ids`, which no job or share in the record has or had.
pub(crate) fn new_id(record: &Record, ids: Range<u32>) -> u32 {
    let shares = super::share::among(record.stored());
    let is_free = |id: &u32| {
        record.newest(&key_of(*id)).is_none() && shares.iter().all(|(_, share)| share.id != *id)
    };
    let random = || ids.start + u32::try_from(seed() % u64::from(ids.end - ids.start)).unwrap_or(0);
    std::iter::repeat_with(random).find(is_free).unwrap_or(0)
}

/// The files that this host knows of, and whether they are all.
fn files_of(
    feed: &SourceProgress,
    entries: &[Arc<Entry>],
    outside: Option<&List>,
) -> (Files, bool) {
    if let Some(list) = outside.filter(|it| Some(&it.id) == feed.file_list.as_ref()) {
        return (list.files.clone(), feed.lists.is_some());
    }
    let inside = listed_in::<File>(entries, FILES);
    let is_whole = feed.lists == Some(inside.len());
    let files = if is_whole || feed.file_list.is_none() {
        inside.into_iter().flatten().collect()
    } else if let Some(first) = &feed.first {
        vec![first.clone()].into()
    } else {
        // An earlier state of a job's list has only files of that job.
        outside.map_or_default(|it| it.files.clone())
    };
    (files, is_whole)
}

impl Job {
    fn of(
        id: u32,
        share: Option<Share>,
        entries: Vec<Arc<Entry>>,
        outside: [Option<Arc<List>>; 2],
    ) -> Option<Self> {
        let (own, children) = entries.split_first()?;
        let mut spec = share.map(Share::spec).or_else(|| own.value())?;
        spec.names = spec.names.iter().map(|name| printable(name)).collect();
        let feed_key = feed_key(&own.body.key);
        let feed = children.iter().find(|entry| entry.body.key == feed_key);
        let feed: SourceProgress = feed.and_then(|entry| entry.value()).unwrap_or_default();
        let (mut files, has_files) = files_of(&feed, children, outside[0].as_deref());
        let is_listed = has_files
            && feed.notes <= Some(listed_in::<JobNote>(children, NOTES).len())
            && (feed.note_list.is_none() || outside[1].is_some());
        if spec.share.is_some() {
            // Without a role, nobody may have other content copied.
            let is_allowed = |file: &&File| {
                matches!(file.name, ReplicaName::Task(_))
                    && file.url.parse::<DigestAddress>().is_ok()
            };
            files = files.iter().filter(is_allowed).cloned().collect();
        }
        let listed = files.bytes();
        let bytes = if is_listed {
            listed
        } else {
            listed.max(feed.bytes)
        };
        Some(Self {
            id,
            spec,
            asking_host: own.body.delegate?.peer(),
            feed,
            files,
            outside,
            is_listed,
            bytes,
            entries,
        })
    }

    /// What its names stood for. A share has no notes, because it needs no role.
    pub(crate) fn notes(&self) -> Vec<JobNote> {
        match &self.outside[1] {
            _ if self.spec.share.is_some() => Vec::new(),
            Some(list) => list.notes.clone(),
            None => listed_in(&self.entries, NOTES).concat(),
        }
    }

    /// Whether hosts still act on it.
    pub(crate) const fn is_active(&self) -> bool {
        !self.spec.is_cancelled && self.feed.error.is_none() && self.feed.end.is_none()
    }

    /// Its name. Only that of an open share is public, because the list of jobs needs a role.
    pub(crate) fn name(&self) -> Confidential<String> {
        let audience = match &self.spec.share {
            Some(share) if !share.is_secret => Audience::Everybody,
            Some(_) | None => Audience::OPERATORS,
        };
        Confidential::new(self.spec.name(), audience)
    }
}

/// The record's jobs and shares. Those that have not changed are taken from `known`.
pub(crate) fn read(record: &Record, lists: &Lists, known: &AllJobs, unix_ms: u64) -> AllJobs {
    let own = record
        .starting_with(PREFIX)
        .filter(|entry| entry.body.parent().is_none() && entry.body.value.is_some());
    let jobs = own.filter_map(|own| {
        let id = own
            .body
            .key
            .strip_prefix(PREFIX)?
            .parse()
            .ok()
            .filter(|id| key_of(*id) == own.body.key)?;
        Some((id, own, None))
    });
    let shares = in_effect(record, unix_ms).into_iter();
    let shares = shares.map(|(own, share)| (share.id, own, Some(share)));
    // The later of two with one id wins, so a share cannot hide an operator's job.
    let all = shares.chain(jobs).filter_map(|(id, own, share)| {
        let prefix = child_key(&own.body.key, "");
        // A share's key may have children of an earlier share.
        let is_current = |it: &&Arc<Entry>| share.is_none() || it.body.number == own.body.number;
        let children = record.starting_with(&prefix).filter(is_current);
        let entries: Vec<_> = [own].into_iter().chain(children).cloned().collect();
        let outside = [FILES, NOTES].map(|it| lists.get(&child_key(&own.body.key, it)).cloned());
        let is_same = |job: &&Arc<Job>| {
            (&job.entries, &job.outside) == (&entries, &outside)
                && job.spec.share.as_deref() == share.as_ref()
        };
        let job = known.get(&id).filter(is_same).cloned();
        Some((
            id,
            job.or_else(|| Job::of(id, share, entries, outside).map(Arc::new))?,
        ))
    });
    all.collect()
}

pub(crate) fn describe(entry: &Entry) -> Option<String> {
    let id = entry.body.key.strip_prefix(PREFIX)?;
    let Some(spec) = entry.value::<Spec>() else {
        return Some(format!("ended pin {id}"));
    };
    let (name, mut hosts) = (spec.name(), spec.hosts.to_string());
    if let Some(seconds) = spec.keep_access_seconds {
        let time = humantime::format_duration(Duration::from_secs(seconds));
        hosts = format!("{hosts}, keeping access for {time}");
    }
    Some(match spec {
        Spec {
            is_cancelled: true, ..
        } => format!("cancelled preheat {id} of {name}"),
        Spec {
            is_exported: true, ..
        } => format!("started exported pin {id} of {name} on {hosts}"),
        Spec { is_pin: true, .. } => format!("started pin {id} of {name} on {hosts}"),
        Spec { .. } => format!("started preheat {id} of {name} on {hosts}"),
    })
}

#[cfg(test)]
impl Job {
    /// A listed job of one file for all hosts, which host 2 has started at the time `id`.
    pub(crate) fn example(id: u32, is_pin: bool, file: u8, length: u64) -> Self {
        let task = dfnode_tracker::TaskId::from_bytes([file; 32]);
        Self {
            id,
            spec: Spec {
                is_pin,
                created: id.into(),
                ..Spec::default()
            },
            asking_host: crate::members::roster::example(2, |_| {}).0.peer,
            feed: SourceProgress {
                lists: Some(1),
                ..SourceProgress::default()
            },
            files: vec![File::new(
                ReplicaName::Task(task),
                dfnode_tracker::VersionId::from_bytes([0; 32]),
                length,
                String::new(),
                None,
            )]
            .into(),
            outside: [None, None],
            is_listed: true,
            bytes: length,
            entries: Vec::new(),
        }
    }

    /// Makes it a version of the share `a/b`, on three hosts.
    pub(crate) fn shared(self) -> Self {
        let owner = super::share::NameOwner {
            since: 0,
            host: self.asking_host.into(),
            uid: 0,
            host_name: String::new(),
        };
        let address = format!("dfnode://blake3/{}", "ab".repeat(32));
        let share = Share {
            id: self.id,
            address: address.parse().unwrap(),
            is_secret: false,
            name: Some("a/b".parse().unwrap()),
            owner,
            uid: 0,
            moved_by: None,
            owner_key: None,
            label: None,
            keep: None,
            replicas: 2,
            files: 1,
            created: self.spec.created,
            expires: u64::MAX,
        };
        Self {
            spec: share.spec(),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use dfnode_record::{SecretKey, Signer as _, UnsignedEntry};

    use super::*;

    #[test]
    fn stored_values_keep_their_meaning() {
        let key = SecretKey::from_bytes([1; 32]);
        let (a, b) = ("a".repeat(64), "b".repeat(64));
        let spec = r#"{"names":["r/a:1"],"is_pin":true,"hosts":{"count":3,"is_per_zone":true,"labels":{"k":"v"}},"created":5}"#;
        let mut entries = Vec::new();
        for (name, value) in [
            ("job/7", spec.to_owned()),
            (
                "job/7#feed",
                r#"{"bytes":99,"files":2,"lists":2}"#.to_owned(),
            ),
            (
                "job/7#files/000000",
                format!(r#"[["{a}","{a}",1,"http://h/a"],["sha256:{a}","{a}",2,"http://h/b"]]"#),
            ),
            (
                "job/7#files/000001",
                format!(r#"[["{a}","{b}",4,"http://h/a"]]"#),
            ),
        ] {
            let draft = UnsignedEntry {
                key: name.to_owned(),
                value: Some(value),
                delegate: Some(key.public()),
                ..UnsignedEntry::default()
            };
            entries.push(draft.sign(&key));
        }
        assert_eq!(
            describe(&entries[0]).unwrap(),
            "started pin 7 of r/a:1 on 3 hosts with k=v in every zone"
        );
        let job = Job::of(7, None, entries.clone(), [None, None]).unwrap();
        assert_eq!((job.is_listed, job.bytes, job.files.len()), (true, 6, 2));
        assert_eq!(
            serde_json::to_string(&job.files[..1]).ok(),
            entries[3].body.value
        );
        assert!(matches!(job.files[1].name, ReplicaName::Content(_)));
        entries.remove(2);
        let partial = Job::of(7, None, entries, [None, None]).unwrap();
        assert_eq!((partial.is_listed, partial.bytes), (false, 99));
    }
}
