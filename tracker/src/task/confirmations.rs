//! Gets the [rule for versions](crate::file::version_rule) the evidence that local callers need: from the coordinator if it
//! has any, and otherwise from the source.
//!
//! A single response, without a strong validator or a length, cannot be validated and is read again when too old. While
//! other hosts still download it, the caller reads by itself, because a new version would restart them. If the reader
//! reports no lifetime, like the first 0.1.0, only callers that came before the request share it. In an outage, `get`
//! receives the newest such response only on a host that has had one; the proxy does on any.
//!
//! A node whose version is current requests no further validation. Otherwise, with `--max-age 0`, its two registrations
//! a second would reach the source.

use std::collections::VecDeque;
use std::time::Duration;

use dfnode_gossip::Now;

use super::Task;
use crate::context::Context;
use crate::file::ids::VersionId;
use crate::file::meta::{Freshness, Meta, SourceFailure};
use crate::file::version_rule::{ConfirmationEvidence, Moment, Need, Reply, Ruling};
use crate::output::{TaskEvent, TaskFailure};
use crate::protocol::confirmation::{Confirmation, RegistrationTime};
use crate::protocol::message::{Extent, Lease, millis};
use crate::source_read::{Read, ReadPurpose};
use crate::source_retries::NO_BYTE_TIMEOUT;
use crate::task::DownloadRequest;

/// A validation that fails counts for the callers that came before it began, or at least this long before it failed.
const OUTAGE_WAIT: Duration = Duration::from_secs(2);
/// After the source has contradicted the coordinator, this node waits this long before it asks the source again, so
/// that the coordinator can learn of the change.
const DISPUTE_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum number of registrations whose time is remembered. That covers the longest wait for a source.
const MAX_ANCHORS: usize = 1024;

/// The state of the search for evidence. It exists while the task has callers.
#[derive(Debug)]
pub(super) struct EvidenceSearch {
    /// The strictest need of all callers.
    need: Need,
    anchors: VecDeque<RegistrationTime>,
    /// The evidence for the `Welcome` that follows.
    offered: Option<ConfirmationEvidence>,
    /// Whether the coordinator's version may be outdated. Registrations then demand a validation.
    is_disputed: bool,
    /// When the source last contradicted the coordinator.
    contradicted: Option<Now>,
    /// The last failed validation, and by when a caller must have come for it to count.
    outage: Option<(Moment, SourceFailure)>,
    /// The failure for which the coordinator gave up on the source, if the cluster was then asked for its newest copy.
    given_up: Option<SourceFailure>,
    /// When the first caller came.
    began: Now,
}

impl Task {
    /// Adds the need of a caller that came at `came`.
    pub(super) fn add_need(&mut self, now: Now, came: Now, wish: &DownloadRequest) {
        let need = Need::new(came, wish.max_age);
        let inquiry = self.inquiry.get_or_insert_with(|| {
            Box::new(EvidenceSearch {
                need,
                anchors: VecDeque::new(),
                offered: None,
                is_disputed: false,
                contradicted: None,
                outage: None,
                given_up: None,
                began: now,
            })
        });
        inquiry.need = inquiry.need.and(need);
        if let Some(seen) = wish.seen {
            // The reply's lifetime is not known here, so it serves no later caller.
            let reply = Reply {
                asked: came.into(),
                lifetime: Duration::ZERO,
            };
            self.knowledge
                .learn(ConfirmationEvidence::of_reply(seen, reply, now));
        }
    }

    /// What the rule says about a caller and the version that this node has.
    pub(crate) fn ruling(&self, need: Need) -> Ruling {
        if self.is_named() {
            return Ruling::Confirmed;
        }
        self.knowledge.rule(self.version(), need)
    }

    /// Whether the callers name the content by its digest, so that it cannot change.
    fn is_named(&self) -> bool {
        self.wish.is_some_and(|wish| wish.named.is_some())
    }

    /// How long ago the source last confirmed the version, if that is known.
    pub(crate) fn confirmation_age(&self, now: Now) -> Option<Duration> {
        let known = self.knowledge.of(self.version()?)?;
        Some(known.earliest.age(now)).filter(|age| *age != Duration::MAX)
    }

    /// Whether the version may be older than `other`, which the source named `age` ago.
    pub(crate) fn may_precede(&self, now: Now, other: VersionId, age: Duration) -> bool {
        let other = ConfirmationEvidence::dated(other, Moment::from(now).before(age));
        self.version()
            .is_some_and(|version| self.knowledge.may_precede(version, &other))
    }

