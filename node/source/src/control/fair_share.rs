//! Divides a server's width and the host's memory among the long reads.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

use super::concurrency_levels::TargetConcurrency;
use super::request_gate::Gate;

/// The long reads of all servers, and the bytes that they have reserved.
#[derive(Debug, Default)]
pub(super) struct HostReservations {
    reads: AtomicU64,
    reserved: AtomicU64,
}

/// What the host has for all long reads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadResources {
    pub(crate) memory_bytes: u64,
    /// The limit on the connections to one server.
    pub(crate) connections: usize,
}

/// One read's share. The rates are in bytes per second, and zero while they are unknown.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadAllowance {
    pub(crate) width: TargetConcurrency,
    /// The rate of one response.
    pub(crate) single_rate: u64,
    /// The rate that the read can expect in all.
    pub(crate) total_rate: u64,
    /// The rate of all reads from this server together.
    pub(crate) server_rate: u64,
    pub(crate) latency: Duration,
    /// The memory that the read may reserve in all.
    pub(crate) room: u64,
    /// Whether the server is an object store.
    pub(crate) is_store: bool,
    /// Whether it seems to be a cache that lacks the file.
    pub(crate) is_cold: bool,
    /// Whether a second request to it has lately brought no gain.
    pub(crate) has_failed_trial: bool,
}

/// Counts a long read and its memory until it is dropped.
pub(crate) struct ReservationGuard {
    pub(crate) gate: Gate,
    resources: ReadResources,
    reserved: u64,
    is_undivided: bool,
}

impl ReservationGuard {
    pub(crate) fn take(gate: Gate, resources: ReadResources) -> Self {
        let mut controller = gate.server.controller.lock();
        controller.rates.advance(Instant::now());
        controller.rates.reads += 1;
        drop(controller);
        gate.server.memory.reads.fetch_add(1, Relaxed);
        Self {
            gate,
            resources,
            reserved: 0,
            is_undivided: false,
        }
    }

    /// The share of a read that has so many `open` requests.
    pub(crate) fn advice(&self, open: usize) -> ReadAllowance {
        let (server, connections) = (&self.gate.server, self.resources.connections);
        let mut controller = server.controller.lock();
        let now = Instant::now();
        controller.rates.advance(now);
        let (rates, found) = (&controller.rates, controller.rates.finding(now));
        let (memory, budget) = (&server.memory, self.resources.memory_bytes);
        let server_rate = found.as_ref().map_or(0, |it| it.best_rate);
        let of_others = memory.reserved.load(Relaxed).saturating_sub(self.reserved);
        ReadAllowance {
            width: controller.width(now, self.gate.applicant, open, connections),
            single_rate: (found.as_ref()).map_or_else(|| rates.guess(), |it| it.single_rate),
            total_rate: server_rate / rates.reads as u64,
            server_rate,
            latency: rates.latency(),
            room: (budget / memory.reads.load(Relaxed)).min(budget.saturating_sub(of_others)),
            is_store: controller.is_store,
            is_cold: controller.is_cold(now),
            has_failed_trial: found.is_some_and(|it| it.width == TargetConcurrency::One),
        }
    }

    /// Leaves this read's share of the width to the others, because it will not use more than one request.
    pub(crate) fn keep_one_request(&mut self) {
        if !std::mem::replace(&mut self.is_undivided, true) {
            self.gate.server.controller.lock().rates.undivided_reads += 1;
        }
    }

    /// Sets the bytes that this read has reserved.
    pub(crate) fn reserve(&mut self, bytes: u64) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.reserved, bytes));
        self.gate.server.memory.reserved.fetch_add(change, Relaxed);
    }
}

impl Drop for ReservationGuard {
    fn drop(&mut self) {
        self.reserve(0);
        self.gate.server.memory.reads.fetch_sub(1, Relaxed);
        let rates = &mut self.gate.server.controller.lock().rates;
        rates.reads -= 1;
        rates.undivided_reads -= usize::from(self.is_undivided);
    }
}
