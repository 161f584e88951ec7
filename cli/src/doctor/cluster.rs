//! Checks the membership: who is in the cluster, and who should be.

use dfnode_cluster::warning_findings::platform;
use dfnode_node::checkup::{Checkup, Host, Relation};
use dfnode_node::transport::Reach;
use indicatif::HumanDuration;

use super::report::{Check, count, list};

const TOPIC: &str = "cluster";

pub(super) fn check(checkup: &Checkup) -> Vec<Check> {
    let lines = [
        Some(size(checkup)),
        unresolved(checkup),
        silent_join_targets(checkup),
        silent_former_members(checkup),
        outsiders(checkup),
        unasked(checkup),
    ];
    lines.into_iter().flatten().collect()
}

/// Names the probed hosts that match.
pub(super) fn hosts(checkup: &Checkup, matches: impl Fn(&Host) -> bool) -> Option<String> {
    list(
        checkup
            .hosts
            .iter()
            .filter(|host| matches(host))
            .map(|host| host.name),
    )
}

fn size(checkup: &Checkup) -> Check {
    let members = checkup
        .hosts
        .iter()
        .filter(|host| host.relation == Relation::Member);
    let (tested, others) = (members.count(), count(checkup.members, "other member"));
    let down = checkup.down.iter();
    let down = list(down.map(|it| format!("{} for {}", it.addr, HumanDuration(it.down_for))));
    if let Some(down) = down {
        return Check::note(TOPIC, format!("{others}; down or gone: {down}"));
    }
    match checkup.members {
        0 => Check::note(
            TOPIC,
            platform().choose(
                "this node is alone and shares nothing; other hosts need its key and `dfnode run --join HOST`",
                "this node is alone, and shares nothing until dfnode's pod runs on another",
            ),
        ),
        all if tested < all => Check::ok(
            TOPIC,
            format!("{others}; {tested} were tested, chosen at random"),
        ),
        _ => Check::ok(TOPIC, others),
    }
}

fn unresolved(checkup: &Checkup) -> Option<Check> {
    let what = format!(
        "cannot join {}: the name has no address",
        list(&checkup.unresolved)?
    );
    let remedy = "correct --join or the join file, or this host's name servers";
    Some(Check::fail(TOPIC, what, remedy).noted_if(checkup.members > 0))
}

fn silent_join_targets(checkup: &Checkup) -> Option<Check> {
    let silent = hosts(checkup, |host| {
        host.relation == Relation::Join && host.visit.path.peer.is_none()
    })?;
    let what = format!("cannot join {silent}: no node answers by UDP or TCP");
    let remedy =
        "start a node there, allow that port for UDP and TCP in the firewalls, or correct --join";
    Some(Check::fail(TOPIC, what, remedy).noted_if(checkup.members > 0))
}

/// A host that refuses connections has merely stopped its node, as every `dfnode get` without a daemon does.
fn silent_former_members(checkup: &Checkup) -> Option<Check> {
    let silent = hosts(checkup, |host| {
        let path = &host.visit.path;
        host.relation == Relation::Former && path.peer.is_none() && path.tcp == Reach::Silent
    })?;
    let what = format!("former members answer neither by UDP nor by TCP: {silent}");
    let remedy =
        "if those hosts are up, allow that port for UDP and TCP in the firewalls on both sides";
    Some(Check::fail(TOPIC, what, remedy).noted_if(checkup.members > 0))
}

fn outsiders(checkup: &Checkup) -> Option<Check> {
    let outside = hosts(checkup, |host| {
        host.relation != Relation::Member && host.visit.same_key == Some(true)
    })?;
    Some(Check::fail(
        TOPIC,
        format!("not in this node's cluster, although reachable with the same key: {outside}"),
        "allow incoming UDP on this host's peer port, and check --join; a node that has just started needs a moment",
    ))
}

fn unasked(checkup: &Checkup) -> Option<Check> {
    let unasked = hosts(
        checkup,
        |Host {
             relation, visit, ..
         }| {
            *relation == Relation::Member
                && visit.path.udp == Reach::Answered
                && visit.clock_ahead_ms.is_none()
        },
    )?;
    let what =
        format!("not tested: the clock of, and paths from, {unasked} (an older release, or busy)");
    Some(Check::note(TOPIC, what))
}
