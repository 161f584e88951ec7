//! Makes the list of problems. The commands, the console and the metrics show it, and judge nothing themselves.
//!
//! Each host reports findings about itself, from its journal, its incidents with upstreams (`node/http/src/upstream_health/`),
//! its disk, clock, pins, settings and warnings. The asking node adds what follows from the roster and the record, and
//! the names of the pins that the asker may see.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::blocking::spawn_blocking;
use dfnode_content::upstream::ListUnshared;
use dfnode_node::control::Service as _;
use dfnode_node::internal_api::{Incident, Occurrences, RefreshMetrics};
use dfnode_node::metrics::Metric;
use dfnode_node::ops::Principal;
use dfnode_node::store::disk_bytes;
use dfnode_view::far_apart::DistantGroups;
use dfnode_view::hosts::HostState;
use dfnode_view::problems::{self, Finding, Problem, ProblemKind, Severity};
use dfnode_view::query_tree::TIME_LIMIT;
use dfnode_view::{Names, Summary, Text, size};
use tokio::time::timeout;

use super::downloads::{HostDownloads, Scope, Visibility};
use super::{View, far_apart, members};
use crate::context::Config;
use crate::jobs::status::health_findings::NOT_HERE;
use crate::warning_findings::{KUBELET_PERCENT, of_warning, platform};

const PROBLEMS: Metric = Metric::new(
    "problems",
    "Problems that `dfnode status` shows on this host",
);
/// How long requests that went past the cluster count as a problem.
const BYPASS_MEMORY: Duration = Duration::from_hours(1);
/// The reason of bypasses that cost less than sharing would.
const HARMLESS_BYPASS: &str = "short";
/// How long this host's own list names the members that were silent when it last asked.
const SILENCE_MEMORY: Duration = Duration::from_mins(1);

/// What is wrong on this host, given the findings about its downloads. They name no private content.
pub(super) async fn findings(view: &View, mut found: Vec<Finding>) -> Vec<Finding> {
    found.extend(full_disk(view).await);
    with_those_in_memory(view, found).await
}

/// Adds the findings that need no disk, and names this host in all.
async fn with_those_in_memory(view: &View, mut found: Vec<Finding>) -> Vec<Finding> {
    let node = &view.cx.node;
    let saying = |kind, sentence: String| Finding::saying(kind, sentence, platform());
    let incidents = node.hooks().incidents().current();
    found.extend(
        incidents
            .iter()
            .map(|((incident, server), seen)| of_incident(*incident, server, seen)),
    );
    let unshared = node.call(Principal::Program, ListUnshared::default()).await;
    for loss in unshared.unwrap_or_default() {
        if loss.age < BYPASS_MEMORY && loss.reason != HARMLESS_BYPASS {
            found.push(Finding {
                detail: loss.why.into(),
                amount: loss.count,
                ..saying(ProblemKind::Bypass, loss.host)
            });
        }
    }
    let has_peers = view.members.roster().live().nth(1).is_some();
    let warnings = node.warnings_for(Principal::Viewer).await;
    let warnings = warnings.iter().filter(|it| !it.problem.contains(NOT_HERE));
    found.extend(warnings.map(|it| of_warning(it, has_peers)));
    found.extend(view.jobs.own_findings());
    found.extend(view.jobs.stall_findings());
    found.extend(
        view.clock
            .verdict()
            .map(|it| saying(ProblemKind::WrongClock, it)),
    );
    found.extend(view.processor.finding());
    found.extend(of_settings(&view.cx.config.borrow()));
    let mut merged = Vec::new();
    problems::merge(&mut merged, found);
    for finding in &mut merged {
        (finding.hosts, finding.platform) = (Names::of(members::own_name(&view.cx)), platform());
    }
    merged
}

/// The cluster's settings that have no effect here, or a harmful one.
fn of_settings(config: &Config) -> Vec<Finding> {
    let found = config.followed.iter().filter_map(|followed| {
        let (key, value) = (&followed.setting.key, &followed.setting.value);
        if let Some(obstacle) = &followed.obstacle {
            let sentence =
                format!("the cluster's setting {key} has no effect, because this host {obstacle}");
            return Some(Finding::saying(
                ProblemKind::SettingOverridden,
                sentence,
                platform(),
            ));
        }
        let harm = (config.check_setting)(key, value).ok()??;
        let chart = platform().choose("", ", or in the chart's values if they list it");
        Some(Finding {
            detail: format!("change it with `dfnode config set --cluster`{chart}").into(),
            ..Finding::saying(
                ProblemKind::Warning,
                format!("the cluster's setting {key} is harmful: {harm}"),
                platform(),
            )
        })
    });
    found.collect()
}

async fn full_disk(view: &View) -> Option<Finding> {
    let data = view.data.clone();
    // A disk that hangs takes only one thread, however many ask.
    let measure = async {
        (
            spawn_blocking(move || disk_bytes(&data).ok())
                .await
                .ok()
                .flatten(),
            0,
        )
    };
    let (total, free) = (*view.disk.get(&view.cx, measure).await)?;
    let settings = view.cx.node.settings();
    let floor = settings.store().free_floor_bytes;
    // The chart's hosts have two floors. Their kubelets fill the disk beyond both before they clean it.
    if settings.idle_floor().of(total) > floor && free >= total / 100 * KUBELET_PERCENT {
        return None;
    }
    (free <= floor).then(|| Finding {
        detail: format!(
            "only {} are free, and the cache needs more than {}",
            size(free),
            size(floor)
        )
        .into(),
        ..Finding::new(ProblemKind::DiskFull, Text::default(), Names::default())
    })
}

