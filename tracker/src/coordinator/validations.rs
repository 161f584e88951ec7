//! Has one registrant validate the version for all that wait, and withholds the version from them meanwhile.
//!
//! This only saves requests. Each node applies the [rule for versions](crate::file::version_rule) itself, and asks the source
//! if it gets the version without sufficient evidence.
//!
//! A cluster thus validates once per `max-age`, and after a restart:
//!
//! 1. A node without sufficient evidence registers with the `max-age` that its callers need.
//! 2. If the coordinator's evidence is too old too, or it resumes a file that nobody is reading, it withholds the
//!    version and leases a validation, and another every two seconds, up to three. The first reply serves all who came
//!    before the grant. A small file that nobody holds is probed instead, which also reads it.
//! 3. A `Confirmation` precedes the `Welcome`. Its times count from the registration's arrival, and the registrant
//!    counts them from its sending, so no delay makes a version look fresher.
//! 4. A node that still lacks evidence validates by itself: with an older coordinator, or when leased validations fail
//!    or are all overdue.
//!
//! # While the source is down
//!
//! The source is down for a node only if its own validation fails, or the source stays silent. Before the coordinator
//! gives out an unconfirmed version, it surveys up to `MAX_SURVEYED` registrants, holders and members for up to 500 ms,
//! or longer for one that is only [slow](crate::peers::failure_detector), and takes the last confirmed. It asks again if one is
//! silent or versions differ. It cannot order confirmations that lie closer than a message takes. `validated_ms` in
//! `Register` carries the age; bit 62 keeps older coordinators from taking it for freshness.
//!
//! A node replaces its version by a certainly newer one, and otherwise asks the source; if that is down, probably
//! newer suffices. A message that was held up during a cut-off can be taken for an answer to the survey. After a
//! restart, the stored time of confirmation orders versions but admits no caller.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_gossip::{Now, PeerId};

use super::leases::{OpenLease, SourceLimits, SourceReadState};
use super::lost_block_check::REPORT_TIMEOUT;
use super::registrants::Registrant;
use super::table::{Role, Table};
use crate::context::Context;
use crate::file::ids::VersionId;
use crate::file::meta::Meta;
use crate::file::version_rule::{ConfirmationEvidence, Moment, Need, Reply, Ruling, validated_at};
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::confirmation::{Confirmation, RegistrationTime};
use crate::protocol::message::{Extent, Outcome, Register};

/// After this long without a response, another host validates too, in case only the first cannot reach the source.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent validation leases. If all are overdue, the waiting hosts ask the source themselves.
const MAX_VALIDATIONS: usize = 3;
/// Maximum number of nodes that one survey asks.
const MAX_SURVEYED: usize = 32;
/// No survey waits longer for nodes that are slow.
const MAX_SURVEY_TIME: Duration = Duration::from_secs(10);
/// Maximum number of answers that a survey keeps. Nodes that were not asked register too.
const MAX_ANSWERS: usize = 1024;

/// A table's validation state.
#[derive(Debug, Default)]
pub(super) struct Validations {
    /// Registrants that came by this moment get the version without waiting for a validation.
    released: Option<Moment>,
    survey: Option<Box<VersionSearch>>,
    /// The known holders, as of the last registrant that had to wait.
    holders: Vec<PeerId>,
}

/// A search for the newest version that reachable nodes have, because the source cannot be asked.
#[derive(Debug)]
struct VersionSearch {
    began: Now,
    /// When the question was last sent.
    asked: Now,
    /// When the question is repeated, or the survey ends.
    due: Now,
    unanswered: BTreeSet<PeerId>,
    /// Whether the question was sent a second time, because a packet may be lost, or an answer held up.
    is_repeated: bool,
    /// Whether the survey has started over for a late answer. It does so only once.
    is_restarted: bool,
    /// The version that each node has reported last.
    answers: BTreeMap<PeerId, ReportedVersion>,
}

