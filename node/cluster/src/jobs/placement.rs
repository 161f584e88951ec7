//! Chooses a job's hosts. Every node computes the same from the members' cards, by rendezvous hashing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::PeerId;
use tokio::time::Instant;

use crate::entries::job::{Job, Spec};
use crate::members::roster::{Host, Roster};

/// A host that is down keeps its pins for this long, so that a restart copies nothing.
pub(super) const GRACE: Duration = Duration::from_secs(35);

/// The hosts of a job.
#[derive(Debug, Default)]
pub(super) struct Placement<'a> {
    /// Those that hold it, the best rank first.
    pub(super) chosen: Vec<&'a Host>,
    /// The hosts that would be chosen, but have declined the job.
    pub(super) declining: Vec<&'a Host>,
    /// The names by which a pin asks for hosts that are gone, or cannot follow it.
    pub(super) absent: Vec<String>,
    /// How many there should be.
    pub(super) wanted: usize,
}

pub(super) fn place<'a>(
    id: u32,
    spec: &Spec,
    asking_host: PeerId,
    roster: &'a Roster,
    now: Instant,
) -> Placement<'a> {
    let is_first = |host: &&Host| is_eligible(spec, host, now) && !roster.declines(host, id);
    // Most shares have no replica, and there may be many.
    if let Some(host) = roster.get(&asking_host).filter(is_first)
        && spec.share.as_ref().is_some_and(|it| it.replicas == 0)
    {
        return Placement {
            chosen: vec![host],
            wanted: 1,
            ..Placement::default()
        };
    }
    // A pin that replaces another stays on its hosts, which have the unchanged files.
    let seed = word(blake3::hash(spec.names.first().map_or(&[], String::as_bytes)).as_bytes());
    let mut hosts: Vec<_> = roster
        .all()
        .filter(|host| host.obeys_job(id) && is_eligible(spec, host, now))
        .filter(|host| !is_replaced(id, spec, host, roster))
        .collect();
    hosts.sort_by_cached_key(|host| {
        let peer = host.member.peer;
        // The asking host of a preheat or a share has the files anyway.
        (
            spec.is_pin && spec.share.is_none() || peer != asking_host,
            mix(seed ^ word(peer.as_bytes())),
        )
    });
    let mut placement = Placement::default();
    // For each zone or for all: how many hosts are chosen, and how many could be.
    let mut groups = BTreeMap::<&str, (usize, usize)>::new();
    for host in hosts {
        let zone = if spec.hosts.is_per_zone {
            host.member.labels.zone.as_str()
        } else {
            ""
        };
        let (chosen, eligible) = groups.entry(zone).or_default();
        *eligible += 1;
        if spec.hosts.count.is_some_and(|count| *chosen >= count) {
            continue;
        }
        if roster.declines(host, id) {
            placement.declining.push(host);
        } else {
            placement.chosen.push(host);
            *chosen += 1;
        }
    }
    let wanted = |&(_, eligible): &(usize, usize)| match spec.hosts.count {
        // An image gets its replicas unasked, so a small cluster is no fault. A host that has vanished is one.
        Some(count) if spec.share.as_ref().is_some_and(|it| it.is_image()) => {
            let is_lost = |it: &&Host| it.is_missed() && !is_eligible(spec, it, now);
            count.min(eligible + roster.all().filter(is_lost).count())
        }
        // A pin waits for further hosts.
        Some(count) if spec.is_pin => count,
        Some(count) => count.min(eligible),
        None => eligible,
    };
    placement.wanted = groups.values().map(wanted).fold(0, usize::saturating_add);
    if spec.is_pin && spec.hosts.count.is_none() {
        placement.absent = absent(id, spec, roster, now);
        placement.wanted += placement.absent.len();
    }
    placement
}

/// Whether a host is down, and live ones now have the names by which a preheat asks for it.
///
/// A host that has lost its data returns with another id, and the roster remembers the old one.
fn is_replaced(id: u32, spec: &Spec, host: &Host, roster: &Roster) -> bool {
    let has_successor = |name: &String| {
        let mut live = roster.live();
        live.any(|other| other.obeys_job(id) && other.is_named(name))
    };
    let names = &spec.hosts.names;
    let mut own = names.iter().filter(|name| host.is_named(name));
    !spec.is_pin && host.down_since.is_some() && own.all(has_successor)
}

