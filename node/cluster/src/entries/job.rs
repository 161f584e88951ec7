//! A job's entries in the record: the operator's [`Spec`], and the asking host's [`Feed`] and lists of files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use dfnode_api::names::{Audience, Confidential};
use dfnode_base::ambient::seed;
use dfnode_content::catalogue::Resolved;
use dfnode_gossip::PeerId;
use dfnode_node::hooks::{JobNote, ReplicaName};
use dfnode_record::{Entry, MAX_VALUE_BYTES, Record, child_key};
use dfnode_source::share::Address;
use dfnode_tracker::{TaskId, VersionId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::share::{Share, in_effect};
use crate::error::printable;

pub(crate) const PREFIX: &str = "job/";
const FEED: &str = "feed";
const FILES: &str = "files/";
const NOTES: &str = "notes/";

/// The jobs of the record, by their ids.
pub(crate) type AllJobs = BTreeMap<u32, Arc<Job>>;

/// What an operator wants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Spec {
    /// The images, files and folders, without logins and queries.
    pub(crate) names: Vec<String>,
    /// Those of them that were typed without their revision or owner, as they were typed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) typed: Vec<String>,
    pub(crate) is_pin: bool,
    /// Whether other clusters may have the files.
    pub(crate) is_exported: bool,
    pub(crate) hosts: Selector,
    /// In milliseconds since 1970.
    pub(crate) created: u64,
    /// Only a preheat is marked so. A pin is deleted.
    pub(crate) is_cancelled: bool,
    /// The user's share that this pin keeps. Then no operator has written it.
    #[serde(skip)]
    pub(crate) share: Option<Box<Share>>,
}

/// Which hosts hold the files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Selector {
    /// So many of the matching hosts, or all.
    pub(crate) count: Option<usize>,
    /// Whether the count is for each zone.
    pub(crate) is_per_zone: bool,
    pub(crate) names: BTreeSet<String>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) zone: Option<String>,
}