/// A version that a node has reported.
#[derive(Debug)]
struct ReportedVersion {
    meta: Meta,
    confirmed: Moment,
    /// The registration that gave this time. It was the node's quickest.
    anchor: RegistrationTime,
    holds: Holds,
}

impl VersionSearch {
    fn has_other_than(&self, version: Option<VersionId>) -> bool {
        let mut answers = self.answers.values();
        answers.any(|found| Some(found.meta.version) != version)
    }
}

impl Table {
    /// Records the need of a registrant's callers. `max_age_ms` is `None` if they know that the version is current.
    pub(super) fn note_need(
        &mut self,
        now: Now,
        from: &PeerId,
        request: u64,
        max_age_ms: Option<u64>,
    ) {
        let Some(known) = self.registrants.get(from) else {
            return;
        };
        // The first of a registrant's repeated requests stays the reference, so that one validation satisfies it.
        let is_repeated =
            self.withholds_from(known) || known.need.is_some() && self.leases.is_validated_by(from);
        if max_age_ms.is_some() && is_repeated {
            return;
        }
        // Resuming a file that nobody is reading needs a validation. The source may no longer have the rest of this
        // version, and a caller that has begun to stream it could not continue.
        let resumes = known.wants_all()
            && self.leases.readers() == 0
            && self.leases.not_before.is_none()
            && self.leases.meta.is_some()
            && self.leases.has_unread_for(known);
        let max_age = max_age_ms.map(|millis| if resumes { 0 } else { millis });
        if let Some(known) = self.registrants.get_mut(from) {
            known.need = max_age.map(|millis| Need::new(now, Duration::from_millis(millis)));
            known.anchor = RegistrationTime { request, at: now };
        }
    }

    /// Keeps the holders for a survey, if `peer` may cause one.
    pub(super) fn note_holders(&mut self, peer: &PeerId, holders: &[PeerId]) {
        if self.awaits_validation(peer) {
            self.validations.holders = holders.iter().copied().take(MAX_SURVEYED).collect();
        }
    }

    /// Whether the version is kept from `known`, because the source has not confirmed it recently enough.
    pub(super) fn withholds_from(&self, known: &Registrant) -> bool {
        known.need.is_some_and(|need| {
            let ruling = self.leases.knowledge.rule(self.leases.version(), need);
            ruling != Ruling::Confirmed && !need.came_by(self.validations.released)
        })
    }

    /// Whether `peer` waits for a validation of a known version.
    pub(super) fn awaits_validation(&self, peer: &PeerId) -> bool {
        let known = self.registrants.get(peer).filter(|known| known.wants);
        self.leases.meta.is_some() && known.is_some_and(|known| self.withholds_from(known))
    }

    /// Takes the next step for `peer`, which [waits](Self::awaits_validation). Returns the validation to lease to it.
    pub(super) fn validate_for(&mut self, cx: &mut Context<'_>, peer: &PeerId) -> Option<Extent> {
        let known = self.registrants.get(peer)?;
        let meta = self.leases.meta.clone()?;
        let is_pending = self.leases.validation_due().is_some_and(|due| cx.now < due);
        if is_pending || self.validations.survey.is_some() || self.leases.is_validated_by(peer) {
            return None;
        }
        let is_full = self.leases.validations().count() >= MAX_VALIDATIONS;
        // A probe names the version and reads all of a small file with one request.
        let is_read_anew = meta.layout.is_small()
            && self.leases.out.is_empty()
            && Some(self.leases.unread.len()) == meta.layout.blocks();
        if is_full || !known.can_read {
            self.begin_survey(cx);
        } else if !meta.single && !is_read_anew {
            return Some(Extent::Validate { meta });
        } else if !meta.single && self.search.is_open() {
            // A holder may still be found. The waiting registrants are served when the search ends.
        } else if self.is_downloading() {
            // A new response would restart these downloads.
            self.validations.released = Some(cx.now.into());
        } else {
            self.leases.forget_version();
            self.registrants.hold_nothing();
            self.changed(cx.now);
        }
        None
    }

