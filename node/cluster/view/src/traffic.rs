//! Bytes by origin over time, and what the cluster has saved its sources.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sanitized_text::add;

const WEEK_DAYS: u64 = 7;

/// Bytes, or bytes a second, by where they came from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Origins {
    /// From other hosts.
    pub from_peers: u64,
    /// From outside the cluster: from the source, or from a parent cluster.
    pub from_source: u64,
    /// The part of `from_source` that a parent cluster has supplied.
    pub from_parent: u64,
    /// From the host's own cache.
    pub from_cache: u64,
}

impl Origins {
    /// What the source itself has sent.
    pub const fn source_alone(self) -> u64 {
        self.from_source.saturating_sub(self.from_parent)
    }

    /// The sum of all origins.
    pub const fn total(self) -> u64 {
        let fetched = self.from_peers.saturating_add(self.from_source);
        fetched.saturating_add(self.from_cache)
    }

    /// Adds `other`.
    pub const fn merge(&mut self, other: Self) {
        add(&mut self.from_peers, other.from_peers);
        add(&mut self.from_source, other.from_source);
        add(&mut self.from_parent, other.from_parent);
        add(&mut self.from_cache, other.from_cache);
    }
}

impl From<[u64; 3]> for Origins {
    fn from([from_peers, from_source, from_cache]: [u64; 3]) -> Self {
        Self {
            from_peers,
            from_source,
            from_parent: 0,
            from_cache,
        }
    }
}

/// Bytes a second, over the last 5 to 10 seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rates {
    /// What arrives.
    #[serde(flatten)]
    pub origins: Origins,
    /// To other hosts.
    pub to_peers: u64,
}

impl Rates {
    pub(crate) const fn merge(&mut self, other: Self) {
        self.origins.merge(other.origins);
        add(&mut self.to_peers, other.to_peers);
    }
}

/// The bytes of one period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Saving {
    /// What clients got. Bytes that a preheat copies do not count until somebody uses them.
    pub delivered: u64,
    /// What the nodes read from sources and from a parent cluster.
    pub from_source: u64,
    /// The part of `from_source` that a parent cluster has supplied.
    #[serde(default)]
    pub from_parent: u64,
    /// What peers sent from one zone to another.
    #[serde(default)]
    pub across_zones: u64,
    /// The sum over the hosts of the most by which `delivered` has exceeded `from_source`.
    pub saved: u64,
}

impl Saving {
    const fn merge(&mut self, other: Self) {
        add(&mut self.delivered, other.delivered);
        add(&mut self.from_source, other.from_source);
        add(&mut self.from_parent, other.from_parent);
        add(&mut self.across_zones, other.across_zones);
        add(&mut self.saved, other.saved);
    }
}

/// What the sources did not have to send, according to the hosts that answered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Savings {
    /// Since midnight in UTC.
    pub today: Saving,
    /// Today and the six days before.
    pub week: Saving,
    /// Since each host began to count.
    pub total: Saving,
    /// When the first host did.
    pub since_unix_ms: Option<u64>,
}

impl Savings {
    pub(crate) fn merge(&mut self, other: Self) {
        self.today.merge(other.today);
        self.week.merge(other.week);
        self.total.merge(other.total);
        self.since_unix_ms = earliest(self.since_unix_ms, other.since_unix_ms);
    }
}

pub(crate) fn earliest(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

/// How far back a history reaches.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Span {
    /// 60 steps of 5 seconds.
    #[default]
    Minutes,
    /// 60 steps of a minute.
    Hour,
    /// 24 steps of an hour.
    Day,
    /// 30 steps of a day.
    Month,
}

impl Span {
    const ALL: [Self; 4] = [Self::Minutes, Self::Hour, Self::Day, Self::Month];

    /// The length of a step in milliseconds, and the number of steps.
    pub const fn steps(self) -> (u64, u64) {
        match self {
            Self::Minutes => (5000, 60),
            Self::Hour => (60_000, 60),
            Self::Day => (3_600_000, 24),
            Self::Month => (86_400_000, 30),
        }
    }

    /// The number since 1970 of the oldest step at this time.
    pub const fn first_step(self, unix_ms: u64) -> u64 {
        let (step, count) = self.steps();
        (unix_ms / step + 1).saturating_sub(count)
    }
}

/// The bytes of each step, the oldest first. The last step has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    /// When the first step began.
    pub start_unix_ms: u64,
    /// The length of a step.
    pub step_seconds: u64,
    /// Received from other hosts.
    pub from_peers: Vec<u64>,
    /// Read from sources and from a parent cluster.
    pub from_source: Vec<u64>,
    /// The part of `from_source` that a parent cluster has supplied.
    #[serde(default)]
    pub from_parent: Vec<u64>,
    /// Served from caches.
    pub from_cache: Vec<u64>,
}

