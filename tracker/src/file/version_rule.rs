//! The rule for versions: which version a caller may get, and which of two versions is newer.
//!
//! Nodes and coordinators keep what they know of a task's source in a [`SourceKnowledge`], and ask it. ARCHITECTURE.md states
//! the rule.
//!
//! A caller's `max-age` is its own or the node's setting, or the shortest lifetime that any hop of the source's reply
//! gave, whichever is less. A running read, a partly cached file and a table that was copied from another coordinator
//! confirm nothing.
//!
//! A node goes back to an older version only if a pin holds it or a folder's listing names it. It keeps a complete
//! public version until it has all of the successor, or until the source refuses the file.

use std::time::Duration;

use dfnode_gossip::Now;
use serde::{Deserialize, Serialize};

use crate::file::ids::VersionId;

/// A point on this node's clock, in microseconds. Unlike [`Now`], it can lie before the start of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Moment(i64);

impl Moment {
    /// Stands for an unknown time. It is earlier than every other moment.
    pub(crate) const UNKNOWN: Self = Self(i64::MIN);

    pub(crate) fn before(self, span: Duration) -> Self {
        i64::try_from(span.as_micros()).map_or(Self::UNKNOWN, |micros| self.shifted(-micros))
    }

    pub(crate) fn shifted(self, micros: i64) -> Self {
        if self == Self::UNKNOWN || micros == i64::MIN {
            return Self::UNKNOWN;
        }
        Self(self.0.saturating_add(micros))
    }

    /// The shift that leads from `origin` to this moment.
    pub(crate) fn offset_from(self, origin: Self) -> i64 {
        if self == Self::UNKNOWN {
            return i64::MIN;
        }
        self.0.saturating_sub(origin.0)
    }

    /// The time that has passed since this moment; `Duration::MAX` if it is unknown.
    pub(crate) fn age(self, now: Now) -> Duration {
        if self == Self::UNKNOWN {
            return Duration::MAX;
        }
        Duration::from_micros(u64::try_from(Self::from(now).offset_from(self)).unwrap_or(0))
    }
}

impl From<Now> for Moment {
    fn from(now: Now) -> Self {
        Self(i64::try_from(now.as_micros()).unwrap_or(i64::MAX))
    }
}

/// How recently the source must have been asked, for one caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Need {
    came: Moment,
    /// The earliest request whose reply the caller accepts.
    oldest: Moment,
}

impl Need {
    /// The need of a caller that came at `came` and accepts replies to requests made up to `max_age` before that.
    pub fn new(came: Now, max_age: Duration) -> Self {
        let came = Moment::from(came);
        Self {
            came,
            oldest: came.before(max_age),
        }
    }

    /// The need that is met exactly when both are.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            came: self.came.max(other.came),
            oldest: self.oldest.max(other.oldest),
        }
    }

    /// Whether the caller was already waiting at `moment`.
    pub(crate) fn came_by(self, moment: Option<Moment>) -> bool {
        moment.is_some_and(|moment| self.came <= moment)
    }

    /// The `max_age` that gives a caller who comes `now` the same oldest request.
    pub(crate) fn max_age(self, now: Now) -> Duration {
        self.oldest.age(now)
    }
}

/// What the rule says about one caller and one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ruling {
    /// The source has not been asked recently enough. The caller gets no byte yet.
    Wait,
    /// The source named the version recently enough.
    Confirmed,
    /// The source cannot be asked, and the version is the newest that this node can learn of.
    Unconfirmed,
    /// Other callers are receiving a response that is too old for this one and has no validator. The caller needs a
    /// response of its own.
    Unshared,
}

/// A reply of the source that named a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    /// The request was made at this moment or later.
    pub(crate) asked: Moment,
    /// The freshness lifetime from `asked`; `Duration::MAX` if the source specified none.
    pub(crate) lifetime: Duration,
}

impl Reply {
    fn meets(self, need: Need) -> bool {
        self.asked >= need.oldest && self.asked >= need.came.before(self.lifetime)
    }
}