    /// Records a confirmation that is only known from the store.
    pub(crate) fn remember(&mut self, now: Now, version: VersionId, age: Duration) {
        let evidence = ConfirmationEvidence::dated(version, Moment::from(now).before(age));
        self.knowledge.learn(evidence);
    }

    /// Marks the version as current if no caller has to wait any longer.
    pub(super) fn apply_rule(&mut self, cx: &mut Context<'_>) {
        let need = self.inquiry.as_ref().map(|inquiry| inquiry.need);
        if need.is_some_and(|need| self.ruling(need) != Ruling::Wait)
            && !std::mem::replace(&mut self.current, true)
        {
            self.emit(cx, TaskEvent::Current);
        }
    }

    /// Applies the rule for versions again. If the newest caller must still wait, this emits `Meta`, because earlier
    /// callers may be able to go on.
    pub(super) fn knowledge_changed(&mut self, cx: &mut Context<'_>) {
        self.apply_rule(cx);
        if let Some(meta) = self.session.meta.clone().filter(|_| !self.current) {
            self.emit(cx, TaskEvent::Meta(meta));
        }
    }

    /// The `max_age_ms` of a registration.
    pub(super) fn max_age_ms(&self, now: Now) -> u64 {
        let Some(inquiry) = &self.inquiry else {
            return u64::MAX;
        };
        // A caller that has asked the source itself needs only the version's metadata.
        let newest = self.knowledge.newest().map(|known| known.version);
        let has_asked = self.version().is_none()
            && self.knowledge.rule(newest, inquiry.need) == Ruling::Confirmed;
        let is_asking = |read: &Read| read.purpose == ReadPurpose::Validation;
        if inquiry.is_disputed {
            0
        } else if self.current || has_asked || self.reads.values().any(is_asking) {
            u64::MAX
        } else {
            millis(inquiry.need.max_age(now)).min(u64::MAX - 1)
        }
    }

    /// Remembers when a registration was first sent.
    pub(super) fn note_registration(&mut self, now: Now, request: u64) {
        let Some(EvidenceSearch { anchors, .. }) = self.inquiry.as_deref_mut() else {
            return;
        };
        if anchors.iter().all(|anchor| anchor.request != request) {
            if anchors.len() >= MAX_ANCHORS {
                anchors.pop_front();
            }
            anchors.push_back(RegistrationTime { request, at: now });
        }
    }

    /// Keeps a coordinator's evidence until the `Welcome` that it belongs to.
    pub(crate) fn handle_confirmation(&mut self, now: Now, confirmation: &Confirmation) {
        if let Some(inquiry) = &mut self.inquiry {
            let mut anchors = inquiry.anchors.iter();
            let anchor = anchors.rfind(|anchor| anchor.request == confirmation.request);
            inquiry.offered = Some(confirmation.evidence(now, anchor.map(|anchor| anchor.at)));
        }
    }

    /// Handles the version in a `Welcome`. A node without callers keeps the version that it has.
    pub(super) fn consider(&mut self, cx: &mut Context<'_>, meta: Meta) {
        let is_ours = self.has_version(&meta);
        let is_named = self.is_named();
        let Some(inquiry) = self.inquiry.as_mut().filter(|_| !is_named) else {
            // Another authority's version may be unfinished or wrong, so it does not replace a complete one.
            if is_ours || is_named && !self.session.is_complete() {
                self.adopt_meta(cx, meta);
                self.apply_rule(cx);
            }
            return;
        };
        let offered = inquiry.offered.take();
        let offered = offered.filter(|offered| offered.version == meta.version);
        let before = self.knowledge;
        match offered {
            // The source cannot be asked about a single response, so only a certainly newer version overrules it.
            Some(offered) if meta.single && !self.knowledge.supersedes(&offered) => {
                self.knowledge.accept(offered);
            }
            Some(offered) => self.knowledge.learn(offered),
            // A coordinator of an older release sends no evidence. The source cannot confirm a version that comes from
            // a single response, so this node trusts the coordinator.
            None if meta.single && !is_ours && !self.has_seen_other() => {
                let reply = Reply {
                    asked: cx.now.into(),
                    lifetime: Duration::ZERO,
                };
                self.knowledge
                    .accept(ConfirmationEvidence::of_reply(meta.version, reply, cx.now));
            }
            None => {}
        }
        let is_newest = match self.knowledge.newest() {
            Some(newest) => newest.version == meta.version,
            None => self.holds_nothing(),
        };
        if is_ours || is_newest {
            self.adopt_meta(cx, meta.clone());
        }
        if self.knowledge == before {
            self.apply_rule(cx);
        } else {
            self.knowledge_changed(cx);
        }
        let differs = !is_ours && !is_newest;
        if differs || self.current {
            self.set_disputed(cx, differs && self.waits());
        }
        self.inquire(cx, meta, offered);
    }