impl Traffic {
    /// Adds `other`, which answers the same question.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (own, others) in [
            (&mut self.from_peers, &other.from_peers),
            (&mut self.from_source, &other.from_source),
            (&mut self.from_parent, &other.from_parent),
            (&mut self.from_cache, &other.from_cache),
        ] {
            let pairs = own.iter_mut().zip(others);
            pairs.for_each(|(own, other)| add(own, *other));
        }
    }
}

/// Bytes from peers, from sources and from the cache, to peers, and to callers.
pub type Counts = [u64; 5];

/// One host's history. It is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficHistory {
    since_unix_ms: Option<u64>,
    total: Counts,
    /// The steps that had traffic, by their numbers since 1970.
    steps: BTreeMap<Span, BTreeMap<u64, Counts>>,
    /// The most that it had saved before the last reading: in all, and within each of the last days.
    most_saved: u64,
    most_saved_by_day: BTreeMap<u64, u64>,
    /// The same history for the bytes from a parent cluster alone, because other releases read exactly five counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    parent: Option<Box<Self>>,
    /// The same for the bytes from peers in other zones.
    #[serde(skip_serializing_if = "Option::is_none")]
    zones: Option<Box<Self>>,
    /// The time and the process's counters of the last reading.
    #[serde(skip)]
    read: Option<(u64, Counts)>,
}

impl TrafficHistory {
    /// Takes a reading of the process's counters, and returns whether they have grown.
    ///
    /// The growth counts for the time of the reading before, so take one whenever a step of five seconds begins.
    pub fn record(&mut self, unix_ms: u64, counters: Counts) -> bool {
        self.since_unix_ms.get_or_insert(unix_ms);
        let (then, before) = self.read.unwrap_or((unix_ms, [0; 5]));
        let counters: Counts = std::array::from_fn(|at| counters[at].max(before[at]));
        self.read = Some((unix_ms, counters));
        if counters == before {
            return false;
        }
        let growth = std::array::from_fn(|at| counters[at] - before[at]);
        let day = then / Span::Month.steps().0;
        self.most_saved = self.saved_in_all();
        self.most_saved_by_day.insert(day, self.saved_on(day));
        self.most_saved_by_day
            .retain(|other, _| other.abs_diff(day) < WEEK_DAYS);
        add_counts(&mut self.total, &growth);
        for span in Span::ALL {
            let ((step, count), steps) = (span.steps(), self.steps.entry(span).or_default());
            add_counts(steps.entry(then / step).or_default(), &growth);
            // The clock may have been set back.
            let first = span.first_step(unix_ms);
            steps.retain(|number, _| (first..=first + count).contains(number));
        }
        true
    }

    /// Takes a reading of the bytes that a parent cluster and that other zones have supplied. Call it before [`Self::record`].
    pub fn record_parts(&mut self, unix_ms: u64, from_parent: u64, across_zones: u64) {
        let parts = [
            (&mut self.parent, [0, from_parent, 0, 0, 0]),
            (&mut self.zones, [across_zones, 0, 0, 0, 0]),
        ];
        for (part, counters) in parts.into_iter().filter(|(_, it)| *it != [0; 5]) {
            let part = part.get_or_insert_default();
            // Its first bytes belong to the same step as in the main history.
            part.read = part
                .read
                .or_else(|| self.read.map(|(then, _)| (then, [0; 5])));
            part.record(unix_ms, counters);
        }
    }

    /// The savings at this time.
    pub fn savings(&self, unix_ms: u64) -> Savings {
        let today = unix_ms / Span::Month.steps().0;
        let of = |counts: &dyn Fn(&Self) -> Counts, saved: u64| {
            let [_, from_source, _, _, delivered] = counts(self);
            let from_parent = self.parent.as_deref().map_or(0, |it| counts(it)[1]);
            Saving {
                delivered,
                from_source,
                from_parent: from_parent.min(from_source),
                across_zones: self.zones.as_deref().map_or(0, |it| counts(it)[0]),
                saved: saved.min(self.saved_in_all()),
            }
        };
        let since = |first: u64| {
            let days = (first..=today).map(|day| self.saved_on(day));
            of(
                &|it: &Self| it.sum(Span::Month, first..=today),
                days.fold(0, u64::saturating_add),
            )
        };
        Savings {
            today: since(today),
            week: since(today.saturating_sub(WEEK_DAYS - 1)),
            total: of(&|it: &Self| it.total, self.saved_in_all()),
            since_unix_ms: self.since_unix_ms,
        }
    }