/// See [`Placement::absent`]. A host that has two of the names counts once.
fn absent(id: u32, spec: &Spec, roster: &Roster, now: Instant) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let is_absent = |name: &&String| {
        let named = || roster.all().filter(|host| host.is_named(name));
        !named().any(|host| host.obeys_job(id) && is_there(spec, host, now))
            && seen.insert(
                named()
                    .next()
                    .map(|host| host.member.peer)
                    .ok_or_else(|| (*name).clone()),
            )
    };
    spec.hosts.names.iter().filter(is_absent).cloned().collect()
}

/// Whether the asking host has gone before it had read everything.
pub(super) fn is_abandoned(job: &Job, roster: &Roster) -> bool {
    job.feed.lists.is_none()
        && roster
            .get(&job.asking_host)
            .is_none_or(|asking_host| asking_host.down_since.is_some())
}

/// Whether a host's state allows it to take part, whatever the selector says.
fn is_there(spec: &Spec, host: &Host, now: Instant) -> bool {
    let (Some(card), wanted) = (&host.card, &spec.hosts) else {
        return false;
    };
    if spec.is_pin {
        // A host that never uploads does not count as a replica.
        let can_serve = wanted.count.is_none() || !host.member.labels.leech;
        // A host that had left before the pin was made has nothing to keep.
        let was_there = host.left_unix_ms.is_none_or(|left| left >= spec.created);
        can_serve && was_there && host.down_since.is_none_or(|since| now - since < GRACE)
    } else {
        // Neither a new host nor a dead one holds a preheat up, unless it is named.
        !wanted.names.is_empty()
            || host.down_since.is_none() && card.since <= spec.newest_member.unwrap_or(spec.created)
    }
}

pub(super) fn is_eligible(spec: &Spec, host: &Host, now: Instant) -> bool {
    let wanted = &spec.hosts;
    is_there(spec, host, now)
        && (wanted.names.is_empty() || wanted.names.iter().any(|name| host.is_named(name)))
        && wanted
            .zone
            .as_ref()
            .is_none_or(|zone| zone == host.member.labels.zone.as_str())
        && wanted
            .labels
            .iter()
            .all(|(key, value)| host.label(key) == Some(value.as_str()))
}

fn word(bytes: &[u8; 32]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| bytes[index]))
}

