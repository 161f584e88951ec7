//! What is wrong with the cluster, and what to do about it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text::{Names, Text, add, counted, merge_rows, size};
use crate::traffic::earliest;

/// The limit on the problems of a summary.
pub(crate) const MAX_PROBLEMS: usize = 32;
/// The limit for each kind, so that one kind does not hide the others.
const MAX_OF_A_KIND: usize = 8;
/// How many hosts a sentence names.
const NAMED: usize = 3;

/// The kinds of problems, the worst first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// Hosts are down.
    HostDown,
    /// A cache's disk is full.
    DiskFull,
    /// Members did not answer in time.
    HostSilent,
    /// Downloads have failed within 15 minutes.
    FailedDownloads,
    /// A source has held up downloads within 15 minutes.
    SlowSource,
    /// Requests for content have gone past the cluster within an hour.
    Bypass,
    /// Members cannot report.
    TooOld,
    /// A node's own warning.
    #[serde(other)]
    Warning,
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
    /// A host does not do its part.
    Error,
}

/// A problem as hosts report it. Those with equal kind and subject are one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Its kind.
    pub kind: ProblemKind,
    /// The server that it is about, or the problem of a warning.
    pub subject: Text,
    /// The cause, or the remedy of a warning. It may be empty.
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
            subject,
            detail: Text::default(),
            amount: 0,
            hosts,
            since_unix_ms: None,
            download: None,
        }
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
    let order = |a: &Finding, b: &Finding| (a.kind, &a.subject).cmp(&(b.kind, &b.subject));
    merge_rows(findings, more, order, Finding::merge);
    findings.sort_by_key(|it| (it.kind, std::cmp::Reverse((it.hosts.count, it.amount))));
    let kinds = findings.chunk_by(|one, next| one.kind == next.kind);
    let kept = kinds.flat_map(|kind| kind.iter().take(MAX_OF_A_KIND));
    *findings = kept.take(MAX_PROBLEMS).cloned().collect();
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

impl From<Finding> for Problem {
    fn from(finding: Finding) -> Self {
        let (problem, remedy) = words(&finding);
        let is_error = matches!(finding.kind, ProblemKind::HostDown | ProblemKind::DiskFull);
        let has_subject = finding.kind != ProblemKind::Warning && !finding.subject.is_empty();
        Self {
            kind: finding.kind,
            severity: if is_error {
                Severity::Error
            } else {
                Severity::Warning
            },
            subject: if has_subject {
                finding.subject
            } else {
                finding.hosts.list(NAMED).into()
            },
            problem: problem.into(),
            remedy: remedy.into(),
            hosts: finding.hosts,
            since_unix_ms: finding.since_unix_ms,
            download: finding.download,
        }
    }
}

fn words(finding: &Finding) -> (String, String) {
    let Finding {
        subject,
        detail,
        amount,
        ..
    } = finding;
    let hosts = finding.hosts.list(NAMED);
    let is = if finding.hosts.count == 1 {
        "is"
    } else {
        "are"
    };
    let why = |what: &str| match &finding.download {
        Some(id) => format!("`dfnode why {}` {what}", id.get(..10).unwrap_or(id)),
        None => "it concerns private content; run `sudo dfnode top` on that host".to_owned(),
    };
    let cause = if detail.is_empty() {
        String::new()
    } else {
        format!(": {detail}")
    };
    match finding.kind {
        ProblemKind::HostDown => (
            format!("{hosts} {is} down"),
            "start the node there; a host that was removed on purpose is forgotten after a day"
                .to_owned(),
        ),
        ProblemKind::DiskFull => (
            format!("the cache's disk is full on {hosts}, so downloads there go past the cluster"),
            "free space there, lower --keep-free, or give the node another folder with --data"
                .to_owned(),
        ),
        ProblemKind::HostSilent => (
            format!("{hosts} did not answer in time"),
            "the node there is stopped, overloaded or cut off; `dfnode doctor` tests the network"
                .to_owned(),
        ),
        ProblemKind::FailedDownloads => (
            format!(
                "{} from {subject} failed on {hosts}{cause}",
                counted(*amount, "download")
            ),
            why("shows the errors"),
        ),
        ProblemKind::SlowSource => (
            if *amount == 0 {
                format!("{subject} sends next to nothing to {hosts}{cause}")
            } else {
                format!(
                    "{subject} is slow: on {hosts}, a download gets at most {}/s from it",
                    size(*amount)
                )
            },
            format!(
                "`dfnode preheat` reads it before anybody waits; {}",
                why("shows a download")
            ),
        ),
        ProblemKind::Bypass => (
            format!(
                "{} to {subject} went past the cluster on {hosts}{cause}",
                counted(*amount, "request")
            ),
            "run `sudo dfnode doctor` there, which tests the engines and names the fix".to_owned(),
        ),
        ProblemKind::TooOld => (
            format!("{hosts} {is} too old to report, or without a daemon"),
            "upgrade dfnode there and run it as a service; files are shared meanwhile".to_owned(),
        ),
        ProblemKind::Warning => (format!("{hosts}: {subject}"), detail.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_failures_do_not_hide_a_bypass() {
        let finding = |kind, server: u32, host: &str| Finding {
            amount: 2,
            ..Finding::new(kind, format!("s{server}").into(), Names::of(host.into()))
        };
        let mut all = Vec::new();
        for host in ["b", "a"] {
            let failures = (0..100).map(|it| finding(ProblemKind::FailedDownloads, it, host));
            merge(
                &mut all,
                failures
                    .chain([finding(ProblemKind::Bypass, 0, host)])
                    .collect(),
            );
        }
        assert_eq!(all.len(), MAX_OF_A_KIND + 1);
        let last = Problem::from(all.pop().unwrap());
        assert_eq!(
            &*last.problem,
            "4 requests to s0 went past the cluster on a, b"
        );
    }
}
