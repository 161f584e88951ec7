//! Puts a finding into words, with a remedy that is possible where its hosts run.

use super::{Finding, Platform, Problem, ProblemKind};
use crate::sanitized_text::{counted, size};

/// How many hosts a sentence names.
const NAMED: usize = 3;

impl ProblemKind {
    /// What usually helps.
    pub const fn remedy(self, platform: Platform) -> &'static str {
        match self {
            Self::HostDown => platform.choose(
                "start the node there; if the host was removed on purpose, this ends after 15 minutes",
                "see why dfnode's pod there does not run, with `kubectl describe pod`; if the node was removed on purpose, this ends after 15 minutes",
            ),
            Self::CannotJoin => platform.choose(
                "check --join, the cluster key and the firewalls",
                "check that the cluster's DNS works, that UDP and TCP pass between the nodes on the chart's `ports.peers`, and that all pods have started with the same cluster key",
            ),
            Self::DiskFull => platform.choose(
                "free space there, lower --keep-free, or give the node another folder with --data",
                "free space on that node, or change the chart's `keepFree` or `dataDir`",
            ),
            Self::FailedPulls => {
                "check the registry, and the DNS, proxy and network on the way to it; this ends when a pull from it succeeds there, or after 15 minutes"
            }
            Self::UpstreamDown => {
                "check that server and the way to it; this ends when it answers a request of that host, or after 15 minutes"
            }
            Self::PinLost => "bring back a host that has it, or pin or share it again",
            Self::PinShort => platform.choose(
                "start or label further hosts, or ask for fewer with `pin --hosts` or `share --replicas`; `dfnode hosts` shows their labels",
                "add or label further nodes, or ask for fewer copies, such as with a pin's `hosts` in the chart; `dfnode hosts` shows the labels that dfnode knows",
            ),
            Self::WrongClock => platform.choose(
                "run `timedatectl set-ntp true` where the time is wrong; certificates, tokens and signed URLs depend on it",
                "repair the time service of the node whose time is wrong, or replace that node; a pod has its node's clock",
            ),
            Self::UnsafeKey => platform.choose(
                "check that it is still the right key, and let only its owner write it",
                "mount the key from a Secret with `defaultMode: 0400`",
            ),
            Self::UnsharedPulls | Self::Bypass => platform.choose(
                "run `sudo dfnode doctor` there, which tests the engines and names the fix",
                "run `dfnode doctor` in dfnode's pod there with `kubectl exec`; the chart takes a registry's certificate in `caCertificates`, and other settings in `config`",
            ),
            Self::CpuStarved => platform.choose(
                "reduce the other load there, or give dfnode more: raise `CPUWeight` and remove any `CPUQuota` with `systemctl edit dfnode`, or raise Slurm's `--cpus-per-task`",
                "raise the chart's `resources.requests.cpu`, and set no `resources.limits.cpu`",
            ),
            Self::HostSilent => {
                "the node there is stopped, overloaded or cut off; `dfnode doctor` tests the network"
            }
            Self::StalledDownloads => {
                "`dfnode top` and `dfnode jobs` list the downloads, and `dfnode why` explains one; check its source, the network and the rate limits"
            }
            Self::NoRoom => platform.choose(
                "raise --cache-size, free space on the cache's disk, or end some pins",
                "raise the chart's `config.cache-size`, free space on that node, or end some pins",
            ),
            Self::SettingOverridden => platform.choose(
                "change that host's own settings and restart its node, or run `dfnode config unset --cluster` for that key",
                "change that key in the chart's values and run `helm upgrade`, or run `dfnode config unset --cluster` for it",
            ),
            Self::FarApart => platform.choose(
                "give each site a zone of its own: run `sudo dfnode config set zone=SITE` on its hosts, and restart their daemons",
                "give each site a zone of its own: run `kubectl label node NODE topology.kubernetes.io/zone=SITE` for its nodes, or use the label that the chart's `zoneLabel` names",
            ),
            Self::TooOld => platform.choose(
                "upgrade dfnode there and run it as a service; files are shared meanwhile",
                "let the rollout finish, or upgrade dfnode there; files are shared meanwhile",
            ),
            Self::FailedDownloads | Self::SlowSource => platform.choose(
                "its name is blocked or not known to be public; run `sudo dfnode top` on that host",
                "its name is blocked or not known to be public; run `dfnode top` in dfnode's pod there with `kubectl exec`",
            ),
            Self::ParentUnused | Self::Warning => platform.choose(
                "read the node's log there",
                "read the log of dfnode's pod there with `kubectl logs`",
            ),
        }
    }
}

