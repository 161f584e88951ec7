//! A job as users see it.

use std::collections::BTreeMap;
use std::fmt;

use dfnode_source::hubs::is_hash;
use dfnode_source::shared_image_names::shown;
use dfnode_view::counted;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::progress::{HostReports, Problem};
use crate::entries::job::{HostProgress, Job};
use crate::error::printable;
use crate::jobs::placement::{Placement, is_abandoned};
use crate::members::roster::{Host, Roster};

/// The limit on the hosts that a view names. The record keeps those of a preheat's end.
const MAX_HOSTS: usize = 32;
/// The limit on the hosts that a sentence names.
const MAX_NAMED: usize = 8;
/// The source counts as the bottleneck while the slowest host needs at most this multiple of the asking host's time,
/// plus `SOURCE_MARGIN_SECONDS`.
const SOURCE_FACTOR: f64 = 1.25;
const SOURCE_MARGIN_SECONDS: f64 = 2.0;

/// A preheat or a pin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JobView {
    /// Its id, which every node knows.
    pub id: u32,
    /// Whether it is a pin.
    pub pin: bool,
    /// Whether other clusters may have its files.
    pub export: bool,
    /// For how long after a hub has accepted a token, that token gets this pin during an outage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_access_seconds: Option<u64>,
    /// Its images, files and folders.
    pub names: Vec<String>,
    /// The commit or digest of each model and image, once the source has been read.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, String>,
    /// Whether it has taken the cluster's version of a tag or file, because the source was down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
    /// Which hosts are to have them, in words.
    pub place: String,
    /// The flags that select its files and platforms, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub filters: String,
    /// The name of the key that signed it.
    pub by: String,
    /// When it began, in milliseconds since 1970.
    pub created_unix_ms: u64,
    /// When a preheat ended.
    pub ended_unix_ms: Option<u64>,
    /// Its state.
    pub state: JobState,
    /// Why it has failed, or falls short.
    pub error: Option<String>,
    /// The number of files.
    pub files: usize,
    /// Their length. It is an estimate until the source has named all lengths.
    pub bytes: u64,
    /// The bytes on all its hosts together.
    pub done_bytes: u64,
    /// How many hosts should have it.
    pub wanted: usize,
    /// How many do.
    pub ready: usize,
    /// Up to 32 of them, the furthest behind first.
    pub hosts: Vec<HostProgress>,
    /// When all will be ready, once that can be told.
    pub forecast: Option<Forecast>,
    /// The addresses of the members that cannot take part: older releases, and nodes of a single download.
    pub too_old: Vec<String>,
    /// Only in the reply to its start: up to 20 files that it leaves out, each with the reason, and the number of others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// Only in the reply to its start: the ids of the pins that it replaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<u32>,
    /// Only in the reply to a pin's start: which similar pin stays, and which of its names will not be served during an outage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum JobState {
    /// Hosts are fetching it.
    Running,
    /// All its hosts have it.
    Ready,
    /// Too few hosts can hold a pin, or still have an ended preheat.
    Short,
    /// No host has a copy of a pin any more.
    Lost,
    /// It will not go on.
    Failed,
    /// An operator has ended a preheat.
    Cancelled,
}

/// An estimate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Forecast {
    /// The time until all hosts have the content.
    pub seconds: f64,
    /// `the source`, the transfer to the slowest host, or its disk once all bytes have arrived.
    pub limit: String,
}

impl fmt::Display for JobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Ready => "ready",
            Self::Short => "short",
            Self::Lost => "lost",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        })
    }
}

fn versions_of(job: &Job) -> BTreeMap<String, String> {
    let mut versions = BTreeMap::new();
    for resolved in &job.feed.resolved {
        if let Some(version) = &resolved.version
            && is_hash(version.trim_start_matches("sha256:"))
        {
            versions.insert(printable(&resolved.name), version.clone());
        }
    }
    versions
}

impl JobView {
    pub(in crate::jobs) fn of(
        job: &Job,
        by: String,
        roster: &Roster,
        placement: &Placement<'_>,
        survey: &HostReports,
    ) -> Self {
        let (spec, feed) = (&job.spec, &job.feed);
        let end = feed.end.clone().unwrap_or_default();
        let mut view = Self {
            id: job.id,
            pin: spec.is_pin,
            filters: printable(&spec.filters),
            export: spec.is_exported,
            keep_access_seconds: spec.keep_access_seconds,
            names: if spec.share.as_ref().is_some_and(|it| it.is_image()) {
                vec![spec.name()]
            } else {
                spec.names.iter().map(|it| shown(it)).collect()
            },
            versions: versions_of(job),
            unconfirmed: feed.is_unconfirmed,
            place: spec.hosts.to_string(),
            by,
            created_unix_ms: spec.created,
            ended_unix_ms: feed.end.as_ref().map(|end| end.unix_ms),
            state: JobState::Ready,
            error: feed.error.as_deref().map(printable),
            files: if job.is_listed {
                job.files.len()
            } else {
                feed.files
            },
            bytes: expected_bytes(job),
            done_bytes: job.bytes.saturating_mul(end.ready as u64),
            wanted: end.wanted,
            ready: end.ready,
            hosts: end.hosts.into_iter().map(HostProgress::printable).collect(),
            forecast: None,
            too_old: roster
                .live()
                .filter(|host| !host.obeys_job(job.id))
                .map(Host::name)
                .collect(),
            skipped: Vec::new(),
            replaced: Vec::new(),
            warnings: Vec::new(),
        };
        if spec.is_cancelled {
            view.state = JobState::Cancelled;
        } else if feed.error.is_some() {
            view.state = JobState::Failed;
        } else if job.is_active() {
            view.add_survey(job, roster, placement, survey);
        } else {
            view.check_end(placement, survey);
        }
        view
    }

