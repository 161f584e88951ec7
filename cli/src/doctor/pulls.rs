//! Judges by evidence whether pulls use the node: by the requests that came through its proxy since it started.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_gossip::PeerId;
use dfnode_node::checkup::DownMember;
use dfnode_node::ops::{HostReply, OpErrorKind};
use dfnode_proxy::{HostPulls, PullRecord, SurveyPulls};
use dfnode_view::hosts::Host;
use indicatif::HumanDuration;

use super::page::{Check, list};
use crate::args::DoctorArgs;
use crate::client::Steer;
use crate::exit::Failure;
use crate::view;

/// This many blobs in a row that go past the cluster are a failure, even if earlier ones were shared.
const MAX_UNSHARED: u64 = 8;
/// A host that has been down for longer has probably been removed.
const RECENT: Duration = Duration::from_hours(1);
/// The limit on the characters that are shown of a member's name.
const MAX_NAME_CHARS: usize = 64;
const LOOK_THERE: &str = "run `sudo dfnode doctor` on that host, which also makes a test pull";

/// `dfnode doctor --all`: one line for each host.
pub(super) async fn of_all_hosts(args: &DoctorArgs) -> Result<Vec<Check>, Failure> {
    let (_, mut client) = crate::client::node_of(&args.data_dir, args.config.as_deref()).await?;
    let steer = Steer::of_anybody(&args.data_dir, args.config.as_deref()).await?;
    let request = SurveyPulls::default();
    let (survey, hosts) = tokio::join!(client.call(&request), Box::pin(view::all_hosts(&steer)));
    let survey = survey??;
    let hosts: BTreeMap<&str, _> = hosts.iter().map(|host| (&*host.peer, host)).collect();
    let host = |peer: PeerId| hosts.get(&*peer.to_string()).copied();
    let own = survey.hosts.first().and_then(|own| own.addr);
    let port = own.map(|addr| addr.port());
    let live = survey
        .hosts
        .iter()
        .map(|member| (member.peer, of_member(member, host(member.peer))));
    let down = survey
        .down
        .iter()
        .map(|member| (member.peer, of_down(member, host(member.peer), port)));
    Ok(live
        .chain(down)
        .map(|(peer, check)| check.with_details(host(peer).and_then(details)))
        .collect())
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

/// A line for this host's page, if pulls were shared. The lines of the engines and of `sharing` name the problems.
pub(super) fn of_this_host(host: &HostPulls) -> Option<Check> {
    Some(Check::ok("pulls", proof(&host.pulls)?))
}

fn of_member(member: &HostReply<HostPulls>, known: Option<&Host>) -> Check {
    let addr = member.addr;
    let addr = addr.map_or_else(|| member.peer.short(), |addr| addr.to_string());
    let addr = topic(addr, known);
    match &member.reply {
        Ok(host) if known.is_some_and(|known| known.name != known.address) => judge(&addr, host),
        Ok(host) => {
            let name: String = host.name.chars().take(MAX_NAME_CHARS).collect();
            judge(&format!("{addr} {name}"), host)
        }
        Err(error) if error.kind == OpErrorKind::TooOld => Check::note(
            &addr,
            "its node is too old to tell; upgrade it, or run `sudo dfnode doctor` there",
        ),
        Err(error) => Check::fail(
            &addr,
            format!("its node does not answer: {error}"),
            "check that the node runs there; `dfnode doctor` tests the network",
        ),
    }
}

/// The temporary node of a download has a random port, and daemons mostly have the same `port`.
fn of_down(member: &DownMember, host: Option<&Host>, port: Option<u16>) -> Check {
    let check = Check::fail(
        &topic(member.addr.to_string(), host),
        format!(
            "its node has been down for {}",
            HumanDuration(member.down_for)
        ),
        "start the node there; if the host was removed on purpose, this becomes a note after an hour",
    );
    check.noted_if(member.down_for >= RECENT || Some(member.addr.port()) != port)
}

fn judge(topic: &str, host: &HostPulls) -> Check {
    let Some(uptime) = host.uptime else {
        return Check::note(topic, "its node has no proxy, so no pull can use it");
    };
    let (proof, losses) = (proof(&host.pulls), losses(host));
    let is_lasting = |it: &PullRecord| it.shared == 0 || it.unshared >= MAX_UNSHARED;
    let has_lasting_loss = host.pulls.iter().any(is_lasting);
    match (proof, losses) {
        (Some(proof), None) => Check::ok(topic, proof),
        (Some(proof), Some(losses)) => {
            Check::fail(topic, format!("{proof}; not shared: {losses}"), LOOK_THERE)
                .noted_if(!has_lasting_loss)
        }
        (None, Some(losses)) => Check::fail(topic, format!("not shared: {losses}"), LOOK_THERE),
        (None, None) => Check::fail(
            topic,
            format!(
                "no pull has come through its node, which has run for {}",
                HumanDuration(uptime)
            ),
            LOOK_THERE,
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn verdict(pulls: &[(u64, u64)], tunnels: usize) -> Value {
        let pulls = pulls.iter().map(|&(shared, unshared)| {
            let why = (unshared > 0).then_some("a reason");
            json!({"engine": "docker", "registry": "r:443", "shared": shared, "unshared": unshared, "why": why})
        });
        let tunnel = json!({"host": "t:443", "reason": "distrust", "why": "no trust", "count": 1});
        let host = json!({"uptime": Duration::ZERO, "pulls": pulls.collect::<Vec<_>>(), "unshared": vec![tunnel; tunnels]});
        json!(judge("a", &serde_json::from_value(host).unwrap()))
    }

    #[test]
    fn only_evidence_of_sharing_passes() {
        for (pulls, tunnels, status, words) in [
            (&[][..], 0, "fail", "no pull has come"),
            (&[], 1, "fail", "t:443 (no trust)"),
            (&[(3, 0)], 0, "ok", "docker pulled through the node"),
            (&[(3, 0)], 1, "note", "t:443 (no trust)"),
            (&[(3, 1)], 0, "note", "docker from r:443 (a reason)"),
            (&[(3, MAX_UNSHARED)], 0, "fail", "a reason"),
            (&[(3, 0), (0, 1)], 0, "fail", "a reason"),
        ] {
            let check = verdict(pulls, tunnels);
            assert_eq!(check["status"], status, "{check}");
            assert!(check["message"].to_string().contains(words), "{check}");
        }
    }
}