impl From<Finding> for Problem {
    fn from(finding: Finding) -> Self {
        let (hosts, severity) = (finding.hosts.list(NAMED), finding.severity());
        let (subject, (problem, remedy)) = match from_figures(&finding, &hosts) {
            Some(words) if !finding.subject.is_empty() => (finding.subject, words),
            Some(words) => (hosts.into(), words),
            None => {
                let colon = if hosts.is_empty() { "" } else { ": " };
                let problem = format!("{hosts}{colon}{}", finding.subject);
                (hosts.into(), (problem, finding.detail.to_string()))
            }
        };
        Self {
            kind: finding.kind,
            severity,
            subject,
            problem: problem.into(),
            remedy: remedy.into(),
            hosts: finding.hosts,
            since_unix_ms: finding.since_unix_ms,
            download: finding.download,
        }
    }
}

/// The cause and the remedy, unless the finding brings its own words.
fn from_figures(finding: &Finding, hosts: &str) -> Option<(String, String)> {
    use ProblemKind as Kind;

    let (subject, amount, is_one) = (&finding.subject, finding.amount, finding.hosts.count == 1);
    let (is, usual) = (
        if is_one { "is" } else { "are" },
        finding.kind.remedy(finding.platform),
    );
    let why = |what: &str| match &finding.download {
        Some(id) => format!("`dfnode why {}` {what}", id.get(..10).unwrap_or(id)),
        None => usual.to_owned(),
    };
    let colon = if finding.detail.is_empty() { "" } else { ": " };
    let cause = format!("{colon}{}", finding.detail);
    let problem = match finding.kind {
        Kind::HostDown => format!("{hosts} {is} down"),
        Kind::DiskFull => {
            let figures = if is_one { cause.as_str() } else { "" };
            format!(
                "the cache's disk is full on {hosts}, so downloads there are not cached{figures}"
            )
        }
        Kind::HostSilent => format!("{hosts} did not answer in time"),
        Kind::FailedDownloads => {
            let downloads = counted(amount, "download");
            return Some((
                format!("{downloads} from {subject} failed on {hosts}{cause}"),
                why("shows the errors"),
            ));
        }
        Kind::SlowSource => {
            let problem = match amount {
                0 => format!("{subject} sends next to nothing to {hosts}{cause}"),
                _ => format!(
                    "{subject} is slow: on {hosts}, a download gets at most {}/s from it",
                    size(amount)
                ),
            };
            let why = why("shows a download");
            return Some((
                problem,
                format!("use `dfnode preheat` to download files before they are needed; {why}"),
            ));
        }
        Kind::Bypass if amount == 0 => {
            format!("requests to {subject} are not shared on {hosts}{cause}")
        }
        Kind::Bypass => format!(
            "{} to {subject} went past the cluster on {hosts}{cause}",
            counted(amount, "request")
        ),
        Kind::TooOld => format!("{hosts} {is} too old to report, or without a daemon"),
        Kind::CannotJoin
        | Kind::FailedPulls
        | Kind::PinLost
        | Kind::WrongClock
        | Kind::UnsafeKey
        | Kind::UnsharedPulls
        | Kind::ParentUnused
        | Kind::CpuStarved
        | Kind::UpstreamDown
        | Kind::PinShort
        | Kind::StalledDownloads
        | Kind::NoRoom
        | Kind::SettingOverridden
        | Kind::FarApart
        | Kind::Warning => return None,
    };
    Some((problem, usual.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_remedy_is_possible_in_a_pod() {
        for &kind in ProblemKind::ALL {
            let remedy = Problem::from(Finding::saying(kind, "", Platform::Pod)).remedy;
            let rest = remedy.replace("--cluster", "");
            let impossible = ["sudo", "systemctl", "timedatectl", "chmod", "--"];
            assert!(!impossible.iter().any(|it| rest.contains(it)), "{remedy}");
        }
    }

    #[test]
    fn an_unknown_kind_keeps_its_words() {
        let finding = Finding::saying(ProblemKind::FailedPulls, "pulls fail", Platform::Pod);
        let mut sent = json!(finding);
        sent["kind"] = json!("of-a-later-release");
        let [known, unknown] = [finding, serde_json::from_value(sent).unwrap()].map(Problem::from);
        assert_eq!(
            (known.problem, known.remedy),
            (unknown.problem, unknown.remedy)
        );
    }
}