/// What is known of when the source last confirmed a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfirmationEvidence {
    pub(crate) version: VersionId,
    /// The confirmation lies between `earliest` and `latest`. Requests and messages take an unknown time.
    pub(crate) earliest: Moment,
    pub(crate) latest: Moment,
    /// The reply, if it can admit callers. Without one, the evidence only orders versions.
    pub(crate) reply: Option<Reply>,
}

impl ConfirmationEvidence {
    /// The evidence of a reply that had arrived by `now`.
    pub(crate) fn of_reply(version: VersionId, reply: Reply, now: Now) -> Self {
        Self {
            version,
            earliest: reply.asked,
            latest: now.into(),
            reply: Some(reply),
        }
    }

    /// The evidence that `version` was confirmed at about `moment`.
    pub(crate) const fn dated(version: VersionId, moment: Moment) -> Self {
        Self {
            version,
            earliest: moment,
            latest: moment,
            reply: None,
        }
    }

    /// Whether the source certainly confirmed this version after the other.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        self.version != other.version
            && self.earliest != Moment::UNKNOWN
            && self.earliest >= other.latest
    }
}

/// What one node or coordinator knows of a task's source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceKnowledge {
    newest: Option<ConfirmationEvidence>,
    /// Callers that came by this moment found the source down, or may not ask it.
    unanswered: Option<Moment>,
    /// Callers that came by this moment found a response under way that they cannot share.
    unshared: Option<Moment>,
}

impl SourceKnowledge {
    /// Decides whether a caller may get its first byte of `version`, which is `None` if the node has none.
    pub(crate) fn rule(&self, version: Option<VersionId>, need: Need) -> Ruling {
        let reply = version.and_then(|version| self.of(version)?.reply);
        if reply.is_some_and(|reply| reply.meets(need)) {
            Ruling::Confirmed
        } else if version.is_some() && need.came_by(self.unanswered) {
            Ruling::Unconfirmed
        } else if need.came_by(self.unshared) {
            Ruling::Unshared
        } else {
            Ruling::Wait
        }
    }

    /// The evidence for the newest known version.
    pub(crate) const fn newest(&self) -> Option<&ConfirmationEvidence> {
        self.newest.as_ref()
    }

    /// Replaces the newest evidence without applying the rule. Only for compacting a task.
    pub(crate) const fn with_newest(self, newest: Option<ConfirmationEvidence>) -> Self {
        Self { newest, ..self }
    }

    /// The evidence for `version`, if that is the newest known.
    pub(crate) fn of(&self, version: VersionId) -> Option<&ConfirmationEvidence> {
        self.newest().filter(|known| known.version == version)
    }

    /// Whether the source certainly confirmed another version after that of `evidence`.
    pub(crate) fn supersedes(&self, evidence: &ConfirmationEvidence) -> bool {
        self.newest()
            .is_some_and(|known| known.is_newer_than(evidence))
    }

    /// Whether `other` is about the newest known version, or was probably confirmed later than that version. This
    /// estimate has to suffice if the source cannot be asked.
    pub(crate) fn is_likely_older_than(&self, other: &ConfirmationEvidence) -> bool {
        self.newest().is_some_and(|known| {
            known.version == other.version
                || known.earliest != Moment::UNKNOWN && known.latest < other.latest
        })
    }

    /// Whether giving out `version` after that of `other` may be a step back.
    pub(crate) fn may_precede(&self, version: VersionId, other: &ConfirmationEvidence) -> bool {
        let is_newer = |known: &ConfirmationEvidence| known.is_newer_than(other);
        version != other.version && !self.of(version).is_some_and(is_newer)
    }

    /// Takes evidence from another node. Another version counts only if it is certainly newer.
    pub(crate) fn learn(&mut self, evidence: ConfirmationEvidence) {
        let counts = |known: &ConfirmationEvidence| {
            known.version == evidence.version || evidence.is_newer_than(known)
        };
        if self.newest().is_none_or(counts) {
            self.accept(evidence);
        }
    }

