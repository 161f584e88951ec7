//! The one list of what is wrong, which every view shows. Hosts report [`Finding`]s, and the asking node merges them
//! and turns each into a [`Problem`].

mod messages;

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sanitized_text::{Names, Text, add, merge_rows};
use crate::traffic::earliest;

/// The limit on the problems of a summary.
pub(crate) const MAX_PROBLEMS: usize = 32;
/// The limit for each kind, so that one kind does not hide the others.
const MAX_OF_A_KIND: usize = 8;

/// Declares each kind with its name and its usual severity.
macro_rules! kinds {
    ($($(#[$about:meta])* $kind:ident: $name:literal, $severity:ident;)*) => {
        /// The kinds of problems, the worst first.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        pub enum ProblemKind {
            $($(#[$about])* $kind,)*
        }

        impl ProblemKind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The word that JSON and the metrics have for it.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            const fn severity(self) -> Severity {
                match self {
                    $(Self::$kind => Severity::$severity,)*
                }
            }
        }
    };
}

kinds! {
    /// Hosts are down.
    HostDown: "host-down", Error;
    /// A node reaches none of the members that it was told to join.
    CannotJoin: "cannot-join", Error;
    /// A cache's disk is full.
    DiskFull: "disk-full", Error;
    /// The proxy answers pulls with errors.
    FailedPulls: "failed-pulls", Error;
    /// A host finds no copy of a pin or share that it should hold.
    PinLost: "pin-lost", Error;
    /// A host's clock differs from those of most members.
    WrongClock: "wrong-clock", Error;
    /// Other users can write a key, or another host has it.
    UnsafeKey: "unsafe-key", Error;
    /// An engine's layers keep going past the cluster.
    UnsharedPulls: "unshared-pulls", Error;
    /// A node cannot use one of its parents.
    ParentUnused: "parent-unused", Error;
    /// A node is short of processor time.
    CpuStarved: "cpu-starved", Warning;
    /// Members did not answer in time.
    HostSilent: "host-silent", Warning;
    /// A registry, hub, store or web server is down or busy.
    UpstreamDown: "upstream-down", Warning;
    /// Too few hosts hold a pin or share.
    PinShort: "pin-short", Warning;
    /// Downloads have failed within 15 minutes.
    FailedDownloads: "failed-downloads", Warning;
    /// Downloads have made no progress for a minute.
    StalledDownloads: "stalled-downloads", Warning;
    /// Files have not fitted a cache within 15 minutes.
    NoRoom: "no-room", Warning;
    /// A setting of the cluster has no effect on some hosts.
    SettingOverridden: "setting-overridden", Warning;
    /// Hosts of one zone are far from each other.
    FarApart: "far-apart", Warning;
    /// A source has held up downloads within 15 minutes.
    SlowSource: "slow-source", Warning;
    /// Requests for content have gone past the cluster within an hour.
    Bypass: "bypass", Warning;
    /// Members cannot report.
    TooOld: "too-old", Warning;
    /// Any other warning of a node.
    #[serde(other)]
    Warning: "warning", Warning;
}

/// Where a node runs, which decides what its operator can do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Platform {
    /// In a pod, which has no shell and gets its settings from the chart.
    Pod,
    /// Anywhere else.
    #[default]
    #[serde(other)]
    Host,
}

impl Platform {
    /// Chooses the remedy that is possible here.
    pub const fn choose<'a>(self, on_host: &'a str, in_pod: &'a str) -> &'a str {
        match self {
            Self::Host => on_host,
            Self::Pod => in_pod,
        }
    }
}

/// How bad something is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Nothing is wrong.
    Ok,
    /// It costs time or traffic.
    Warning,
    /// Pulls fail, content is lost, or a host does not do its part.
    Error,
}

impl Severity {
    /// That of the worst problem.
    pub fn of(problems: &[Problem]) -> Self {
        problems
            .iter()
            .map(|it| it.severity)
            .max()
            .unwrap_or(Self::Ok)
    }
}

/// A problem as hosts report it. Those with equal kind, severity, platform, job and subject are one.
///
/// A release reads a kind that it does not know as a warning. So every kind that 2059bc71 lacks has a warning's form:
/// a sentence as its subject, and the remedy as its detail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Its kind.
    pub kind: ProblemKind,
    /// Its severity, unless that is the usual one of its kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<Severity>,
    /// Where its hosts run.
    #[serde(default)]
    pub platform: Platform,
    /// The pin or share that it is about. The asking node adds its name for those who may see that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<u32>,
    /// The server that it is about, or the sentence.
    pub subject: Text,
    /// The cause, which may be empty, or the remedy.
    pub detail: Text,
    /// The number of requests or downloads; for a slow source, the best rate.
    pub amount: u64,
    /// The hosts that have it.
    pub hosts: Names,
    /// When it began.
    pub since_unix_ms: Option<u64>,
    /// The id of a download that shows it.
    pub download: Option<Text>,
}

