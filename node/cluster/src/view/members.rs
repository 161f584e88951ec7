//! Describes the roster's hosts for the view.

use std::collections::BTreeMap;

use dfnode_base::ambient::unix_millis;
use dfnode_view::Text;
use dfnode_view::hosts::{Host as HostView, HostState};

use crate::context::Context;
use crate::members::roster::{Host, Roster};

/// The limit on the hosts that this one reports as down.
const MAX_REPORTED: usize = 16;
/// A host may be rebuilt before the members have noticed its death.
const DETECTION_MS: u64 = 60_000;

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

/// The hosts that went down last.
pub(super) fn lately_down(roster: &Roster) -> Vec<HostView> {
    let mut down: Vec<_> = roster
        .all()
        .filter(|host| host.down_since.is_some())
        .collect();
    down.sort_by_key(|host| std::cmp::Reverse(host.down_since));
    down.into_iter().take(MAX_REPORTED).map(describe).collect()
}

/// The hosts that this node knows or has `heard` to be down, except those that are back with a new identity.
pub(crate) fn down(roster: &Roster, heard: &[HostView]) -> Vec<HostView> {
    let is_unknown = |host: &&HostView| {
        host.peer
            .parse()
            .is_ok_and(|peer| roster.get(&peer).is_none())
    };
    let heard = heard.iter().filter(is_unknown).map(|host| HostView {
        state: HostState::Down,
        load: None,
        ..host.clone()
    });
    let known = roster.all().filter(|host| host.down_since.is_some());
    let mut down: Vec<_> = known.map(describe).chain(heard).collect();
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