    /// Makes the version of `evidence` the newest known.
    pub(crate) fn accept(&mut self, evidence: ConfirmationEvidence) {
        let Some(known) = self.of(evidence.version).copied() else {
            self.newest = Some(evidence);
            self.unanswered = None;
            return;
        };
        let replies = known.reply.into_iter().chain(evidence.reply);
        self.newest = Some(ConfirmationEvidence {
            version: evidence.version,
            earliest: known.earliest.max(evidence.earliest),
            latest: known.latest.max(evidence.latest),
            reply: replies.max_by_key(|reply| reply.asked),
        });
    }

    /// Stops admitting callers by the known reply. The order of versions stays.
    pub(crate) const fn doubt(&mut self) {
        if let Some(known) = &mut self.newest {
            known.reply = None;
        }
    }

    /// Records that the source could not be asked for the callers that came by `moment`.
    pub(crate) fn note_unanswered(&mut self, moment: Moment) {
        self.unanswered = self.unanswered.max(Some(moment));
    }

    /// Records that the callers that came by `moment` cannot share the response under way.
    pub(crate) fn note_unshared(&mut self, moment: Moment) {
        self.unshared = Some(moment);
    }

    /// The value of `validated_ms` in a message about `version`.
    pub(crate) fn validated_ms(&self, now: Now, version: Option<VersionId>) -> u64 {
        let Some(known) = version.and_then(|version| self.of(version)) else {
            return u64::MAX;
        };
        let age = u64::try_from(known.earliest.age(now).as_millis()).unwrap_or(u64::MAX);
        // An older coordinator admits callers by this age alone, whatever lifetime the source gave.
        let admits = |reply: Reply| reply.asked == known.earliest && reply.lifetime > NO_LIMIT;
        if known.reply.is_some_and(admits) {
            age
        } else {
            age | ONLY_ORDERS
        }
    }
}

/// A lifetime longer than this means that there is no limit.
const NO_LIMIT: Duration = Duration::from_secs(u32::MAX as u64);
/// Set in a `validated_ms` that only orders versions. To older releases it is an age beyond any limit.
const ONLY_ORDERS: u64 = 1 << 62;