impl Finding {
    /// A finding of `hosts` without details.
    pub fn new(kind: ProblemKind, subject: Text, hosts: Names) -> Self {
        Self {
            kind,
            severity: None,
            platform: Platform::Host,
            job: None,
            subject,
            detail: Text::default(),
            amount: 0,
            hosts,
            since_unix_ms: None,
            download: None,
        }
    }

    /// A finding in the form of a warning, with the usual remedy of its kind. It names no host yet.
    pub fn saying(kind: ProblemKind, sentence: impl Into<Text>, platform: Platform) -> Self {
        Self {
            platform,
            detail: kind.remedy(platform).into(),
            ..Self::new(kind, sentence.into(), Names::default())
        }
    }

    /// Makes it a mere warning if `is_mild`.
    #[must_use]
    pub fn mild_if(mut self, is_mild: bool) -> Self {
        self.severity = is_mild.then_some(Severity::Warning);
        self
    }

    fn severity(&self) -> Severity {
        self.severity
            .unwrap_or_else(|| self.kind.severity())
            .max(Severity::Warning)
    }

    /// Each cause of a bypass has its own count and remedy.
    fn topic(&self) -> (&Text, Option<&Text>) {
        let cause = (self.kind == ProblemKind::Bypass).then_some(&self.detail);
        (&self.subject, cause)
    }

    fn merge(&mut self, other: Self) {
        if self.kind == ProblemKind::SlowSource {
            self.amount = self.amount.max(other.amount);
        } else {
            add(&mut self.amount, other.amount);
        }
        if self.detail.is_empty() {
            self.detail = other.detail;
        }
        self.hosts.merge(other.hosts);
        self.since_unix_ms = earliest(self.since_unix_ms, other.since_unix_ms);
        self.download = self.download.take().or(other.download);
    }
}

/// Adds `more` to `findings`, and keeps the worst.
pub fn merge(findings: &mut Vec<Finding>, more: Vec<Finding>) {
    let key = |it: &Finding| (it.kind, it.severity(), it.platform, it.job);
    let order = |a: &Finding, b: &Finding| (key(a), a.topic()).cmp(&(key(b), b.topic()));
    merge_rows(findings, more, order, Finding::merge);
    findings.sort_by_key(|it| (it.kind, Reverse((it.severity(), it.hosts.count, it.amount))));
    let kinds = findings.chunk_by(|one, next| one.kind == next.kind);
    // Each kind gets its first row before any gets its second.
    let mut ranked: Vec<_> = kinds
        .flat_map(|kind| kind.iter().take(MAX_OF_A_KIND).enumerate())
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    *findings = ranked
        .into_iter()
        .take(MAX_PROBLEMS)
        .map(|(_, it)| it.clone())
        .collect();
    findings.sort_by_key(|it| (Reverse(it.severity()), it.kind));
}

/// Puts findings into words. Those that read the same, as for several versions of a share, become one.
pub fn in_words(findings: Vec<Finding>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for problem in findings.into_iter().map(Problem::from) {
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    problems
}

/// A problem in words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// Its kind.
    pub kind: ProblemKind,
    /// How bad it is.
    pub severity: Severity,
    /// The server or the hosts that it is about.
    pub subject: Text,
    /// What is wrong.
    pub problem: Text,
    /// What to do.
    pub remedy: Text,
    /// The hosts that have it.
    pub hosts: Names,
    /// When it began.
    pub since_unix_ms: Option<u64>,
    /// The id of a download that shows it.
    pub download: Option<Text>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_listed_exactly_once() {
        let version = |job| Finding {
            job: Some(job),
            ..Finding::saying(ProblemKind::PinShort, "a share is short", Platform::Host)
        };
        let bypass = |cause: &str| Finding {
            detail: cause.into(),
            ..Finding::saying(ProblemKind::Bypass, "server", Platform::Host)
        };
        for (found, count) in [([1, 2].map(version), 1), (["a", "b"].map(bypass), 2)] {
            let mut all = Vec::new();
            merge(&mut all, found.into());
            assert_eq!(in_words(all).len(), count);
        }
    }

    #[test]
    fn many_failures_do_not_hide_a_bypass() {
        let finding = |kind, server: u32, host: &str| Finding {
            amount: 2,
            ..Finding::new(kind, format!("s{server}").into(), Names::of(host.into()))
        };
        let mut all = Vec::new();
        for host in ["b", "a"] {
            let kinds = ProblemKind::ALL
                .iter()
                .filter(|it| **it < ProblemKind::Bypass);
            let failures = kinds.flat_map(|kind| (0..100).map(move |it| finding(*kind, it, host)));
            merge(
                &mut all,
                failures
                    .chain([finding(ProblemKind::Bypass, 0, host)])
                    .collect(),
            );
        }
        assert_eq!(all.len(), MAX_PROBLEMS);
        let last = Problem::from(all.pop().unwrap());
        assert_eq!(
            &*last.problem,
            "4 requests to s0 went past the cluster on a, b"
        );
    }
}