/// How far the asking host is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Feed {
    /// The sum of the lengths that the source has named so far.
    pub(crate) bytes: u64,
    /// The number of files.
    pub(crate) files: usize,
    /// The number of entries that list them, once all files are read.
    pub(crate) lists: Option<usize>,
    /// The number of entries with its notes for outages, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) notes: Option<usize>,
    /// What its names stand for, once all files are read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) resolved: Vec<Resolved>,
    /// Why the job has failed.
    pub(crate) error: Option<String>,
    /// The end of a preheat.
    pub(crate) end: Option<End>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct End {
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

/// A file, which is listed as `[digest or task, version, length, URL]`, with the base after that if it has one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Listed", into = "Listed")]
pub(crate) struct File {
    pub(crate) name: ReplicaName,
    pub(crate) task: TaskId,
    pub(crate) version: VersionId,
    pub(crate) length: u64,
    /// Without login and query. It is for lists and blocks, and is never requested. Its fragment may mark it as public.
    pub(crate) url: String,
    /// The shared file of which it is the next version.
    pub(crate) base: Option<Address>,
}

#[derive(Serialize, Deserialize)]
struct Listed(
    String,
    String,
    u64,
    String,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<Address>,
);

impl From<File> for Listed {
    fn from(file: File) -> Self {
        let name = match file.name {
            ReplicaName::Task(task) => task.to_string(),
            ReplicaName::Content(digest) => digest.to_string(),
        };
        Self(
            name,
            hex::encode(file.version.as_bytes()),
            file.length,
            file.url,
            file.base,
        )
    }
}

impl TryFrom<Listed> for File {
    type Error = &'static str;

    fn try_from(Listed(name, version, length, url, base): Listed) -> Result<Self, Self::Error> {
        let name = match bytes_of(&name) {
            Some(task) => ReplicaName::Task(TaskId::from_bytes(task)),
            None => ReplicaName::Content(name.parse().map_err(|_| "no digest")?),
        };
        let version = VersionId::from_bytes(bytes_of(&version).ok_or("no version")?);
        Ok(Self {
            task: name.task(),
            name,
            version,
            length,
            url,
            base,
        })
    }
}

/// Reads 64 hex digits.
pub(crate) fn bytes_of(digits: &str) -> Option<[u8; 32]> {
    hex::decode(digits).ok()?.try_into().ok()
}

/// A job as the record has it.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) id: u32,
    pub(crate) spec: Spec,
    pub(crate) asking_host: PeerId,
    pub(crate) feed: Feed,
    /// In the order of their listing. Of a file that was listed twice, this is the later version.
    pub(crate) files: Vec<File>,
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

pub(crate) fn list_key(job: &str, number: usize) -> String {
    child_key(job, &format!("{FILES}{number:06}"))
}

pub(crate) fn notes_key(job: &str, number: usize) -> String {
    child_key(job, &format!("{NOTES}{number:06}"))
}

/// The entries with the notes of job `id`.
fn notes_among(id: u32, entries: &[Arc<Entry>]) -> impl Iterator<Item = &Arc<Entry>> {
    let prefix = child_key(&key_of(id), NOTES);
    entries
        .iter()
        .filter(move |it| it.body.key.starts_with(&prefix))
}

/// A random id of nine digits.
pub(crate) fn new_id(is_free: impl Fn(u32) -> bool) -> u32 {
    let random = || u32::try_from(100_000_000 + seed() % 900_000_000).unwrap_or(0);
    let mut ids = std::iter::repeat_with(random);
    ids.find(|id| is_free(*id)).unwrap_or(0)
}

/// Divides files or notes into lists that each fit an entry.
pub(crate) fn in_lists<T: Serialize>(files: Vec<T>) -> Vec<Vec<T>> {
    let (mut files, mut lists) = (files.into_iter().peekable(), Vec::new());
    while files.peek().is_some() {
        let mut room = MAX_VALUE_BYTES;
        let mut fits = |file: &T| {
            room = room.saturating_sub(serde_json::to_string(file).map_or(0, |it| it.len()) + 2);
            room > 0
        };
        lists.push(std::iter::from_fn(|| files.next_if(&mut fits)).collect());
    }
    lists
}

impl Job {
    fn of(id: u32, share: Option<Share>, entries: Vec<Arc<Entry>>) -> Option<Self> {
        let (own, children) = entries.split_first()?;
        let mut spec = share.map(Share::spec).or_else(|| own.value())?;
        spec.names = spec.names.iter().map(|name| printable(name)).collect();
        let (feed_key, list_prefix) = (feed_key(&own.body.key), child_key(&own.body.key, FILES));
        let feed = children.iter().find(|entry| entry.body.key == feed_key);
        let feed: Feed = feed.and_then(|entry| entry.value()).unwrap_or_default();
        let lists = children
            .iter()
            .filter(|entry| entry.body.key.starts_with(&list_prefix));
        let lists: Vec<Vec<File>> = lists.filter_map(|entry| entry.value()).collect();
        let (is_listed, mut places, mut files) =
            (feed.lists == Some(lists.len()), BTreeMap::new(), Vec::new());
        let is_listed = is_listed && feed.notes <= Some(notes_among(id, children).count());
        // Without a role, nobody may have other content copied.
        let is_allowed = |file: &File| {
            let is_task = matches!(file.name, ReplicaName::Task(_));
            spec.share.is_none() || is_task && file.url.parse::<Address>().is_ok()
        };
        for file in lists.into_iter().flatten().filter(is_allowed) {
            let place = *places.entry(file.task).or_insert(files.len());
            match files.get_mut(place) {
                Some(earlier) => *earlier = file,
                None => files.push(file),
            }
        }
        // Content that has moved to the task of its own authority may never be complete in the common one.
        let is_moved = |file: &&File| file.task == TaskId::of_authority(file.version);
        let moved: BTreeSet<_> = files
            .iter()
            .filter(is_moved)
            .map(|it| it.url.clone())
            .collect();
        files.retain(|it| matches!(it.name, ReplicaName::Task(_)) || !moved.contains(&it.url));
        let listed = files
            .iter()
            .fold(0, |sum: u64, file| sum.saturating_add(file.length));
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
            is_listed,
            bytes,
            entries,
        })
    }

    /// What its names stood for. A share has no notes, because its entries have other keys.
    pub(crate) fn notes(&self) -> Vec<JobNote> {
        let lists = notes_among(self.id, &self.entries).filter_map(|it| it.value::<Vec<_>>());
        lists.flatten().collect()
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

impl Spec {
    /// The first name, and the number of further ones.
    pub(crate) fn name(&self) -> String {
        match &self.names[..] {
            [] => String::new(),
            [only] => only.clone(),
            [name, _address] if self.share.is_some() => name.clone(),
            [first, rest @ ..] => format!("{first} and {} more", rest.len()),
        }
    }
}

/// The record's jobs and shares. Those that have not changed are taken from `known`.
pub(crate) fn read(record: &Record, known: &AllJobs, unix_ms: u64) -> AllJobs {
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
        let is_same =
            |job: &&Arc<Job>| job.entries == entries && job.spec.share.as_deref() == share.as_ref();
        let job = known.get(&id).filter(is_same).cloned();
        Some((
            id,
            job.or_else(|| Job::of(id, share, entries).map(Arc::new))?,
        ))
    });
    all.collect()
}