/// The moment that a message's `validated_ms` names, counted back from `sent`.
pub(crate) fn validated_at(sent: Now, validated_ms: u64) -> Moment {
    Moment::from(sent).before(Duration::from_millis(validated_ms & !ONLY_ORDERS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: VersionId = VersionId::from_bytes([1; 32]);
    const TWO: VersionId = VersionId::from_bytes([2; 32]);

    fn at(second: u64) -> Now {
        Now::from_micros(second * 1_000_000)
    }

    fn need(came: u64, max_age: u64) -> Need {
        Need::new(at(came), Duration::from_secs(max_age))
    }

    /// A reply to a request at second `asked` that arrived at second `arrived`.
    fn reply(
        version: VersionId,
        asked: u64,
        arrived: u64,
        lifetime: Option<u64>,
    ) -> ConfirmationEvidence {
        let reply = Reply {
            asked: at(asked).into(),
            lifetime: lifetime.map_or(Duration::MAX, Duration::from_secs),
        };
        ConfirmationEvidence::of_reply(version, reply, at(arrived))
    }

    fn knowing(evidence: ConfirmationEvidence) -> SourceKnowledge {
        let mut knowledge = SourceKnowledge::default();
        knowledge.learn(evidence);
        knowledge
    }

    #[test]
    fn age_counts_from_the_request_to_the_caller() {
        for (lifetime, came, max_age, ruling) in [
            (None, 10, 0, Ruling::Confirmed),
            (None, 9, 0, Ruling::Confirmed),
            // The reply arrives after this caller came, but the request was earlier.
            (None, 11, 0, Ruling::Wait),
            (None, 70, 60, Ruling::Confirmed),
            (None, 71, 60, Ruling::Wait),
            (Some(0), 10, 60, Ruling::Confirmed),
            (Some(0), 11, 60, Ruling::Wait),
            (Some(5), 15, 60, Ruling::Confirmed),
            (Some(5), 16, 60, Ruling::Wait),
            (Some(100), 16, 5, Ruling::Wait),
            (None, 99_999, u64::MAX, Ruling::Confirmed),
        ] {
            let knowledge = knowing(reply(ONE, 10, 14, lifetime));
            let need = need(came, max_age);
            assert_eq!(knowledge.rule(Some(ONE), need), ruling, "{need:?}");
            assert_eq!(knowledge.rule(Some(TWO), need), Ruling::Wait);
        }
    }

    #[test]
    fn a_date_without_a_reply_admits_nobody() {
        let knowledge = knowing(ConfirmationEvidence::dated(ONE, at(10).into()));
        assert_eq!(knowledge.rule(Some(ONE), need(10, 60)), Ruling::Wait);
    }

    #[test]
    fn a_rollback_is_newer() {
        let mut knowledge = knowing(reply(ONE, 1, 1, None));
        knowledge.learn(reply(TWO, 2, 2, None));
        assert_eq!(knowledge.rule(Some(ONE), need(3, 60)), Ruling::Wait);
        knowledge.learn(reply(ONE, 3, 3, None));
        assert_eq!(knowledge.rule(Some(ONE), need(3, 60)), Ruling::Confirmed);
    }

    #[test]
    fn only_a_certainly_newer_version_replaces_the_known() {
        let known = knowing(reply(TWO, 10, 12, None));
        let undated = ConfirmationEvidence::dated(ONE, Moment::UNKNOWN);
        for other in [reply(ONE, 5, 6, None), reply(ONE, 11, 20, None), undated] {
            let mut knowledge = known;
            knowledge.learn(other);
            assert_eq!(knowledge, known, "{other:?}");
        }
        assert!(known.supersedes(&reply(ONE, 5, 6, None)));
        assert!(!known.supersedes(&reply(ONE, 5, 11, None)));
    }

    #[test]
    fn without_a_beginning_the_end_orders_versions() {
        let knowledge = knowing(reply(ONE, 10, 12, None));
        for (latest, is_older) in [
            (Moment::UNKNOWN, false),
            (at(11).into(), false),
            (at(13).into(), true),
        ] {
            let other = ConfirmationEvidence {
                latest,
                ..ConfirmationEvidence::dated(TWO, Moment::UNKNOWN)
            };
            assert_eq!(knowledge.is_likely_older_than(&other), is_older);
        }
    }

    #[test]
    fn only_the_same_or_a_later_version_may_follow() {
        let knowledge = knowing(reply(ONE, 10, 12, None));
        for (other, second, may_precede) in [
            (TWO, 9, false),
            (TWO, 11, true),
            (TWO, 13, true),
            (ONE, 13, false),
        ] {
            let other = ConfirmationEvidence::dated(other, at(second).into());
            assert_eq!(knowledge.may_precede(ONE, &other), may_precede, "{other:?}");
        }
    }

    #[test]
    fn an_outage_counts_only_for_callers_that_waited() {
        let mut knowledge = knowing(reply(ONE, 1, 1, Some(0)));
        knowledge.note_unanswered(at(10).into());
        assert_eq!(knowledge.rule(Some(ONE), need(10, 0)), Ruling::Unconfirmed);
        assert_eq!(knowledge.rule(Some(ONE), need(11, 0)), Ruling::Wait);
        assert_eq!(knowledge.rule(None, need(10, 0)), Ruling::Wait);
    }

    #[test]
    fn older_releases_get_no_age_for_limited_lifetimes() {
        for (lifetime, is_plain) in [(None, true), (Some(5), false)] {
            let sent = knowing(reply(ONE, 10, 11, lifetime)).validated_ms(at(12), Some(ONE));
            assert_eq!(sent == 2000, is_plain);
            assert_eq!(validated_at(at(12), sent), at(10).into());
        }
        assert_eq!(validated_at(at(12), u64::MAX), Moment::UNKNOWN);
    }
}