    /// Whether the source has named a version that this node does not have.
    fn has_seen_other(&self) -> bool {
        let newest = self.knowledge.newest();
        newest.is_some_and(|known| known.reply.is_some() && Some(known.version) != self.version())
    }

    fn set_disputed(&mut self, cx: &Context<'_>, is_disputed: bool) {
        if let Some(inquiry) = &mut self.inquiry
            && !std::mem::replace(&mut inquiry.is_disputed, is_disputed)
            && is_disputed
        {
            self.registration.register_now(cx.now);
        }
    }

    /// Asks the source about the cluster's version `meta`, if callers still wait for evidence or this node has another.
    pub(super) fn inquire(
        &mut self,
        cx: &mut Context<'_>,
        meta: Meta,
        offered: Option<ConfirmationEvidence>,
    ) {
        let is_ours = self.version() == Some(meta.version);
        let Some(inquiry) = &self.inquiry else { return };
        if self.current && (is_ours || !self.waits()) {
            return;
        }
        let (need, outage) = (inquiry.need, inquiry.outage.clone());
        let backs_off = inquiry
            .contradicted
            .is_some_and(|at| cx.now < at + DISPUTE_BACKOFF);
        if !self.wish.is_some_and(|wish| wish.can_read) {
            return self.do_without_source(cx, meta, offered, cx.now.into(), None);
        }
        if meta.single {
            self.knowledge.note_unshared(cx.now.into());
            return self.knowledge_changed(cx);
        }
        if let Some((moment, failure)) = outage {
            let covers_all = need.came_by(Some(moment));
            if covers_all || is_ours {
                self.do_without_source(cx, meta.clone(), offered, moment, Some(failure));
            }
            if covers_all {
                return;
            }
        }
        if !backs_off && cx.ready && !self.reads.values().any(Read::asks_for_version) {
            let lease = Lease {
                id: cx.rng.draw() | 1,
                extent: Extent::Validate { meta },
            };
            self.begin_read(cx, &lease, ReadPurpose::Validation);
        }
    }

    /// Settles for the newest known version, for the callers that came by `moment`.
    fn do_without_source(
        &mut self,
        cx: &mut Context<'_>,
        meta: Meta,
        offered: Option<ConfirmationEvidence>,
        moment: Moment,
        failure: Option<SourceFailure>,
    ) {
        let offered =
            offered.unwrap_or_else(|| ConfirmationEvidence::dated(meta.version, Moment::UNKNOWN));
        let is_complete = self.session.is_complete();
        if self.version() != Some(meta.version) {
            if !is_complete && self.knowledge.supersedes(&offered) {
                return self.fail(
                    cx,
                    failure.map_or(TaskFailure::NoSource, TaskFailure::Source),
                );
            }
            if !is_complete || meta.public && self.knowledge.is_likely_older_than(&offered) {
                self.knowledge.accept(offered);
                self.adopt_meta(cx, meta);
            }
        }
        self.set_disputed(cx, false);
        self.serve_unconfirmed(cx, moment);
    }

    /// Whether the callers have got a block so recently that they wait for the network to come back.
    pub(super) fn outlasts_gap(&self, now: Now) -> bool {
        let gained = self.session.last_gain;
        let has_begun = |inquiry: &EvidenceSearch| inquiry.began < gained;
        self.current
            && !self.session.have.is_empty()
            && self.inquiry.as_deref().is_some_and(has_begun)
            && now.saturating_since(gained) < NO_BYTE_TIMEOUT
    }

