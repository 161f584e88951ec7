//! The members with their names and labels, which each publishes on its gossip card.
//!
//! A card arrives later than its member, so a new job first waits up to `CARD_TIMEOUT` for the cards and labels of
//! newcomers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{MAX_BODY_BYTES, Member, PeerId};
use dfnode_node::checkup::DownMember;
use dfnode_record::PREHEATER_IDS;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::label_set::{LabelSet, is_label};

/// The limit on the jobs that a card declines.
pub(super) const MAX_DECLINED: usize = 8;
const MAX_NAME_BYTES: usize = 128;
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// How long a member that is down is remembered, and how many are.
const DOWN_MEMORY: Duration = Duration::from_hours(24);
const MAX_DOWN: usize = 4096;
/// How long a new member's card and labels are expected. Older releases and nodes of a single download send none.
pub(super) const CARD_TIMEOUT: Duration = Duration::from_secs(5);

/// What a daemon says about itself on its gossip card.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberCard {
    #[serde(rename = "n")]
    pub(crate) name: String,
    #[serde(rename = "l", skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, String>,
    /// The hash of its [labels from Kubernetes](super::label_set).
    #[serde(rename = "k", skip_serializing_if = "Option::is_none")]
    pub(crate) label_hash: Option<String>,
    /// When its identity was made, in milliseconds since 1970.
    #[serde(rename = "s")]
    pub(crate) since: u64,
    /// 1 if it fetches long lists from outside the record, knows preheaters and reports on settings, unlike release
    /// 2059bc71.
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    pub(crate) record_format: Option<u8>,
    /// The jobs that it [cannot hold](super::declined_jobs).
    #[serde(rename = "d", skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) declined: BTreeSet<u32>,
    /// The version of its node. A node without one cannot answer for the cluster's view.
    #[serde(rename = "v", skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<String>,
}

/// A member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) member: Member,
    /// `None` for an older release, and for the node of a single download.
    pub(crate) card: Option<Arc<MemberCard>>,
    pub(crate) down_since: Option<Instant>,
    /// When its goodbye arrived, in milliseconds since 1970. A host that is down without one has vanished.
    pub(crate) left_unix_ms: Option<u64>,
    /// When this run of it became known here.
    joined: Instant,
    /// The set that its card names, or the one before until that has arrived.
    node_labels: Option<Arc<LabelSet>>,
}

/// The live members, this node among them, and those that went down lately.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Roster {
    me: Option<PeerId>,
    hosts: BTreeMap<PeerId, Host>,
    pub(super) long_lists: LongLists,
}

/// The declined jobs of the members whose cards have no room for them all.
pub(super) type LongLists = BTreeMap<PeerId, Arc<BTreeSet<u32>>>;

/// Sets of labels, by their hashes.
pub(super) type LabelSets = BTreeMap<String, Arc<LabelSet>>;

/// A label as users write it: `KEY=VALUE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Label(pub String, pub String);

impl FromStr for Label {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, |key, value| is_word(key) && is_word(value))
    }
}

impl Label {
    /// Parses a label that chooses hosts. As in Kubernetes, its value may be empty.
    ///
    /// # Errors
    /// With a message for the user.
    pub fn of_selector(text: &str) -> Result<Self, String> {
        Self::parse(text, is_label)
    }

    fn parse(text: &str, is_valid: fn(&str, &str) -> bool) -> Result<Self, String> {
        let parts = text
            .split_once('=')
            .map(|(key, value)| (key.trim(), value.trim()));
        let parts = parts.filter(|(key, value)| is_valid(key, value));
        parts
            .map(|(key, value)| Self(key.to_owned(), value.to_owned()))
            .ok_or_else(|| {
                "a label is KEY=VALUE, such as gpu=h100, made of letters, digits and `.-_/`"
                    .to_owned()
            })
    }
}

impl TryFrom<String> for Label {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Label> for String {
    fn from(label: Label) -> Self {
        label.to_string()
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.0, self.1)
    }
}

pub(crate) fn is_word(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || ".-_/".contains(it);
    !text.is_empty() && text.len() <= MAX_NAME_BYTES && text.chars().all(is_allowed)
}

