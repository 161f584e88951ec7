//! Shows which pulls have come through each node's proxy since it started. The list of problems judges them.

use std::collections::BTreeMap;

use dfnode_cluster::commands::view::ShowCluster;
use dfnode_gossip::PeerId;
use dfnode_node::checkup::DownMember;
use dfnode_node::ops::{HostReply, OpErrorKind};
use dfnode_proxy::{HostPulls, PullRecord, SurveyPulls};
use dfnode_view::hosts::Host;
use dfnode_view::problems::{Problem, ProblemKind};
use indicatif::HumanDuration;

use super::report::{Check, list};
use crate::args::DoctorArgs;
use crate::client::DaemonClient;
use crate::exit::ExitError;
use crate::view;

/// The limit on the characters that are shown of a member's name.
const MAX_NAME_CHARS: usize = 64;

/// `dfnode doctor --all`: one line for each host, and the cluster's problems.
pub(super) async fn of_all_hosts(
    args: &DoctorArgs,
) -> Result<(Vec<Check>, Vec<Problem>), ExitError> {
    let (_, mut client) = crate::client::node_of(&args.data_dir, args.config.as_deref()).await?;
    let steer = DaemonClient::of_anybody(&args.data_dir, args.config.as_deref()).await?;
    let request = SurveyPulls::default();
    let (survey, cluster, hosts) = tokio::join!(
        client.call(&request),
        Box::pin(steer.call(ShowCluster::default())),
        Box::pin(view::all_hosts(&steer))
    );
    let survey = survey??;
    let problems = cluster?.problems;
    let hosts: BTreeMap<&str, _> = hosts.iter().map(|host| (&*host.peer, host)).collect();
    let host = |peer: PeerId| hosts.get(&*peer.to_string()).copied();
    let live = survey
        .hosts
        .iter()
        .map(|member| (member.peer, of_member(member, host(member.peer), &problems)));
    let down = survey
        .down
        .iter()
        .map(|member| (member.peer, of_down(member, host(member.peer))));
    let lines = live
        .chain(down)
        .map(|(peer, check)| check.with_details(host(peer).and_then(details)));
    Ok((lines.collect(), problems))
}

/// The address, and the name if the host has one.
fn topic(addr: String, host: Option<&Host>) -> String {
    match host.filter(|host| host.name != host.address) {
        Some(host) => format!("{addr} {:.MAX_NAME_CHARS$}", host.name),
        None => addr,
    }
}

/// The host's version, zone, labels and cache.
fn details(host: &Host) -> Option<String> {
    let mut details = vec![format!("dfnode {}", host.version.as_ref()?)];
    details.extend((!host.zone.is_empty()).then(|| format!("zone {}", host.zone)));
    details.extend((!host.labels.is_empty()).then(|| host.label_list()));
    details.extend(
        host.load
            .as_ref()
            .map(|_| format!("cache {}", view::cache_text(host))),
    );
    Some(details.join(", "))
}

/// A line for this host's page, if pulls were shared.
pub(super) fn of_this_host(host: &HostPulls) -> Option<Check> {
    Some(Check::ok("pulls", proof(&host.pulls)?))
}

fn of_member(member: &HostReply<HostPulls>, known: Option<&Host>, problems: &[Problem]) -> Check {
    let mut failures = problems
        .iter()
        .filter(|it| it.kind == ProblemKind::FailedPulls);
    let has_failed =
        known.is_some_and(|host| failures.any(|it| it.hosts.names.contains(&host.name)));
    let addr = member.addr;
    let addr = addr.map_or_else(|| member.peer.short(), |addr| addr.to_string());
    let addr = topic(addr, known);
    match &member.reply {
        Ok(host) if known.is_some_and(|known| known.name != known.address) => {
            describe(&addr, host, has_failed)
        }
        Ok(host) => {
            let name: String = host.name.chars().take(MAX_NAME_CHARS).collect();
            describe(&format!("{addr} {name}"), host, has_failed)
        }
        Err(error) if error.kind == OpErrorKind::TooOld => {
            Check::note(&addr, "its node is too old to tell")
        }
        Err(error) => Check::note(&addr, format!("its node does not answer: {error}")),
    }
}

fn of_down(member: &DownMember, host: Option<&Host>) -> Check {
    let what = format!(
        "its node has been down for {}",
        HumanDuration(member.down_for)
    );
    Check::note(&topic(member.addr.to_string(), host), what)
}

fn describe(topic: &str, host: &HostPulls, has_failed: bool) -> Check {
    let Some(uptime) = host.uptime.map(HumanDuration) else {
        return Check::note(topic, "its node has no proxy, so no pull can use it");
    };
    match (proof(&host.pulls), losses(host)) {
        (Some(proof), None) => Check::ok(topic, proof),
        (Some(proof), Some(losses)) => Check::note(topic, format!("{proof}; not shared: {losses}")),
        (None, Some(losses)) => Check::note(topic, format!("not shared: {losses}")),
        (None, None) if has_failed => Check::note(topic, "a pull through its node has failed"),
        (None, None) => Check::ok(
            topic,
            format!("no pull has come through its node yet, which has run for {uptime}"),
        ),
    }
}

/// Names the engines whose pulls the node served. Returns `None` if there are none.
fn proof(pulls: &[PullRecord]) -> Option<String> {
    let mut by_engine = BTreeMap::<_, Vec<_>>::new();
    for record in pulls.iter().filter(|record| record.shared > 0) {
        by_engine.entry(&record.engine).or_default().push(record);
    }
    list(by_engine.into_iter().filter_map(|(engine, records)| {
        let what = list(records.iter().map(|record| source(record)))?;
        let age = HumanDuration(records.first()?.age);
        Some(format!(
            "{engine} pulled through the node {age} ago ({what})"
        ))
    }))
}

/// Names the last requests that went past the cluster, and the hosts that only tunnels or files went to.
fn losses(host: &HostPulls) -> Option<String> {
    let of_engines = host.pulls.iter().filter_map(|record| {
        let (engine, why) = (&record.engine, record.why.as_ref()?);
        Some(format!("{engine} from {} ({why})", source(record)))
    });
    let is_recorded = |name: &str| host.pulls.iter().any(|record| source(record) == name);
    let others = host.unshared.iter().filter(|one| !is_recorded(&one.host));
    list(of_engines.chain(others.map(|one| format!("{} ({})", one.host, one.why))))
}

fn source(record: &PullRecord) -> &str {
    record.registry.as_deref().unwrap_or("the test image")
}