fn of_incident(incident: Incident, server: &str, seen: &Occurrences) -> Finding {
    let (kind, what) = match incident {
        Incident::Down => (
            ProblemKind::UpstreamDown,
            format!("{server} is down or failing"),
        ),
        Incident::FailedPull | Incident::UnknownRegistry => (
            ProblemKind::FailedPulls,
            format!("pulls from {server} have failed"),
        ),
        Incident::UnsharedPulls(engine) => (
            ProblemKind::UnsharedPulls,
            format!("the pulls of {engine} from {server} are not shared"),
        ),
        Incident::NoRoom => (
            ProblemKind::NoRoom,
            "files did not fit in the cache, so their downloads bypassed the cluster or failed"
                .to_owned(),
        ),
    };
    let colon = if seen.cause.is_empty() { "" } else { ": " };
    Finding {
        amount: seen.count,
        since_unix_ms: Some(seen.since_unix_ms),
        ..Finding::saying(kind, format!("{what}{colon}{}", seen.cause), platform())
            .mild_if(incident == Incident::UnknownRegistry || seen.has_passed)
    }
}

/// The list for `who`: what hosts have reported, and what this node knows from the members and the record.
pub(crate) fn list(view: &View, summary: &Summary, who: Principal) -> Vec<Problem> {
    let roster = view.members.roster();
    let finding = |kind, hosts| Finding {
        platform: platform(),
        ..Finding::new(kind, Text::default(), hosts)
    };
    let down = members::down(&roster, &summary.down);
    let times: Vec<_> = down.iter().filter_map(|it| it.down_since_unix_ms).collect();
    let since_unix_ms = times.iter().copied().min();
    let is_grave =
        members::are_many(times, roster.live().count()) || view.jobs.lack_a_vanished_host();
    let down = Finding {
        since_unix_ms,
        ..finding(
            ProblemKind::HostDown,
            down.into_iter().map(|it| it.name).collect(),
        )
        .mild_if(!is_grave)
    };
    let too_old = roster
        .live()
        .filter(|it| members::state(it) == HostState::TooOld);
    let mut common = vec![
        down,
        finding(ProblemKind::HostSilent, summary.silent.clone()),
        finding(
            ProblemKind::TooOld,
            too_old.map(|it| it.name().into()).collect(),
        ),
    ];
    common.retain(|finding| finding.hosts.count > 0);
    let mut all = summary.findings.clone();
    if let Some(far_apart) = DistantGroups::of(&summary.distances) {
        // The copies between the sites fill the links that the source needs too.
        all.retain(|it| it.kind != ProblemKind::SlowSource || !far_apart.cost_copies());
        common.push(far_apart::finding(&roster, &far_apart));
    }
    // A host that reports a pin knows the cause better.
    let of_jobs = view.jobs.common_findings().into_iter();
    let reports = || {
        all.iter()
            .filter(|it| it.kind != ProblemKind::StalledDownloads)
    };
    common.extend(of_jobs.filter(|it| reports().all(|known| known.job != it.job)));
    problems::merge(&mut all, common);
    for finding in &mut all {
        view.jobs.add_name(finding, who);
    }
    problems::in_words(all)
}

/// The list as far as this host knows it without asking another.
pub(crate) async fn here(view: &View, who: Principal) -> Vec<Problem> {
    let own = async {
        let mut of_downloads = Vec::new();
        if HostDownloads::may_have_findings(view) {
            let known = Vec::new();
            of_downloads = HostDownloads::of(view, Visibility { who, known }, Scope::Top)
                .await
                .findings();
        }
        findings(view, of_downloads).await
    };
    let silent = view
        .silent
        .lock()
        .clone()
        .filter(|(at, _)| at.elapsed() < SILENCE_MEMORY);
    let mut summary = Summary {
        silent: silent.map_or_default(|(_, hosts)| hosts),
        distances: far_apart::own_report(view),
        ..Summary::default()
    };
    if let Ok(findings) = timeout(TIME_LIMIT, Box::pin(own)).await {
        summary.findings = findings;
    } else {
        // A disk that hangs must not hide the other problems.
        summary.silent = Names::of(members::own_name(&view.cx));
        summary.findings = with_those_in_memory(view, Vec::new()).await;
    }
    for finding in &mut summary.findings {
        view.jobs.add_cause(finding, who);
    }
    list(view, &summary, who)
}

/// Has each scrape count this host's problems.
pub(crate) fn offer_metrics(view: &Arc<View>) {
    let weak = Arc::downgrade(view);
    view.cx.node.offer(move |who, RefreshMetrics| {
        let view = weak.upgrade();
        async move {
            if let Some(view) = view.filter(|it| !it.cx.stop.is_cancelled()) {
                count(&view, &here(&view, who).await);
            }
            Ok(())
        }
    });
}

fn count(view: &View, problems: &[Problem]) {
    for &kind in ProblemKind::ALL {
        for (severity, word) in [(Severity::Warning, "warning"), (Severity::Error, "error")] {
            let count = problems
                .iter()
                .map(|it| i64::from((it.kind, it.severity) == (kind, severity)))
                .sum();
            view.cx.node.metrics().set(
                PROBLEMS,
                &[("kind", kind.as_str()), ("severity", word)],
                count,
            );
        }
    }
}
