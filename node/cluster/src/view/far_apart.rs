//! Says when hosts of one zone are far apart.

use std::collections::BTreeSet;

use dfnode_view::far_apart::{DistantGroups, NearAndFarPeers, short_id};
use dfnode_view::problems::{Finding, ProblemKind};
use dfnode_view::{Names, counted};

use super::View;
use crate::members::roster::Roster;
use crate::warning_findings::platform;

/// How many groups the sentence names, and how many hosts of each.
const NAMED_GROUPS: usize = 4;
const NAMED_HOSTS: usize = 4;

/// This host's report, if it has far peers in its zone.
pub(super) fn own_report(view: &View) -> Vec<NearAndFarPeers> {
    let (node, roster) = (&view.cx.node, view.members.roster());
    let mut round_trips = node.hooks().round_trips();
    round_trips.retain(|(peer, _)| {
        let host = roster.get(peer).filter(|it| it.down_since.is_none());
        host.is_some_and(|it| it.member.labels.zone.as_str() == roster.own_zone())
    });
    Vec::from_iter(NearAndFarPeers::of(&node.peer(), &round_trips))
}

pub(super) fn finding(roster: &Roster, sites: &DistantGroups) -> Finding {
    let DistantGroups {
        groups,
        is_rough,
        least_ms,
    } = sites;
    let listed = |group: &BTreeSet<u32>| {
        let hosts = roster
            .live()
            .filter(|it| group.contains(&short_id(&it.member.peer)));
        hosts
            .map(|it| it.name().into())
            .collect::<Names>()
            .list(NAMED_HOSTS)
    };
    let mut named: Vec<String> = groups.iter().map(listed).collect();
    named.sort_unstable();
    if let Some(more @ 1..) = named.len().checked_sub(NAMED_GROUPS) {
        named.truncate(NAMED_GROUPS);
        named.push(counted(more as u64, "further group"));
    }
    let doubt = if *is_rough {
        "; one may be several sites, which `dfnode status --all` tells apart"
    } else {
        ""
    };
    let sentence = format!(
        "hosts of one zone are at least {least_ms} ms apart, so a file may cross that distance several times; the groups are ({}){doubt}",
        named.join("), (")
    );
    Finding::saying(ProblemKind::FarApart, sentence, platform())
}