    /// Whether a host reads the version, or has got it and still wants blocks.
    fn is_downloading(&self) -> bool {
        let downloads = |known: &Registrant| {
            known.wants
                && known.asked.is_none()
                && !known.is_withheld
                && !self.withholds_from(known)
        };
        self.leases.readers() > 0 || self.registrants.values().any(downloads)
    }

    /// Answers the registrants from which the version was withheld, and leases the next validation if some still wait.
    pub(super) fn serve_withheld(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let registrants = self.registrants.iter();
        let withheld = registrants.filter(|(_, known)| known.wants && known.is_withheld);
        let mut withheld: Vec<(bool, PeerId)> = withheld
            .map(|(peer, known)| {
                (
                    !known.may_read() || self.leases.is_validated_by(peer),
                    *peer,
                )
            })
            .collect();
        // Registrants that can validate come first, because any other registrant would start a survey.
        withheld.sort_unstable();
        for (_, peer) in withheld {
            let lease = self.next_lease(cx, limits, peer);
            if lease.is_some() || !self.awaits_validation(&peer) {
                self.welcome(cx, peer, 0, lease, &[]);
            }
        }
    }

    /// Records the reply to the validation `id`, and cancels the others.
    pub(super) fn validation_done(&mut self, cx: &mut Context<'_>, id: u64) {
        self.leases.note_reply(cx.now, id);
        let out = &mut self.leases.out;
        let others = out.extract_if(.., |other, out| *other != id && out.is_validation());
        for (lease, out) in others.collect::<Vec<_>>() {
            self.send_outcome(cx, out.holder, 0, Outcome::LeaseGone { lease });
            self.welcome(cx, out.holder, 0, None, &[]);
        }
    }

    /// Asks the nodes that may have the file which version that is, before an unconfirmed version is given out.
    pub(super) fn begin_survey(&mut self, cx: &mut Context<'_>) {
        if self.validations.survey.is_some() {
            return;
        }
        let holders = std::mem::take(&mut self.validations.holders);
        let registrants = self.registrants.some(cx.rng, MAX_SURVEYED / 2);
        let members = cx.view.members().chain([cx.view.me()]);
        let mut unanswered = BTreeSet::new();
        for peer in registrants.into_iter().chain(holders).chain(members) {
            if unanswered.len() >= MAX_SURVEYED {
                break;
            }
            if !cx.is_isolated(&peer) && unanswered.insert(peer) {
                self.send_outcome(cx, peer, 0, Outcome::Report);
            }
        }
        self.validations.survey = Some(Box::new(VersionSearch {
            began: cx.now,
            asked: cx.now,
            due: cx.now + REPORT_TIMEOUT / 2,
            unanswered,
            is_repeated: false,
            is_restarted: false,
            answers: BTreeMap::new(),
        }));
    }

    /// Takes a registration as an answer to the running survey.
    pub(super) fn note_answer(&mut self, now: Now, from: PeerId, register: &Register) {
        let (Some(survey), Some(ours)) = (&mut self.validations.survey, &self.leases.meta) else {
            return;
        };
        let Some(theirs) = &register.meta else { return };
        let is_usable = (theirs.public || !ours.public)
            && register.holds != Holds::Nothing
            && (!theirs.single || register.holds == Holds::All);
        let earlier = survey.answers.remove(&from);
        if !is_usable && theirs.version != ours.version || survey.answers.len() >= MAX_ANSWERS {
            return;
        }
        // A message that was held up makes the confirmation look later than it was.
        let confirmed = validated_at(now, register.validated_ms);
        let earlier = earlier.filter(|earlier| earlier.meta.version == theirs.version);
        let is_late = earlier.is_none() && (survey.is_repeated || now >= survey.due);
        let anchor = RegistrationTime {
            request: register.request,
            at: now,
        };
        let (confirmed, anchor) = earlier
            .filter(|earlier| earlier.confirmed < confirmed)
            .map_or((confirmed, anchor), |it| (it.confirmed, it.anchor));
        let found = ReportedVersion {
            meta: theirs.clone(),
            confirmed,
            anchor,
            holds: register.holds.clone(),
        };
        survey.answers.insert(from, found);
        // A late first answer may have been held up, so it must not order the versions by itself.
        if is_late && !survey.is_restarted && survey.has_other_than(Some(ours.version)) {
            (survey.began, survey.due) = (now, now + REPORT_TIMEOUT / 2);
            (survey.is_repeated, survey.is_restarted) = (false, true);
        }
    }

