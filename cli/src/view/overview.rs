//! The cluster's health, savings and hosts as text.

use std::fmt::Write as _;

use dfnode_view::hosts::Host;
use dfnode_view::replies::{HostList, Overview};
use dfnode_view::traffic::Saving;
use dfnode_view::{counted, size};

use super::{line, rate, since};
use crate::node_commands::table::table;
use crate::print::parent_text;
use crate::problems;

/// How many hosts `status --all` lists as text.
pub(super) const MAX_HOSTS: usize = 20;

pub(super) fn summary(cluster: &Overview) -> String {
    let (mut text, hosts) = (problems::text(&cluster.problems), &cluster.hosts);
    let mut states = format!("{} alive", hosts.alive);
    for (count, state) in [
        (hosts.down, "down"),
        (hosts.silent, "silent"),
        (hosts.too_old, "too old"),
    ] {
        if count > 0 {
            let _ = write!(states, ", {count} {state}");
        }
    }
    line(&mut text, "hosts", states);
    let saved = |it: Saving| size(it.saved);
    let (savings, total) = (cluster.savings, cluster.savings.total);
    let [today, week, all] = [savings.today, savings.week, total].map(saved);
    line(
        &mut text,
        "saved",
        format!("{today} today, {week} this week, {all} in all"),
    );
    let [delivered, read] = [
        total.delivered,
        total.from_source.saturating_sub(total.from_parent),
    ]
    .map(size);
    let parent = parent_text(total.from_parent, size);
    line(
        &mut text,
        "",
        format!("{delivered} delivered to clients, {parent}{read} downloaded from sources"),
    );
    if total.across_zones > 0 {
        let [today, week, all] =
            [savings.today, savings.week, total].map(|it| size(it.across_zones));
        let crossed =
            format!("{today} crossed between zones today, {week} this week, {all} in all");
        line(&mut text, "zones", crossed);
    }
    if let missing @ 1.. = hosts.down + hosts.silent + hosts.too_old {
        let missing = counted(missing, "host");
        line(
            &mut text,
            "",
            format!("the totals leave out {missing} (down, not answering, or too old to report)"),
        );
    }
    let now = cluster.rates.origins;
    let [peers, source, cache] = [now.from_peers, now.source_alone(), now.from_cache].map(rate);
    let parent = parent_text(now.from_parent, rate);
    line(
        &mut text,
        "traffic",
        format!("{peers} from peers, {parent}{source} from sources, {cache} from caches"),
    );
    let hidden = (cluster.private > 0).then(|| format!(", of which {} private", cluster.private));
    line(
        &mut text,
        "downloads",
        format!("{} running{}", cluster.running, hidden.unwrap_or_default()),
    );
    if cluster.downloads.iter().any(|it| it.hosts.running > 1) {
        line(
            &mut text,
            "",
            "a file counts once for each host that downloads it",
        );
    }
    let [bytes, limit] = [cluster.cache.bytes, cluster.cache.limit].map(size);
    line(
        &mut text,
        "caches",
        format!(
            "{bytes} of {limit}, {}",
            counted(cluster.cache.files, "file")
        ),
    );
    text
}

pub(super) fn hosts(list: &HostList) -> String {
    let rows = list.hosts.iter().map(|host| {
        [
            host.name.to_string(),
            host.address.to_string(),
            state_text(host),
            host.version.as_deref().unwrap_or("-").to_owned(),
            host.zone.to_string(),
            cache_text(host),
            host.label_list(),
        ]
    });
    let heading = [
        "HOST", "ADDRESS", "STATE", "VERSION", "ZONE", "CACHE", "LABELS",
    ];
    let mut text = table(heading, &rows.collect::<Vec<_>>());
    if let Some(more @ 1..) = list.total.checked_sub(list.hosts.len()) {
        let _ = writeln!(text, "and {more} more, which `dfnode hosts` lists");
    }
    text
}

/// The host's state, with the time for which it has been down.
pub(crate) fn state_text(host: &Host) -> String {
    let age = host
        .down_since_unix_ms
        .map(|down| format!(" for {}", since(down)));
    format!("{}{}", host.state.as_str(), age.unwrap_or_default())
}

/// The size and the quota of the host's cache.
pub(crate) fn cache_text(host: &Host) -> String {
    let cache = host.load.as_ref().map(|load| load.cache);
    cache.map_or_else(
        || "-".to_owned(),
        |it| format!("{} of {}", size(it.bytes), size(it.limit)),
    )
}