/// The finalizer of `SplitMix64`. A cryptographic hash for each host and job would take too long.
const fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::job::HostSelector;
    use crate::members::roster::{MemberCard, example};

    fn roster(
        before: &Roster,
        now: Instant,
        numbers: impl IntoIterator<Item = u8>,
        change: impl Fn(u8, &mut MemberCard),
    ) -> Roster {
        before.next(
            now,
            numbers
                .into_iter()
                .map(|number| example(number, |card| change(number, card)))
                .collect(),
        )
    }

    fn twelve(now: Instant) -> Roster {
        roster(&Roster::default(), now, 1..=12, |_, _| {})
    }

    fn chosen(is_pin: bool, hosts: &HostSelector, roster: &Roster, now: Instant) -> Vec<u8> {
        let spec = Spec {
            names: vec!["a".to_owned()],
            is_pin,
            hosts: hosts.clone(),
            created: 5,
            ..Spec::default()
        };
        let placement = place(7, &spec, example(1, |_| {}).0.peer, roster, now);
        placement
            .chosen
            .iter()
            .map(|host| host.address()[7..].parse().unwrap())
            .collect()
    }

    fn counted(count: usize) -> HostSelector {
        HostSelector {
            count: Some(count),
            ..HostSelector::default()
        }
    }

    #[test]
    fn selectors_narrow_each_other() {
        let (now, all) = (Instant::now(), HostSelector::default());
        let sorted = |hosts| {
            let mut numbers = chosen(true, &hosts, &twelve(now), now);
            numbers.sort_unstable();
            numbers
        };
        let gpus = HostSelector {
            labels: [("gpu".to_owned(), "yes".to_owned())].into(),
            ..all.clone()
        };
        assert_eq!(sorted(gpus.clone()), [3, 6, 9, 12]);
        assert_eq!(
            sorted(HostSelector {
                zone: Some("z1".to_owned()),
                ..gpus
            }),
            [3, 9]
        );
        let names = ["H2", "h4.lan", "10.0.0.5", "h"].map(str::to_owned).into();
        assert_eq!(sorted(HostSelector { names, ..all }), [2, 4, 5]);
        let per_zone = sorted(HostSelector {
            is_per_zone: true,
            ..counted(2)
        });
        assert_eq!(
            (
                per_zone.len(),
                per_zone.iter().filter(|it| *it % 2 == 0).count()
            ),
            (4, 2)
        );
    }

    /// Nodes of all releases must agree on the order.
    #[test]
    fn the_ranks_are_fixed() {
        let now = Instant::now();
        assert_eq!(chosen(true, &counted(4), &twelve(now), now), [6, 3, 10, 11]);
        assert_eq!(chosen(false, &counted(1), &twelve(now), now), [1]);
    }

    #[test]
    fn a_pin_moves_only_after_the_grace() {
        let now = Instant::now();
        let (before, ranks) = (twelve(now), chosen(true, &counted(4), &twelve(now), now));
        let after = roster(
            &before,
            now,
            (1..=12).filter(|it| *it != ranks[0]),
            |_, _| {},
        );
        assert_eq!(
            chosen(true, &counted(3), &after, now + GRACE / 2),
            ranks[..3]
        );
        assert_eq!(chosen(true, &counted(3), &after, now + GRACE), ranks[1..]);
    }

    #[test]
    fn a_pin_counts_its_named_hosts_that_are_down() {
        let now = Instant::now();
        let after = roster(&twelve(now), now, 1..=11, |_, _| {});
        for (names, zone, expected) in [
            (&["h1", "h12"][..], None, (1, 2)),
            (&["h1", "h12", "10.0.0.12", "forgotten"], None, (1, 3)),
            (&["h1", "h2"], Some("z1".to_owned()), (1, 1)),
        ] {
            let mut spec = Spec {
                is_pin: true,
                ..Spec::default()
            };
            spec.hosts.names = names.iter().map(ToString::to_string).collect();
            spec.hosts.zone = zone;
            let placed = place(7, &spec, example(1, |_| {}).0.peer, &after, now + GRACE);
            assert_eq!((placed.chosen.len(), placed.wanted), expected, "{names:?}");
        }
    }

    #[test]
    fn the_next_rank_replaces_a_full_host() {
        let now = Instant::now();
        let ranks = chosen(true, &counted(4), &twelve(now), now);
        let full = roster(&Roster::default(), now, 1..=12, |number, card| {
            card.declined.extend((number == ranks[0]).then_some(7));
        });
        assert_eq!(chosen(true, &counted(3), &full, now), ranks[1..]);
    }

    #[test]
    fn a_preheat_waits_for_a_named_host_until_another_has_its_name() {
        let now = Instant::now();
        let hosts = HostSelector {
            names: ["h12".to_owned()].into(),
            ..HostSelector::default()
        };
        let down = roster(&twelve(now), now, [1], |_, _| {});
        assert_eq!(chosen(false, &hosts, &down, now), [12]);
        let replaced = roster(&down, now, [1, 13], |number, card| {
            card.name = format!("h{}.lan", number.min(12));
        });
        assert_eq!(chosen(false, &hosts, &replaced, now), [13]);
    }

    #[test]
    fn a_preheat_ignores_new_and_dead_hosts() {
        let now = Instant::now();
        let after = roster(&twelve(now), now, [1, 2, 13], |number, card| {
            card.since = u64::from(number);
        });
        assert_eq!(chosen(false, &HostSelector::default(), &after, now), [1, 2]);
        assert_eq!(
            chosen(true, &HostSelector::default(), &after, now + GRACE).len(),
            3
        );
    }
}