/// Checks that a host's name and labels fit its card.
///
/// # Errors
/// With a message for the user.
pub fn check_card(name: &str, labels: &BTreeMap<String, String>) -> Result<(), String> {
    if !is_word(name) {
        return Err(format!(
            "a host's name has 1 to {MAX_NAME_BYTES} letters, digits and `.-_/`"
        ));
    }
    let declined = (u32::MAX / 2..).take(MAX_DECLINED).collect();
    let card = MemberCard {
        name: name.to_owned(),
        labels: labels.clone(),
        label_hash: None,
        since: 1 << 42,
        // Real ids are one digit shorter than those in `declined`, which leaves room for this field.
        record_format: None,
        declined,
        version: Some(VERSION.to_owned()),
    };
    match card.encode().len().checked_sub(MAX_BODY_BYTES) {
        Some(over @ 1..) => Err(format!(
            "the host's name and labels are {over} bytes too long; shorten them"
        )),
        _ => Ok(()),
    }
}

impl MemberCard {
    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let card: Self = serde_json::from_slice(bytes).ok()?;
        let is_plain = card
            .labels
            .iter()
            .all(|(key, value)| is_word(key) && is_word(value));
        (is_plain && is_word(&card.name)).then_some(card)
    }
}

impl Host {
    /// Its name, or else its address.
    pub(crate) fn name(&self) -> String {
        self.card
            .as_ref()
            .map_or_else(|| self.address(), |card| card.name.clone())
    }

    pub(crate) const fn has_left(&self) -> bool {
        self.left_unix_ms.is_some()
    }

    /// Whether it has left or vanished so recently that it may only be restarting.
    pub(crate) fn went_lately(&self) -> bool {
        self.down_since
            .is_some_and(|since| since.elapsed() < DownMember::SHOWN_FOR)
    }

    /// Whether it has said goodbye, and is not merely restarting.
    pub(crate) fn has_left_for_good(&self) -> bool {
        self.has_left() && !self.went_lately()
    }

    /// Whether the views show it as down.
    pub(crate) fn is_missed(&self) -> bool {
        self.went_lately() && !self.has_left()
    }

    pub(super) fn label_hash(&self) -> Option<&String> {
        self.card.as_ref()?.label_hash.as_ref()
    }

    /// The value of a label. The host's own setting goes before its node in Kubernetes.
    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        let card = self.card.as_ref()?;
        let own = card.labels.get(key).map(String::as_str);
        own.or_else(|| self.node_labels.as_ref()?.get(&card.name, key))
    }

    /// All its labels.
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let Some(card) = &self.card else {
            return BTreeMap::new();
        };
        let of_node = self.node_labels.iter().flat_map(|it| it.iter(&card.name));
        let of_node = of_node.map(|(key, value)| (key.to_owned(), value.to_owned()));
        of_node.chain(card.labels.clone()).collect()
    }

    pub(crate) fn needs_lists_in_record(&self) -> bool {
        self.card
            .as_ref()
            .is_some_and(|card| card.record_format.is_none())
    }

    /// Whether it is a daemon that takes the entries of the job `id`. Release 2059bc71 knows no preheaters.
    pub(crate) fn obeys_job(&self, id: u32) -> bool {
        self.card
            .as_ref()
            .is_some_and(|card| card.record_format.is_some() || !PREHEATER_IDS.contains(&id))
    }

    pub(crate) fn address(&self) -> String {
        self.member
            .addrs
            .first()
            .map_or_default(|addr| addr.ip().to_string())
    }

    /// Whether `name` is its name, with or without a domain, one of its addresses, or its id.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        let own = self.card.as_ref().map_or("", |card| &card.name);
        let has_address = |ip| self.member.addrs.iter().any(|addr| addr.ip() == ip);
        own.eq_ignore_ascii_case(name)
            || own
                .split_once('.')
                .is_some_and(|(first, _)| first.eq_ignore_ascii_case(name))
            || name.parse::<std::net::IpAddr>().is_ok_and(has_address)
            || name.len() >= 10 && self.member.peer.to_string().starts_with(name)
    }
}