    /// Handles the coordinator's word that the task has failed.
    ///
    /// If the source is down, a peer may have a newer copy than this node. The coordinator looks for one on behalf of a
    /// node that may not read.
    pub(super) fn handle_failure(&mut self, cx: &mut Context<'_>, failure: SourceFailure) {
        let can_read = self.wish.is_some_and(|wish| wish.can_read);
        let is_public = self.session.meta.as_ref().is_some_and(|meta| meta.public);
        let has_copy = is_public && self.session.is_complete();
        let may_find = !self.is_named()
            && self.version().is_none()
            && (!can_read || self.knowledge.newest().is_some());
        let Some(inquiry) = &mut self.inquiry else {
            return;
        };
        let earlier = inquiry.given_up.clone();
        if is_outage(&failure) && earlier.is_none() && (has_copy || may_find) {
            inquiry.given_up = Some(failure);
            self.stop_reading(cx);
        } else if is_outage(&failure) && has_copy {
            self.serve_unconfirmed(cx, cx.now.into());
        } else {
            // The coordinator may only know that nobody can read, or why another host cannot.
            let refusal = self.refusal.filter(|_| failure.is_reader_specific());
            let failure = refusal.map_or(failure, |status| SourceFailure::Refused { status });
            let known = if can_read { Some(failure) } else { earlier };
            self.fail(cx, known.map_or(TaskFailure::NoSource, TaskFailure::Source));
        }
    }

    /// Gives the version that this node has to the callers that came by `moment`.
    fn serve_unconfirmed(&mut self, cx: &mut Context<'_>, moment: Moment) {
        self.knowledge.note_unanswered(moment);
        self.knowledge_changed(cx);
        self.finish_if_done(cx);
    }

    /// Records the reply to a probe or a validation. Returns `false` if a newer version is known by now.
    pub(super) fn note_reply(
        &mut self,
        cx: &mut Context<'_>,
        lease: u64,
        freshness: Freshness,
    ) -> bool {
        let Some(read) = self.reads.get_mut(&lease) else {
            return false;
        };
        read.is_confirmed = true;
        let Some(meta) = read.meta.clone() else {
            return false;
        };
        let reply = Reply {
            asked: read.asked.into(),
            lifetime: freshness.rest().unwrap_or(Duration::MAX),
        };
        // Another version may have been confirmed after this request was made, if this node paused or another reader
        // overtook it.
        let is_overtaken = |known: &ConfirmationEvidence| {
            known.version != meta.version && known.earliest > reply.asked
        };
        if !self.is_named() && self.knowledge.newest().is_some_and(is_overtaken) {
            return false;
        }
        self.knowledge
            .accept(ConfirmationEvidence::of_reply(meta.version, reply, cx.now));
        self.send_read_detail(cx, lease, Some(reply.lifetime));
        self.set_disputed(cx, false);
        self.authorized_version = Some(meta.version);
        self.adopt_meta(cx, meta);
        self.knowledge_changed(cx);
        true
    }

    /// Handles a validation that got no usable response.
    pub(super) fn note_outage(&mut self, now: Now, asked: Now, failure: SourceFailure) {
        if let Some(inquiry) = &mut self.inquiry {
            let moment = Moment::from(now).before(OUTAGE_WAIT).max(asked.into());
            inquiry.outage = Some((moment, failure));
        }
    }

    /// Handles a reply in which the source has another version than the one that was asked for.
    pub(super) fn note_change(
        &mut self,
        cx: &Context<'_>,
        purpose: ReadPurpose,
        version: Option<VersionId>,
    ) {
        self.outdated = version;
        if version.is_some_and(|version| self.knowledge.of(version).is_some()) {
            self.knowledge.doubt();
        }
        if let Some(inquiry) = self
            .inquiry
            .as_mut()
            .filter(|_| purpose != ReadPurpose::Leased)
        {
            inquiry.contradicted = Some(cx.now);
        }
        if purpose == ReadPurpose::Validation {
            self.set_disputed(cx, true);
        }
    }

    /// The validations that have waited too long for the source. One that must authorize a caller has no such limit.
    pub(super) fn overdue_validations(&self, now: Now) -> Vec<u64> {
        let is_overdue = |read: &Read| {
            read.is_validation()
                && read.purpose != ReadPurpose::Authorization
                && now >= read.asked + NO_BYTE_TIMEOUT
        };
        let reads = self.reads.iter().filter(|(_, read)| is_overdue(read));
        reads.map(|(lease, _)| *lease).collect()
    }
}

/// Whether a failure leaves open what the source has, as opposed to being its answer.
pub(super) const fn is_outage(failure: &SourceFailure) -> bool {
    matches!(
        failure,
        SourceFailure::Transient { .. } | SourceFailure::Busy { .. }
    )
}
