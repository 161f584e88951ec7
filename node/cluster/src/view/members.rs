//! Describes the roster's hosts for the view.

use std::collections::BTreeMap;
use std::time::Duration;

use dfnode_base::ambient::unix_millis;
use dfnode_node::checkup::DownMember;
use dfnode_view::Text;
use dfnode_view::hosts::{Host as HostView, HostState};

use crate::context::Context;
use crate::members::roster::{Host, Roster};

/// The limit on the hosts that this one reports as down.
const MAX_REPORTED: usize = 16;
/// A host may be rebuilt before the members have noticed its death.
const DETECTION_MS: u64 = 60_000;
/// Hosts that vanish within this time probably have a common cause.
const TOGETHER_MS: u64 = 30_000;
/// So many hosts are many in a cluster of any size.
const MANY: usize = 10;

pub(crate) fn own_name(cx: &Context) -> Text {
    cx.config.borrow().name.as_str().into()
}

pub(crate) fn version(host: &Host) -> Option<&str> {
    host.card.as_ref()?.version.as_deref()
}

pub(crate) fn state(host: &Host) -> HostState {
    match (host.down_since, version(host)) {
        (Some(_), _) => HostState::Down,
        (None, None) => HostState::TooOld,
        (None, Some(_)) => HostState::Alive,
    }
}

pub(crate) fn describe(host: &Host) -> HostView {
    let labels = host.card.iter().flat_map(|card| &card.labels);
    let down_for = host.down_since.map(|since| since.elapsed().as_millis());
    let down_for = down_for.and_then(|millis| u64::try_from(millis).ok());
    HostView {
        name: host.name().into(),
        peer: host.member.peer.to_string().into(),
        address: host.address().into(),
        zone: host.member.labels.zone.as_str().into(),
        labels: labels
            .map(|(key, value)| (key.as_str().into(), value.as_str().into()))
            .collect(),
        version: version(host).map(Text::from),
        state: state(host),
        down_since_unix_ms: down_for.map(|millis| unix_millis().saturating_sub(millis)),
        load: None,
    }
}

/// Like [`describe`], with its labels from Kubernetes. Of the many that have a prefix, it has those that `search` finds.
pub(crate) fn with_node_labels(host: &Host, search: &str) -> HostView {
    let (mut view, search) = (describe(host), search.to_lowercase());
    for (key, value) in host.labels() {
        let is_found =
            !search.is_empty() && format!("{key}={value}").to_lowercase().contains(&search);
        if is_found || !key.contains('/') {
            view.labels.insert(key.into(), value.into());
        }
    }
    view
}

/// The hosts that vanished last.
pub(super) fn lately_down(roster: &Roster) -> Vec<HostView> {
    let mut down: Vec<_> = roster.all().filter(|host| host.is_missed()).collect();
    down.sort_by_key(|host| std::cmp::Reverse(host.down_since));
    down.into_iter().take(MAX_REPORTED).map(describe).collect()
}

/// The hosts that this node knows or has `heard` to have vanished lately, except those that are back with a new identity.
pub(crate) fn down(roster: &Roster, heard: &[HostView]) -> Vec<HostView> {
    let is_unknown = |host: &&HostView| {
        host.peer
            .parse()
            .is_ok_and(|peer| roster.get(&peer).is_none())
    };
    let is_recent = |host: &&HostView| {
        let age = unix_millis().saturating_sub(host.down_since_unix_ms.unwrap_or(0));
        Duration::from_millis(age) < DownMember::SHOWN_FOR
    };
    let heard = heard
        .iter()
        .filter(is_unknown)
        .filter(is_recent)
        .map(|host| HostView {
            state: HostState::Down,
            load: None,
            ..host.clone()
        });
    let known = roster.all().filter(|host| host.is_missed());
    unless_rebuilt(roster, known.map(describe).chain(heard).collect())
}

/// All hosts that have left or vanished within a day, except those that are back with a new identity.
pub(crate) fn absent(roster: &Roster) -> Vec<HostView> {
    let known = roster.all().filter(|host| host.down_since.is_some());
    unless_rebuilt(roster, known.map(describe).collect())
}

/// Whether many hosts vanished together, given the time of each: [`MANY`], or several that are a third of the cluster.
pub(super) fn are_many(mut unix_ms: Vec<u64>, live: usize) -> bool {
    let many = live.div_ceil(2).clamp(2, MANY);
    unix_ms.sort_unstable();
    unix_ms
        .windows(many)
        .any(|it| it[many - 1] - it[0] <= TOGETHER_MS)
}

fn unless_rebuilt(roster: &Roster, mut down: Vec<HostView>) -> Vec<HostView> {
    let mut made = BTreeMap::<&str, u64>::new();
    for card in roster
        .live()
        .take_while(|_| !down.is_empty())
        .filter_map(|host| host.card.as_ref())
    {
        let newest = made.entry(&card.name).or_default();
        *newest = card.since.max(*newest);
    }
    down.retain(|host| {
        let died = host
            .down_since_unix_ms
            .unwrap_or(0)
            .saturating_sub(DETECTION_MS);
        made.get(&*host.name).is_none_or(|made| *made < died)
    });
    down.sort_by(|one, other| one.name.cmp(&other.name));
    down
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::members::roster::example;

    #[test]
    fn only_hosts_that_vanish_together_are_many() {
        for (count, apart_ms, live, expected) in [
            (1, 0, 1, false),
            (2, 5000, 4, true),
            (2, 5000, 5, false),
            (9, 60_000, 4, false),
            (10, 1000, 500, true),
        ] {
            let times = (0..count).map(|it| it * apart_ms).collect();
            assert_eq!(are_many(times, live), expected, "{count} beside {live}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lately_vanished_host_is_down() {
        let first = |count: u8| (1..=count).map(|it| example(it, |_| {})).collect();
        let now = Instant::now();
        let mut roster = Roster::default().next(now, first(3)).next(now, first(1));
        roster.take_goodbyes(&[example(2, |_| {}).0.peer], 0);
        // An older release reports both.
        let heard = absent(&roster);
        assert_eq!((heard.len(), down(&roster, &heard).len()), (2, 1));
        tokio::time::advance(DownMember::SHOWN_FOR).await;
        assert!(down(&roster, &heard).is_empty());
    }

    #[test]
    fn a_rebuilt_host_is_not_down() {
        let all = (1..=3).map(|number| example(number, |_| {})).collect();
        let before = Roster::default().next(Instant::now(), all);
        let rebuilt = example(9, |card| {
            (card.name, card.since) = ("h2.lan".to_owned(), unix_millis());
        });
        let members = || vec![example(1, |_| {}), rebuilt.clone()];
        let after = before.next(Instant::now(), members());
        let newcomer = Roster::default().next(Instant::now(), members());
        for roster in [&after, &newcomer] {
            let down = down(roster, &lately_down(&after));
            assert_eq!(
                down.iter().map(|host| &*host.name).collect::<Vec<_>>(),
                ["h3.lan"]
            );
        }
    }
}