impl Roster {
    pub(crate) fn get(&self, peer: &PeerId) -> Option<&Host> {
        self.hosts.get(peer)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Host> {
        self.hosts.values()
    }

    /// Whether a host has said that it cannot hold a job.
    pub(crate) fn declines(&self, host: &Host, job: u32) -> bool {
        host.card
            .as_ref()
            .is_some_and(|it| it.declined.contains(&job))
            || self
                .long_lists
                .get(&host.member.peer)
                .is_some_and(|it| it.contains(&job))
    }

    /// The hosts with these ids, in order.
    pub(crate) fn range(&self, ids: RangeInclusive<PeerId>) -> impl Iterator<Item = &Host> {
        self.hosts.range(ids).map(|(_, host)| host)
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = &Host> {
        self.all().filter(|host| host.down_since.is_none())
    }

    /// The other live daemons that keep the record, in order.
    pub(crate) fn others(&self) -> Vec<PeerId> {
        let keepers = self
            .live()
            .filter(|host| host.card.is_some())
            .map(|host| host.member.peer);
        keepers.filter(|peer| Some(*peer) != self.me).collect()
    }

    /// The addresses of the members that cannot obey.
    pub(crate) fn too_old(&self) -> Vec<String> {
        self.live()
            .filter(|host| host.card.is_none())
            .map(Host::name)
            .collect()
    }

    /// Whether the live member `peer` is missing here, or is so new that its card or its labels may still arrive.
    pub(super) fn awaits(&self, peer: &PeerId, now: Instant) -> bool {
        let host = self.get(peer).filter(|it| it.down_since.is_none());
        host.is_none_or(|host| {
            let lacks_labels = host.label_hash().is_some() && host.node_labels.is_none();
            (host.card.is_none() || lacks_labels) && now < host.joined + CARD_TIMEOUT
        })
    }

    pub(crate) fn own_zone(&self) -> &str {
        let own = self.me.and_then(|me| self.hosts.get(&me));
        own.map_or("", |host| host.member.labels.zone.as_str())
    }

    /// Gives each host the set that its card names, and drops the sets that no card names.
    pub(super) fn take_labels(&mut self, sets: &mut LabelSets) {
        for host in self.hosts.values_mut().filter(|it| it.card.is_some()) {
            let known = |hash: &String| sets.get(hash).or(host.node_labels.as_ref()).cloned();
            host.node_labels = host.label_hash().and_then(known);
        }
        let named: BTreeSet<_> = self.all().filter_map(Host::label_hash).collect();
        sets.retain(|hash, _| named.contains(hash));
    }

    /// Records that these hosts, which are down, have said goodbye.
    pub(crate) fn take_goodbyes(&mut self, peers: &[PeerId], unix_ms: u64) {
        for peer in peers {
            if let Some(host) = self.hosts.get_mut(peer) {
                host.left_unix_ms = Some(unix_ms);
            }
        }
    }

    /// The roster in which `members` are alive, this node first.
    pub(crate) fn next(&self, now: Instant, members: Vec<(Member, Option<Bytes>)>) -> Self {
        let (me, mut hosts) = (
            members.first().map(|(member, _)| member.peer),
            BTreeMap::new(),
        );
        for (member, card) in members {
            let known = self.get(&member.peer);
            let known = known.filter(|it| it.member.generation == member.generation);
            // After a long absence, the card returns later than its member.
            let card = card
                .and_then(|bytes| MemberCard::decode(&bytes))
                .map(Arc::new)
                .or_else(|| known?.card.clone());
            hosts.insert(
                member.peer,
                Host {
                    node_labels: self.get(&member.peer).and_then(|it| it.node_labels.clone()),
                    member,
                    card,
                    down_since: None,
                    left_unix_ms: None,
                    joined: known.map_or(now, |it| it.joined),
                },
            );
        }
        let gone = self
            .all()
            .filter(|host| host.card.is_some() && !hosts.contains_key(&host.member.peer));
        let mut gone: Vec<_> = gone
            .map(|host| (now - host.down_since.unwrap_or(now), host))
            .collect();
        gone.sort_by_key(|(down_for, _)| *down_for);
        for (_, host) in gone
            .into_iter()
            .take_while(|(down_for, _)| *down_for < DOWN_MEMORY)
            .take(MAX_DOWN)
        {
            let down_since = host.down_since.or(Some(now));
            hosts.insert(
                host.member.peer,
                Host {
                    down_since,
                    ..host.clone()
                },
            );
        }
        Self {
            me,
            hosts,
            long_lists: LongLists::new(),
        }
    }
}

/// Host number N is `hN.lan` at 10.0.0.N, in zone `z0` or `z1`. Every third has a GPU.
#[cfg(any(fuzzing, test))]
pub(crate) fn example(number: u8, change: impl FnOnce(&mut MemberCard)) -> (Member, Option<Bytes>) {
    use dfnode_gossip::{Labels, Zone};

    let zone = Zone::try_new(&format!("z{}", number % 2)).unwrap_or_default();
    let member = Member {
        peer: PeerId::from_bytes(*blake3::hash(&[number]).as_bytes()),
        addrs: vec![([10, 0, 0, number], 1).into()],
        generation: 1,
        labels: Labels {
            zone,
            ..Labels::default()
        },
    };
    let mut card = MemberCard {
        name: format!("h{number}.lan"),
        ..MemberCard::default()
    };
    card.labels.extend(
        number
            .is_multiple_of(3)
            .then(|| ("gpu".to_owned(), "yes".to_owned())),
    );
    change(&mut card);
    (member, Some(card.encode()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_card_keeps_its_bytes() {
        let (_, card) = example(3, |card| (card.since, card.declined) = (5, [7].into()));
        assert_eq!(
            card.unwrap(),
            r#"{"n":"h3.lan","l":{"gpu":"yes"},"s":5,"d":[7]}"#
        );
        assert_eq!(MemberCard::decode(br#"{"n":"\u001b[2J"}"#), None);
    }

    #[test]
    fn a_host_keeps_labels_until_new_ones_arrive() {
        let (mut roster, mut sets) = (Roster::default(), LabelSets::new());
        for (pool, has_arrived, expected) in [
            (Some("a"), true, Some("a")),
            (Some("b"), false, Some("a")),
            (Some("b"), true, Some("b")),
            (None, false, None),
        ] {
            let labels = ["pool", "gpu"].map(|key| Some((key.to_owned(), pool?.to_owned())));
            let set = LabelSet::of("h3.lan", &labels.into_iter().flatten().collect());
            let member = example(3, |card| card.label_hash = set.hash());
            roster = roster.next(Instant::now(), vec![member]);
            sets.extend(set.hash().filter(|_| has_arrived).zip(Some(Arc::new(set))));
            roster.take_labels(&mut sets);
            let host = roster.all().next().unwrap();
            assert_eq!(
                (host.label("pool"), host.label("gpu")),
                (expected, Some("yes"))
            );
            assert_eq!(sets.len(), usize::from(has_arrived));
        }
    }

    #[test]
    fn a_new_member_is_awaited_until_its_card_and_labels_arrive() {
        let set = LabelSet::of("h3.lan", &[("pool".to_owned(), "a".to_owned())].into());
        let (member, card) = example(3, |card| card.label_hash = set.hash());
        let (peer, now, empty) = (member.peer, Instant::now(), Roster::default());
        assert!(empty.awaits(&peer, now));

        let nameless = empty.next(now, vec![(member.clone(), None)]);
        assert!(nameless.awaits(&peer, now));
        let late = now + CARD_TIMEOUT;
        let too_old = nameless.next(late, vec![(member.clone(), None)]);
        assert!(!too_old.awaits(&peer, late));

        let mut named = nameless.next(now, vec![(member, card)]);
        assert!(named.awaits(&peer, now));
        named.take_labels(&mut [(set.hash().unwrap(), Arc::new(set))].into());
        assert!(!named.awaits(&peer, now));
    }

    #[test]
    fn labels_are_bounded_plain_words() {
        for text in ["gpu", "=a", "a=", "a=b c", "a=b,c=d"] {
            assert!(text.parse::<Label>().is_err(), "{text}");
        }
        let labels = |count| {
            (0..count)
                .map(|index| (format!("label-{index}"), "value".to_owned()))
                .collect()
        };
        assert_eq!(check_card("host-a.example.org", &labels(10)), Ok(()));
        assert!(
            check_card("host-a", &labels(14))
                .unwrap_err()
                .contains("too long")
        );
    }
}