    /// Corrects the ready hosts of a preheat that has ended: hosts that are gone, or that report lost files, do not
    /// count.
    fn check_end(&mut self, placement: &Placement<'_>, survey: &HostReports) {
        let loss = |host: &Host| {
            survey
                .replies
                .get(&host.member.peer)
                .filter(|it| it.lacks_files)
        };
        let whole = placement
            .chosen
            .iter()
            .filter(|it| loss(it).is_none())
            .count();
        if whole >= self.ready {
            return;
        }
        for shown in &mut self.hosts {
            let named = placement.chosen.iter().filter(|it| it.name() == shown.name);
            let (bytes, problem) = match named
                .max_by_key(|it| it.address() == shown.address)
                .map(|it| loss(it))
            {
                Some(None) => continue,
                Some(Some(here)) => (
                    here.bytes,
                    "has removed or evicted files since the preheat ended",
                ),
                None => (0, "is down"),
            };
            (shown.ready, shown.bytes, shown.problem) = (false, bytes, Some(problem.to_owned()));
        }
        self.hosts.sort_by_key(|host| host.ready);
        (self.ready, self.done_bytes) = (whole, self.bytes.saturating_mul(whole as u64));
        (self.state, self.error) = (JobState::Short, Some(self.shortfall()));
    }

    /// Says that no host is ready, because of this block.
    pub(in crate::jobs) fn set_blocked(&mut self, block: &str) {
        let problem = printable(&refusal(self.files, block));
        for host in &mut self.hosts {
            (host.ready, host.problem) = (false, Some(problem.clone()));
        }
        let is_preheating = !self.pin && self.ended_unix_ms.is_none();
        self.state = if is_preheating {
            JobState::Failed
        } else {
            JobState::Short
        };
        (self.ready, self.forecast) = (0, None);
        self.error = Some(format!("every host {problem}"));
    }

    fn add_survey(
        &mut self,
        job: &Job,
        roster: &Roster,
        placement: &Placement<'_>,
        survey: &HostReports,
    ) {
        let reply = |host: &Host| {
            survey
                .replies
                .get(&host.member.peer)
                .cloned()
                .unwrap_or_default()
        };
        let progress = |host: &&Host| {
            let here = reply(host);
            let problem = here
                .problem
                .filter(|_| !here.is_ready)
                .map(|it| it.to_string());
            HostProgress {
                name: host.name(),
                address: host.address(),
                ready: here.is_ready,
                bytes: here.bytes,
                problem,
            }
        };
        self.hosts = placement.chosen.iter().map(progress).collect();
        (self.wanted, self.ready) = (
            placement.wanted,
            self.hosts.iter().filter(|host| host.ready).count(),
        );
        self.done_bytes = self
            .hosts
            .iter()
            .fold(0, |sum, host| sum.saturating_add(host.bytes));
        let is_short = placement.chosen.len() < placement.wanted || placement.chosen.is_empty();
        if is_short {
            self.hosts.extend(
                placement
                    .declining
                    .iter()
                    .map(progress)
                    .map(|host| HostProgress {
                        ready: false,
                        ..host
                    }),
            );
            let absent = placement.absent.iter();
            self.hosts
                .extend(absent.map(|name| HostProgress::absent(name, roster)));
        }
        self.hosts
            .sort_by_key(|host| (host.ready, host.problem.is_none(), host.bytes));
        self.hosts.truncate(MAX_HOSTS);
        let finds_none = |host: &&Host| reply(host).problem == Some(Problem::NoCopy);
        (self.state, self.error) = if is_abandoned(job, roster) {
            (
                JobState::Failed,
                Some(
                    "the host that started the job went away before it had read everything from the source; start the job again"
                        .to_owned(),
                ),
            )
        } else if job.is_listed && self.ready == 0 && placement.chosen.iter().any(finds_none) {
            let state = if self.pin {
                JobState::Lost
            } else {
                JobState::Failed
            };
            let again = job
                .spec
                .share
                .as_ref()
                .map_or("start the job", |_| "share it");
            (
                state,
                Some(format!(
                    "no live host has all of it any more; {again} again"
                )),
            )
        } else if self.ready < placement.chosen.len()
            || !job.is_listed && placement.declining.is_empty()
        {
            (JobState::Running, self.missing_list(job))
        } else if is_short {
            (
                if self.pin {
                    JobState::Short
                } else {
                    JobState::Failed
                },
                Some(self.shortfall() + &self.remedy(job, placement)),
            )
        } else {
            (JobState::Ready, None)
        };
        if self.state == JobState::Running {
            self.forecast = forecast(job, placement, survey);
        }
    }

