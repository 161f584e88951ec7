//! Decides whether a response ends at its cut, or the parts that were to replace it are dropped.
//!
//! A wide read cuts once all those parts have brought bytes. Before a read has widened, such a part is a trial. It must also be
//! ahead of the response, and either keep half of its pace or have raised the server's total rate. That is because a connection
//! that begins on a full link leaves slow start early, and far from the server it needs many seconds to fill the link alone.

use super::ParallelRead;
use super::part::Part;
use super::response_handling::CRAWL_DIVISOR;

/// A trial lags if it has brought less than the response beside it divided by this.
const LAG_DIVISOR: u64 = 2;
/// It has so many usual response times for TCP's slow start.
const SLOW_START_LATENCIES: u32 = 8;

impl ParallelRead<'_> {
    pub(super) fn judge_cut(&mut self) {
        let Some(cut) = self.cut else { return };
        let first = self.parts.partition_point(|part| part.range.start < cut);
        let replaced = first.checked_sub(1);
        let pair = replaced
            .map(|it| &self.parts[it])
            .zip(self.parts.get(first));
        let on_trial = pair.filter(|_| !self.has_widened);
        let have_delivered = self.parts.range(first..).all(Part::has_delivered);
        if have_delivered && on_trial.is_none_or(|(old, trial)| self.may_replace(old, trial)) {
            self.cut = None;
            if let Some(replaced) = replaced {
                self.parts[replaced].cut(cut);
            }
        } else if let Some((old, trial)) = on_trial
            && old.received > cut
            && self.is_over(old, trial)
        {
            if trial.has_delivered() {
                // Whatever gain the server's rates show, it was not this trial's.
                self.target.is_narrow |= self.trails(old, trial, CRAWL_DIVISOR);
                self.abandon_cut();
            } else {
                // At a cold cache, such a part would never catch up.
                let waited = trial.request.asked.elapsed();
                self.share.gate.server().note_late_range(waited);
                self.abandon_cold_cut();
            }
        }
    }

    /// Whether `trial` may go on instead of `old`. A short or broken `old` would end anyway.
    fn may_replace(&self, old: &Part, trial: &Part) -> bool {
        if !old.is_long || old.is_broken() {
            return true;
        }
        let is_ahead = !trial.is_broken() && trial.received >= old.received;
        is_ahead && (!self.trails(old, trial, LAG_DIVISOR) || self.has_paid(old, trial))
    }

    /// Whether `trial` has brought less than `old` in the same time, divided by `divisor`.
    const fn trails(&self, old: &Part, trial: &Part, divisor: u64) -> bool {
        let meanwhile = old.received.saturating_sub(self.received_at_cut);
        trial.received - trial.range.start < meanwhile / divisor
    }

    /// Whether the server's rates show a gain, and `trial` has had a part in it.
    fn has_paid(&self, old: &Part, trial: &Part) -> bool {
        !self.trails(old, trial, CRAWL_DIVISOR) && self.shape().is_wide()
    }

    /// Whether `trial` has had its time: to bring bytes, and then to show a gain. One burst of `old` may pass the cut sooner.
    fn is_over(&self, old: &Part, trial: &Part) -> bool {
        let waited = trial.request.asked.elapsed();
        let patience = self.share.gate.server().range_patience();
        if !trial.has_delivered() {
            return waited >= patience;
        }
        let slow_start = self.share.advice(self.open_parts()).latency * SLOW_START_LATENCIES;
        // Without room it is not read, and would only fill its socket with bytes that come twice.
        let is_full = trial.received >= trial.held_to;
        is_full || waited.saturating_sub(slow_start) >= patience || self.has_paid(old, trial)
    }

    /// Each further request to a cold cache would cost its source a copy. A trial stays while it may disprove that cache.
    pub(super) fn abandon_cold_cut(&mut self) {
        let (Some(cut), server) = (self.cut, self.share.gate.server()) else {
            return;
        };
        let may_disprove = |it: &Part| {
            it.range.start == cut
                && !it.has_delivered()
                && server.may_be_chance(it.request.asked.elapsed(), cut)
        };
        if !self.parts.iter().any(may_disprove) {
            self.target.is_narrow |= !self.shape().is_store;
            self.abandon_cut();
        }
    }

    /// Lets the response that was to be cut go on instead.
    pub(super) fn abandon_cut(&mut self) {
        if let Some(cut) = self.cut.take() {
            self.parts.retain(|part| part.range.start < cut);
        }
    }
}