    /// Ends the survey if `peer` was the last node that had not answered or left. If versions differ, all are asked twice.
    pub(super) fn survey_answered(
        &mut self,
        cx: &mut Context<'_>,
        limits: SourceLimits,
        peer: &PeerId,
    ) {
        if let Some(survey) = &mut self.validations.survey
            && survey.unanswered.remove(peer)
            && survey.unanswered.is_empty()
            && (survey.is_repeated || !survey.has_other_than(self.leases.version()))
        {
            self.end_survey(cx, limits);
        }
    }

    fn end_survey(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let Some(survey) = self.validations.survey.take() else {
            return;
        };
        if survey.has_other_than(self.leases.version()) {
            // A node must count from the registration that was compared here. Counting from a slower one, it could date
            // the newest version before its own, and go back to that.
            for (peer, found) in &survey.answers {
                if let Some(known) = self.registrants.get_mut(peer)
                    && known.anchor.at <= found.anchor.at
                {
                    known.anchor = found.anchor;
                }
            }
        }
        let answers = survey.answers.into_iter();
        let (ours, others): (Vec<_>, Vec<_>) =
            answers.partition(|(_, found)| Some(found.meta.version) == self.leases.version());
        // Prefer the reported confirmation times, because the table's own time may come from a delayed copy.
        let known = self.leases.knowledge.newest().map(|known| known.earliest);
        let reported = ours.iter().map(|(_, found)| found.confirmed).max();
        let mut confirmed = reported
            .filter(|at| *at != Moment::UNKNOWN)
            .or(known)
            .or(reported);
        let other = others.into_iter().max_by_key(|(_, found)| found.confirmed);
        if let Some((holder, found)) = other.filter(|(_, found)| Some(found.confirmed) > confirmed)
        {
            self.drop_version(cx);
            // A census would take a single response without a holder for lost.
            let holds = found.holds.unpack(found.meta.layout.blocks());
            self.registrants
                .note_holds(&holder, holds.unwrap_or_default());
            self.leases.adopt_meta(found.meta);
            self.keep_held();
            confirmed = Some(found.confirmed);
            // Other holders' blocks were not recorded under the other version. Nobody may lease them meanwhile.
            self.leases.not_before = Some(cx.now + REPORT_TIMEOUT);
            let holders = self.registrants.iter().map(|(peer, _)| *peer);
            for peer in holders.take(MAX_SURVEYED).collect::<Vec<_>>() {
                self.send_outcome(cx, peer, 0, Outcome::Report);
            }
            self.changed(cx.now);
        }
        if let (Some(version), Some(at)) = (self.leases.version(), confirmed) {
            self.leases
                .knowledge
                .accept(ConfirmationEvidence::dated(version, at));
        }
        self.validations.released = Some(cx.now.into());
        if self.role == Role::Active {
            self.serve_withheld(cx, limits);
        }
    }

    /// Revokes all leases and forgets the version.
    pub(super) fn drop_version(&mut self, cx: &mut Context<'_>) {
        for (lease, out) in std::mem::take(&mut self.leases.out) {
            self.send_outcome(cx, out.holder, 0, Outcome::LeaseGone { lease });
        }
        self.leases.forget_version();
        self.registrants.hold_nothing();
    }