    /// What to do about a user's pin that asks for a greater number of hosts than there are. Otherwise it is empty.
    fn remedy(&self, job: &Job, placement: &Placement<'_>) -> String {
        let (spec, ready) = (&job.spec, self.ready);
        let is_typed = self.pin && spec.share.is_none() && spec.wish.is_none();
        let is_counted = spec.hosts.count.is_some() && !spec.hosts.is_per_zone;
        if is_typed && is_counted && ready > 0 && placement.declining.is_empty() {
            format!("; add hosts, or pin it again with --hosts {ready}")
        } else {
            String::new()
        }
    }

    /// Explains a pin that was read to its end, if this host lacks its list and no host is ready.
    fn missing_list(&self, job: &Job) -> Option<String> {
        let why =
            "this host waits for the list of its files; if no host has that any more, pin it again";
        let is_missing = job.feed.lists.is_some() && !job.is_listed;
        (self.pin && job.spec.share.is_none() && is_missing && self.ready == 0)
            .then(|| why.to_owned())
    }

    /// The hosts that have all of it, for a sentence.
    pub fn ready_hosts(&self) -> String {
        let ready = self.hosts.iter().filter(|host| host.ready);
        let mut names: Vec<_> = ready.map(|host| host.name.as_str()).collect();
        names.sort_unstable();
        names.truncate(MAX_NAMED);
        match self.ready.saturating_sub(names.len()) {
            all if names.is_empty() => counted(all as u64, "host"),
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }

    /// Says why not all hosts are ready.
    pub(in crate::jobs) fn shortfall(&self) -> String {
        let why = match self.hosts.iter().find(|host| !host.ready) {
            Some(host) => format!(
                "{} {}",
                host.name,
                host.problem.as_deref().unwrap_or("makes no progress")
            ),
            None if self.wanted == 0 => return "no live host matches".to_owned(),
            None => "no further live host matches".to_owned(),
        };
        printable(&format!(
            "only {} of {} hosts have it; {why}",
            self.ready, self.wanted
        ))
    }
}

impl HostProgress {
    /// The row of a host that a pin names in vain.
    fn absent(name: &str, roster: &Roster) -> Self {
        let is_live = roster.live().any(|host| host.is_named(name));
        let problem = if is_live {
            "cannot follow this pin; upgrade it"
        } else {
            "is down"
        };
        Self {
            name: name.to_owned(),
            problem: Some(problem.to_owned()),
            ..Self::default()
        }
    }

    fn printable(self) -> Self {
        let (name, address) = (printable(&self.name), printable(&self.address));
        Self {
            name,
            address,
            problem: self.problem.as_deref().map(printable),
            ..self
        }
    }
}

/// What a host does about a block of a job that has this many files.
pub(in crate::jobs) fn refusal(files: usize, block: &str) -> String {
    if files > 1 {
        format!("refuses its blocked files and stops copying any others, because {block}")
    } else {
        format!("refuses it, because {block}")
    }
}

/// The length of all files. If their listing names no lengths, those that have begun stand for the rest.
fn expected_bytes(job: &Job) -> u64 {
    if job.is_listed || job.feed.bytes > 0 {
        return job.bytes;
    }
    let mean = job.bytes.checked_div(job.files.len() as u64).unwrap_or(0);
    job.bytes.max(mean.saturating_mul(job.feed.files as u64))
}

fn forecast(job: &Job, placement: &Placement<'_>, survey: &HostReports) -> Option<Forecast> {
    let is_moving = |host: &&&Host| {
        survey
            .replies
            .get(&host.member.peer)
            .is_some_and(|it| !it.is_ready && it.problem.is_none())
    };
    let left = |peer| survey.history.seconds_left(peer, expected_bytes(job));
    let times = placement
        .chosen
        .iter()
        .filter(is_moving)
        .filter_map(|host| Some((left(&host.member.peer)?, *host)));
    let (seconds, slowest) = times.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let source = left(&job.asking_host).filter(|source| {
        !job.is_listed && seconds <= source * SOURCE_FACTOR + SOURCE_MARGIN_SECONDS
    });
    let limit = match source {
        Some(_) => "the source".to_owned(),
        // A host that has all bytes of a pin is ready once it has synced them.
        None if job.is_listed && seconds <= 0.0 => format!("the disk of {}", slowest.name()),
        None => format!("the transfer to {}", slowest.name()),
    };
    Some(Forecast {
        seconds: seconds.max(source.unwrap_or(0.0)),
        limit,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_have_not_begun_count_for_the_progress() {
        let mut job = Job::example(1, true, 1, 100);
        (job.feed.bytes, job.feed.files) = (0, 50);
        assert_eq!(expected_bytes(&job), 100);
        job.is_listed = false;
        assert_eq!(expected_bytes(&job), 5000);
        (job.feed.bytes, job.bytes) = (700, 700);
        assert_eq!(expected_bytes(&job), 700);
    }
}