pub(crate) fn describe(entry: &Entry) -> Option<String> {
    let id = entry.body.key.strip_prefix(PREFIX)?;
    let Some(spec) = entry.value::<Spec>() else {
        return Some(format!("ended pin {id}"));
    };
    let (name, hosts) = (spec.name(), &spec.hosts);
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

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = vec![match self.count {
            Some(1) => "1 host".to_owned(),
            Some(count) => format!("{count} hosts"),
            None if self.names.is_empty() => "all hosts".to_owned(),
            None => self.names.iter().cloned().collect::<Vec<_>>().join(","),
        }];
        words.extend(
            self.labels
                .iter()
                .map(|(key, value)| format!("with {key}={value}")),
        );
        words.extend(self.zone.iter().map(|zone| format!("in zone {zone}")));
        words.extend(self.is_per_zone.then(|| "in every zone".to_owned()));
        f.write_str(&printable(&words.join(" ")))
    }
}

#[cfg(test)]
impl Job {
    /// A listed job of one file for all hosts, which host 2 has started at the time `id`.
    pub(crate) fn example(id: u32, is_pin: bool, file: u8, length: u64) -> Self {
        let task = TaskId::from_bytes([file; 32]);
        Self {
            id,
            spec: Spec {
                is_pin,
                created: id.into(),
                ..Spec::default()
            },
            asking_host: crate::members::roster::example(2, |_| {}).0.peer,
            feed: Feed {
                lists: Some(1),
                ..Feed::default()
            },
            files: vec![File {
                name: ReplicaName::Task(task),
                task,
                version: VersionId::from_bytes([0; 32]),
                length,
                url: String::new(),
                base: None,
            }],
            is_listed: true,
            bytes: length,
            entries: Vec::new(),
        }
    }

    /// Makes it a version of the share `a/b`, on three hosts.
    pub(crate) fn shared(self) -> Self {
        let owner = super::share::Owner {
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
    use dfnode_record::{Draft, SecretKey, Signer as _};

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
            let draft = Draft {
                key: name.to_owned(),
                value: Some(value),
                delegate: Some(key.public()),
                ..Draft::default()
            };
            entries.push(draft.sign(&key));
        }
        assert_eq!(
            describe(&entries[0]).unwrap(),
            "started pin 7 of r/a:1 on 3 hosts with k=v in every zone"
        );
        let job = Job::of(7, None, entries.clone()).unwrap();
        assert_eq!((job.is_listed, job.bytes, job.files.len()), (true, 6, 2));
        assert_eq!(
            serde_json::to_string(&job.files[..1]).ok(),
            entries[3].body.value
        );
        assert!(matches!(job.files[1].name, ReplicaName::Content(_)));
        entries.remove(2);
        let partial = Job::of(7, None, entries).unwrap();
        assert_eq!((partial.is_listed, partial.bytes), (false, 99));
    }
}
