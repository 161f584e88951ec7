//! Finds groups of hosts that share a zone although they are far apart.
//!
//! A host knows the round trips to some peers only. The asking node joins hosts that are near each other, and names a
//! group only if some host has found it far from each of the others.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::PeerId;
use serde::{Deserialize, Serialize};

/// The zones of one cloud region are nearer than this, and so is any switch.
const FAR: Duration = Duration::from_millis(10);
/// The limits on the reports of a summary, and on the near and the far peers of each.
pub(crate) const MAX_REPORTS: usize = 16;
const MAX_PEERS: usize = 12;

/// The first bytes of a host's id.
pub fn short_id(peer: &PeerId) -> u32 {
    let [one, two, three, four, ..] = *peer.as_bytes();
    u32::from_be_bytes([one, two, three, four])
}

/// What a host that has far peers in its zone reports. Hosts are given by their [`short_id`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NearAndFarPeers {
    /// The host itself, and then its near peers.
    near: Vec<u32>,
    far: Vec<u32>,
    /// The shortest round trip to a far one.
    least_ms: u64,
}

impl NearAndFarPeers {
    /// The report of `host`, which has these shortest round trips within its zone, if any of them is far.
    pub fn of(host: &PeerId, round_trips: &[(PeerId, Duration)]) -> Option<Self> {
        let peers = |is_far| {
            round_trips
                .iter()
                .filter(move |(_, it)| (*it >= FAR) == is_far)
        };
        let ids = |is_far| {
            peers(is_far)
                .take(MAX_PEERS)
                .map(|(peer, _)| short_id(peer))
        };
        let least = peers(true).map(|(_, it)| *it).min()?;
        Some(Self {
            near: [short_id(host)].into_iter().chain(ids(false)).collect(),
            far: ids(true).collect(),
            least_ms: u64::try_from(least.as_millis()).unwrap_or(u64::MAX),
        })
    }
}

/// Groups of one zone, each of which is far from all others.
#[derive(Debug, PartialEq, Eq)]
pub struct DistantGroups {
    /// At least two. In a large zone, they are only some of its hosts.
    pub groups: Vec<BTreeSet<u32>>,
    /// Whether the last group has sent no report, and so may be several.
    pub is_rough: bool,
    /// The shortest round trip between them.
    pub least_ms: u64,
}

impl DistantGroups {
    /// The groups in the zone of the first report.
    pub fn of(reports: &[NearAndFarPeers]) -> Option<Self> {
        let first = reports.first()?;
        let mut joined: Vec<BTreeSet<u32>> = Vec::new();
        for report in reports.iter().rev() {
            let mut group: BTreeSet<u32> = report.near.iter().copied().collect();
            let touched =
                joined.extract_if(.., |other| report.near.iter().any(|it| other.contains(it)));
            group.extend(touched.flatten());
            joined.insert(0, group);
        }
        let sees_far = |from: &BTreeSet<u32>, to: &BTreeSet<u32>| {
            let mut inside = reports
                .iter()
                .filter(|it| it.near.first().is_some_and(|host| from.contains(host)));
            inside.any(|report| report.far.iter().any(|it| to.contains(it)))
        };
        let mut groups: Vec<BTreeSet<u32>> = Vec::new();
        for group in joined {
            if groups
                .iter()
                .all(|other| sees_far(&group, other) || sees_far(other, &group))
            {
                groups.push(group);
            }
        }
        let is_rough = groups.len() == 1;
        if let [only] = &groups[..] {
            let others = first.far.iter().copied().filter(|it| !only.contains(it));
            groups.push(others.collect());
        }
        let is_named = |host: &u32| groups.iter().any(|it| it.contains(host));
        let named = reports
            .iter()
            .filter(|it| it.near.first().is_some_and(is_named));
        let least_ms = named.map(|it| it.least_ms).min()?;
        groups.iter().all(|it| !it.is_empty()).then_some(Self {
            groups,
            is_rough,
            least_ms,
        })
    }

    /// Whether copies between the groups may fill their links. A single distant host takes only one.
    pub fn cost_copies(&self) -> bool {
        self.groups.iter().filter(|it| it.len() > 1).count() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The groups that the first `reporting` of so many hosts find, if `site` places them.
    fn groups(hosts: u8, reporting: u8, site: fn(u8) -> u8) -> Vec<Vec<u8>> {
        let peer = |host| PeerId::from_bytes([host; 32]);
        let report = |host| {
            let trip =
                |other| Duration::from_millis(if site(host) == site(other) { 9 } else { 40 });
            let others = (0..hosts).filter(|it| *it != host);
            NearAndFarPeers::of(
                &peer(host),
                &others.map(|it| (peer(it), trip(it))).collect::<Vec<_>>(),
            )
        };
        let sites = DistantGroups::of(&(0..reporting).filter_map(report).collect::<Vec<_>>());
        let hosts_of = |group: BTreeSet<u32>| group.iter().map(|it| it.to_be_bytes()[0]).collect();
        sites
            .into_iter()
            .flat_map(|it| it.groups)
            .map(hosts_of)
            .collect()
    }

    #[test]
    fn hosts_are_grouped_by_their_round_trips() {
        assert_eq!(groups(6, 6, |host| host / 2), [[0, 1], [2, 3], [4, 5]]);
        assert_eq!(groups(6, 1, |host| host / 2), [&[0, 1][..], &[2, 3, 4, 5]]);
        assert!(groups(6, 6, |_| 0).is_empty());
    }

    #[test]
    fn one_side_cannot_tell_the_others_apart() {
        let [one, other] = [1, 2].map(|it| PeerId::from_bytes([it; 32]));
        let report = |host, peer| NearAndFarPeers::of(&host, &[(peer, FAR)]).expect("a far peer");
        let reports = [report(one, other), report(other, one)];
        let is_rough = |count| DistantGroups::of(&reports[..count]).map(|it| it.is_rough);
        assert_eq!([1, 2].map(is_rough), [Some(true), Some(false)]);
    }

    #[test]
    fn a_single_distant_host_costs_no_copies() {
        let sites = |groups: [&[u32]; 2]| DistantGroups {
            groups: groups.map(|it| it.iter().copied().collect()).into(),
            is_rough: false,
            least_ms: 40,
        };
        assert!(!sites([&[1, 2, 3], &[4]]).cost_copies());
        assert!(sites([&[1, 2], &[3, 4]]).cost_copies());
    }
}
