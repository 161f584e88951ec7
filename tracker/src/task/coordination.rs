//! Builds a task's registrations and handles the coordinator's responses.

use dfnode_gossip::{Now, PeerId};

use super::Task;
use super::confirmations::is_outage;
use crate::context::Context;
use crate::file::meta::{Meta, SourceFailure};
use crate::output::Output;
use crate::protocol::block_set_encoding::Holds;
use crate::protocol::message::{
    Border, Extent, Lease, LeaseEnd, LeaseReport, Message, Outcome, Register, Registered,
};
use crate::registration::{STALL_TIMEOUT, Step};
use crate::source_read::ReadPurpose;

/// Maximum number of concurrent local reads per task.
const MAX_READS: usize = 8;

impl Task {
    pub(super) fn ask_if_due(&mut self, cx: &mut Context<'_>, interested: usize) -> Option<Step> {
        if self.is_in_line {
            return None;
        }
        self.registration.offers_relay = self.can_relay(cx);
        // Arriving blocks do not help a caller that waits for a ruling.
        let gained = self.current.then(|| self.last_progress(cx));
        let waiting = self.waits().then(|| gained.unwrap_or_default());
        let peers = interested.max(self.session.neighbour_count());
        match self.registration.handle_timeout(cx, waiting, peers) {
            Some(Step::Ask {
                coordinator,
                request,
            }) => {
                self.note_registration(cx.now, request);
                self.register_at(cx, coordinator, request);
                None
            }
            step => step,
        }
    }

    /// A request for a small file has its own timeout, so it is no stall.
    fn last_progress(&self, cx: &Context<'_>) -> Now {
        if self.file_request.is_some() {
            cx.now
        } else {
            cx.now
                .min(self.session.last_progress(cx) + self.session.turn_time())
        }
    }

    /// Registers for a new caller. A new file may have had to [wait](crate::load::admission_queue) for that.
    pub(crate) fn start(&mut self, cx: &mut Context<'_>) {
        if std::mem::take(&mut self.is_in_line) {
            self.session.last_gain = cx.now;
        }
        self.registration.renew(cx.now);
        self.ask_if_due(cx, 0);
        self.await_welcome(cx);
    }

    /// Sends a `Register` with the given request id.
    pub(crate) fn register_at(&self, cx: &mut Context<'_>, coordinator: PeerId, request: u64) {
        let register = self.register_message(cx, request);
        cx.send(coordinator, Message::Register(register));
    }

    fn register_message(&self, cx: &Context<'_>, request: u64) -> Register {
        let meta = self.session.meta.clone();
        let wants = self.waits();
        Register {
            task: self.id,
            request,
            holds: Holds::pack(&self.session.stored(), self.session.blocks()),
            nearby: Holds::pack(&self.session.nearby(cx.now), self.session.blocks()),
            meta,
            wants,
            can_read: wants && cx.ready && self.may_read(),
            leases: self.leases(),
            max_age_ms: self.max_age_ms(cx.now),
            validated_ms: self.knowledge.validated_ms(cx.now, self.version()),
            stalled: wants
                && (self.losses.should_report
                    || cx.now.saturating_since(self.last_progress(cx))
                        >= cx.multiplier().period(STALL_TIMEOUT)),
            addr: None,
            parts: self.session.registered_parts(),
        }
    }

    /// The leases that the coordinator should consider open.
    fn leases(&self) -> Vec<Lease> {
        let reads = self.reads.values();
        let open = reads
            .filter(|read| read.purpose == ReadPurpose::Leased)
            .map(|read| read.rest(self.spread_to(read)));
        open.chain(self.spreading()).collect()
    }

    pub(crate) fn handle_registered(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        registered: Registered,
    ) {
        self.registration.time_answer(cx, from, registered.request);
        if let Outcome::LeaseGone { lease } = registered.outcome {
            // Ignore revocations from a former coordinator, because the current one may have adopted the lease.
            if self.registration.coordinator() == Some(from) {
                self.spreading.remove(&lease);
            }
            if self.registration.coordinator() == Some(from)
                && self
                    .reads
                    .get(&lease)
                    .is_some_and(|read| read.purpose == ReadPurpose::Leased)
            {
                self.forget_read(lease);
                self.sync_reading();
                cx.out.push_back(Output::StopSource {
                    task: self.id,
                    lease,
                });
            }
            return;
        }
        // A task at rest has no timer, so it registers only when a coordinator asks it or refers it to another.
        let asked_by = if let Outcome::Redirect { coordinator } = registered.outcome {
            (registered.request == 0 && !cx.is_isolated(&coordinator)).then_some(coordinator)
        } else {
            (registered.outcome == Outcome::Report).then_some(from)
        };
        // Any holder without callers answers a search, because its own coordinator may be gone.
        let is_searched = registered.outcome == Outcome::Report
            && self.wish.is_none()
            && self.registration.coordinator() != Some(from);
        if let Some(coordinator) = asked_by.filter(|_| self.is_at_rest() || is_searched) {
            let request = self.registration.report_to(cx, coordinator);
            self.register_at(cx, coordinator, request);
            return;
        }
        let Registered {
            request, outcome, ..
        } = &registered;
        if !self.registration.accepts(cx.now, from, *request, outcome) {
            // This node will not use a lease from a former coordinator or registration, so return it immediately.
            if let Outcome::Welcome {
                lease: Some(lease), ..
            } = registered.outcome
            {
                self.decline_lease(cx, from, lease.id);
            }
            return;
        }
        self.postpone_strangers(cx.now);
        match registered.outcome {
            Outcome::Welcome {
                peers,
                meta,
                lease,
                announce,
                readers,
            } => {
                self.session.readers = readers;
                let waits = self.waits();
                self.registration.welcomed(cx.now, waits);
                self.reset_coordinator_timeout();
                self.announcing.appoint_if(announce);
                self.unwelcomed = None;
                let lease = self.answer_claim(cx, lease);
                let has_callers = self.wish.is_some() && !self.is_only_claimed();
                if has_callers || !self.session.have.is_empty() {
                    self.welcomed(cx, from, meta, lease, &peers);
                    self.announce(cx);
                } else if let Some(lease) = lease {
                    self.decline_lease(cx, from, lease.id);
                }
            }
            Outcome::Redirect { coordinator } => {
                self.reset_coordinator_timeout();
                self.registration.redirected(cx.now, coordinator);
            }
            Outcome::NotYet => {
                self.reset_coordinator_timeout();
                self.registration.not_yet(cx.now);
            }
            Outcome::Busy => {
                self.reset_coordinator_timeout();
                let waits = self.waits();
                self.registration.full(cx.now, waits);
            }
            Outcome::Report => self.registration.report_wanted(cx.now),
            Outcome::Failed { failure }
                if registered.request == 0
                    && self.registration.may_be_outdated(is_outage(&failure)) => {}
            Outcome::Failed {
                failure: SourceFailure::Transient { .. } | SourceFailure::Busy { .. },
            } if self.registration.retry_ranks(cx.now) => {}
            Outcome::Failed { failure } if failure.is_gap() && self.outlasts_gap(cx.now) => {
                self.registration.not_yet(cx.now);
            }
            Outcome::Failed { failure } => {
                self.registration.failed(cx.now);
                self.answer_claim(cx, None);
                self.handle_failure(cx, failure);
            }
            Outcome::LeaseGone { .. } => {}
        }
    }