    /// When the survey is repeated or ends, or else when the running validation is overdue.
    pub(super) fn validation_timeout(&self) -> Option<Now> {
        if let Some(survey) = &self.validations.survey {
            return Some(survey.due);
        }
        let overdue = self.leases.validation_due();
        let overdue = overdue.filter(|_| self.role == Role::Active)?;
        (self.validations.released < Some(overdue.into())).then_some(overdue)
    }

    pub(super) fn handle_validation_timeout(&mut self, cx: &mut Context<'_>, limits: SourceLimits) {
        let now = cx.now;
        let is_due = |table: &Self| table.validation_timeout().is_some_and(|at| now >= at);
        if !is_due(self) {
            return;
        }
        if let Some(survey) = &mut self.validations.survey {
            // A node that has only paused may have the newest version.
            let (silent, began) = (survey.unanswered.iter(), survey.began);
            let asked = std::mem::replace(&mut survey.asked, now);
            let awaited = silent
                .filter_map(|peer| cx.keep_waiting(*peer, began, asked, began + REPORT_TIMEOUT))
                .max();
            survey.due = now + REPORT_TIMEOUT / 2;
            if std::mem::replace(&mut survey.is_repeated, true) {
                if awaited.is_none() || now - began >= MAX_SURVEY_TIME {
                    return self.end_survey(cx, limits);
                }
            } else if survey.has_other_than(self.leases.version()) {
                survey.unanswered.extend(survey.answers.keys());
            } else if survey.unanswered.is_empty() {
                return self.end_survey(cx, limits);
            }
            for peer in survey.unanswered.clone() {
                self.send_outcome(cx, peer, 0, Outcome::Report);
            }
            return;
        }
        self.serve_withheld(cx, limits);
        if is_due(self) {
            self.begin_survey(cx);
        }
    }

    /// The evidence to send before a `Welcome` that names `version`, unless `to` has no use for it.
    pub(super) fn confirmation(
        &self,
        now: Now,
        to: &PeerId,
        version: VersionId,
    ) -> Option<Confirmation> {
        let known = self.registrants.get(to)?;
        let has_other = known.version.is_some_and(|theirs| theirs != version);
        let evidence = self.leases.knowledge.of(version).copied();
        let evidence =
            evidence.unwrap_or_else(|| ConfirmationEvidence::dated(version, Moment::UNKNOWN));
        // Without evidence, a node takes this for an older coordinator and trusts a single response.
        (known.need.is_some() || has_other || self.leases.is_single())
            .then(|| Confirmation::new(now, self.task, &evidence, known.anchor))
    }
}

impl SourceReadState {
    pub(super) fn version(&self) -> Option<VersionId> {
        self.meta.as_ref().map(|meta| meta.version)
    }

    fn validations(&self) -> impl Iterator<Item = &OpenLease> {
        self.out.values().filter(|out| out.is_validation())
    }

    fn is_validated_by(&self, peer: &PeerId) -> bool {
        self.validations().any(|out| out.holder == *peer)
    }

    /// When all running validations are overdue, if there are any.
    fn validation_due(&self) -> Option<Now> {
        let granted = self.validations().map(|out| out.granted);
        granted
            .max()
            .map(|at| at + VALIDATION_TIMEOUT + self.multiplier.slack())
    }

    /// Records that the probe or validation `id` got the table's version.
    ///
    /// The request was made after the grant. Of another coordinator's lease, that time is not known.
    pub(super) fn note_reply(&mut self, now: Now, id: u64) {
        let out = self.out.get(&id).filter(|out| out.is_granted_here);
        let (Some(out), Some(meta)) = (out, &self.meta) else {
            return;
        };
        let reply = Reply {
            asked: out.granted.into(),
            // The lifetime may have been lost on the way, and may have been zero.
            lifetime: out.lifetime.unwrap_or_default(),
        };
        self.knowledge
            .accept(ConfirmationEvidence::of_reply(meta.version, reply, now));
    }
}