    fn saved_in_all(&self) -> u64 {
        self.most_saved.max(balance(self.total))
    }

    fn saved_on(&self, day: u64) -> u64 {
        let most = self.most_saved_by_day.get(&day).copied().unwrap_or(0);
        most.max(balance(self.sum(Span::Month, day..=day)))
    }

    /// The rates at this time.
    pub fn rates(&self, unix_ms: u64) -> Rates {
        let (step, _) = Span::Minutes.steps();
        let (last, millis) = (unix_ms / step, step + unix_ms % step);
        let sum = self.sum(Span::Minutes, last.saturating_sub(1)..=last);
        let [peers, source, cache, to_peers, _] = sum.map(|it| it.saturating_mul(1000) / millis);
        let mut origins = Origins::from([peers, source, cache]);
        if let Some(parent) = &self.parent {
            origins.from_parent = parent.rates(unix_ms).origins.from_source.min(source);
        }
        Rates { origins, to_peers }
    }

    /// The history that begins with the step `first`.
    pub fn traffic(&self, span: Span, first: u64) -> Traffic {
        let (step, count) = span.steps();
        let none = Self::default();
        let series = |ledger: &Self, origin: usize| {
            let numbers = (0..count).map(|offset| first.saturating_add(offset));
            numbers
                .map(|it| ledger.sum(span, it..=it)[origin])
                .collect()
        };
        Traffic {
            start_unix_ms: first.saturating_mul(step),
            step_seconds: step / 1000,
            from_peers: series(self, 0),
            from_source: series(self, 1),
            from_parent: series(self.parent.as_deref().unwrap_or(&none), 1),
            from_cache: series(self, 2),
        }
    }

    fn sum(&self, span: Span, numbers: std::ops::RangeInclusive<u64>) -> Counts {
        let mut sum = [0; 5];
        if let Some(steps) = self.steps.get(&span) {
            let steps = steps.range(numbers);
            steps.for_each(|(_, counts)| add_counts(&mut sum, counts));
        }
        sum
    }
}

/// What callers got beyond what was read from sources.
const fn balance([_, from_source, _, _, delivered]: Counts) -> u64 {
    delivered.saturating_sub(from_source)
}

fn add_counts(sum: &mut Counts, more: &Counts) {
    let pairs = sum.iter_mut().zip(more);
    pairs.for_each(|(sum, more)| add(sum, *more));
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn savings_outlast_a_restart_and_age() {
        let mut ledger = TrafficHistory::default();
        assert!(ledger.record(100 * DAY, [0, 10, 0, 0, 50]));
        assert!(!ledger.record(100 * DAY + 5000, [0, 10, 0, 0, 40]));
        let stored = serde_json::to_string(&ledger).unwrap();
        assert!(
            stored
                .contains(r#""total":[0,10,0,0,50],"steps":{"minutes":{"1728000":[0,10,0,0,50]}"#)
        );
        let mut ledger: TrafficHistory = serde_json::from_str(&stored).unwrap();
        ledger.record(106 * DAY, [7, 0, 0, 0, 7]);
        let saved = |day: u64| {
            let savings = ledger.savings(day * DAY);
            [savings.today, savings.week, savings.total].map(|it| it.saved)
        };
        assert_eq!((saved(106), saved(107)), ([7, 47, 47], [0, 7, 47]));
        let month = ledger.traffic(Span::Month, Span::Month.first_step(106 * DAY));
        assert_eq!((month.from_source[23], month.from_peers[29]), (10, 7));
    }

    #[test]
    fn a_pin_lowers_no_savings() {
        let [mut asking, mut other] = [(); 2].map(|()| TrafficHistory::default());
        other.record(DAY, [10, 0, 0, 0, 10]);
        // The host pins 100 bytes, and then delivers them twice.
        for (read, delivered, saved) in
            [(10, 20, 20), (110, 20, 20), (110, 120, 20), (110, 220, 120)]
        {
            asking.record(DAY, [0, read, 0, 0, delivered]);
            let mut sum = asking.savings(DAY);
            sum.merge(other.savings(DAY));
            assert_eq!(
                [sum.today, sum.week, sum.total].map(|it| it.saved),
                [saved; 3]
            );
        }
    }

    #[test]
    fn a_history_is_bounded_and_gives_rates() {
        let mut ledger = TrafficHistory::default();
        for step in 0..1000 {
            ledger.record(DAY + step * 5000, [step * 500, 0, 0, 0, 0]);
        }
        assert!(ledger.steps.values().all(|steps| steps.len() <= 60));
        assert_eq!(ledger.rates(DAY + 999 * 5000).origins.from_peers, 100);
    }
}