    /// Applies the coordinator's gateway assignment.
    pub(crate) fn handle_border(&mut self, cx: &mut Context<'_>, from: PeerId, border: &Border) {
        if self.registration.coordinator() == Some(from) {
            self.session.handle_border(cx, border);
        }
    }

    /// Resets the coordinator timeout of every read.
    fn reset_coordinator_timeout(&mut self) {
        for read in self.reads.values_mut() {
            read.unanswered = None;
        }
    }

    fn welcomed(
        &mut self,
        cx: &mut Context<'_>,
        from: PeerId,
        meta: Option<Meta>,
        lease: Option<Lease>,
        peers: &[crate::protocol::message::PeerRef],
    ) {
        let (idle, is_known) = (lease.is_none(), meta.is_some());
        // A leased validation starts first, so that this node needs none of its own.
        let (validation, lease) = match lease {
            Some(lease) if matches!(lease.extent, Extent::Validate { .. }) => (Some(lease), None),
            other => (None, other),
        };
        if let Some(lease) = validation {
            self.take_lease(cx, from, &lease);
        }
        if let Some(meta) = meta {
            self.consider(cx, meta);
        }
        if let Some(lease) = lease {
            self.take_lease(cx, from, &lease);
        } else if idle && self.wish.is_some() {
            self.finish(cx);
        }
        if self.wish.is_some() {
            self.meet(cx, peers);
            if is_known && self.session.window.is_none() {
                self.read_without_lease(cx, peers);
            }
        }
    }

    fn take_lease(&mut self, cx: &mut Context<'_>, from: PeerId, lease: &Lease) {
        let is_of_other_version = match &lease.extent {
            Extent::Blocks { meta, .. } => !self.has_version(meta),
            Extent::Probe | Extent::Validate { .. } => false,
        };
        if !self.may_read()
            || is_of_other_version
            || self.leaves_unread(cx.now, &lease.extent)
            || self.reads.len() >= MAX_READS
        {
            return self.decline_lease(cx, from, lease.id);
        }
        // If the coordinator lost its table but the file is cached here, validate it instead of reading it again.
        let is_cached =
            self.session.is_complete() && !self.is_single() && self.version() != self.outdated;
        let extent = match self.session.meta.clone() {
            Some(meta) if is_cached && lease.extent == Extent::Probe => Extent::Validate { meta },
            Some(_) | None => lease.extent.clone(),
        };
        let lease = Lease {
            id: lease.id,
            extent,
        };
        self.begin_read(cx, &lease, ReadPurpose::Leased);
    }

    fn decline_lease(&self, cx: &mut Context<'_>, coordinator: PeerId, lease: u64) {
        let report = LeaseReport {
            task: self.id,
            lease,
            read_to: 0,
            bytes: 0,
            meta: None,
            unspread: 0,
            end: Some(LeaseEnd::Returned),
        };
        cx.send(coordinator, Message::LeaseReport(report));
    }

    /// Whether this node acts as its own coordinator because no rank responds.
    pub(crate) const fn acts_alone(&self) -> bool {
        self.registration.acts_alone()
    }

    /// Handles the node becoming ready. Until then it has answered its own registration of an offered file with
    /// `NotYet`, and would read the source for another node before the retry.
    pub(crate) fn handle_ready(&mut self, cx: &mut Context<'_>) {
        if self.wish.is_none() && self.registration.coordinator() == Some(cx.view.me()) {
            self.registration.register_now(cx.now);
        }
        self.view_changed(cx);
    }

    pub(crate) fn view_changed(&mut self, cx: &mut Context<'_>) {
        if self.wish.is_some() || !self.session.have.is_empty() {
            self.registration.view_changed(cx);
        }
    }
}
