//! Zone assignment and accounting of traffic between zones.

use std::time::Duration;

use super::transfers::Transfer;
use super::{FlowPurpose, World};
use crate::bandwidth_sharing::ZoneIndex;

impl World {
    /// Assigns hosts to zones round-robin. The source stays outside.
    pub(super) fn assign_zones(&mut self) {
        let Some(zones) = self.scenario.zones else {
            return;
        };
        #[expect(clippy::cast_precision_loss, reason = "rates far below 2^53")]
        let trunk = zones.trunk_bits_per_sec as f64 / 8.0;
        for _ in 0..zones.count {
            self.links.add_zone(trunk);
        }
        self.into_zone = vec![0.0; zones.count];
        for node in 0..self.nodes.len() {
            self.links.set_zone(node, node % zones.count);
        }
    }

    /// One-way latency between two hosts.
    pub(super) fn latency(&self, one: usize, other: usize) -> Duration {
        match self.scenario.zones {
            Some(zones) if self.links.zone_of(one) != self.links.zone_of(other) => zones.latency,
            Some(_) | None => self.scenario.latency,
        }
    }

    /// Counts the bytes that a transfer carried into a zone, even if it was aborted.
    pub(super) fn note_crossing(&mut self, payload: FlowPurpose, carried: f64) {
        let (from, to) = match payload {
            FlowPurpose::Block(Transfer { from, to, .. }) => (from, to),
            FlowPurpose::Source { node, .. } => (self.source_host, node),
            FlowPurpose::Payment { .. } => return,
        };
        let into = self.links.zone_of(to);
        if let Some(into) = into.filter(|_| self.links.zone_of(from) != into) {
            self.into_zone[into] += carried;
        }
    }

    /// Returns the copies that entered each zone, and checks that a zone with the file received at least one.
    pub(super) fn copies_into_zones(&mut self) -> Vec<f64> {
        #[expect(clippy::cast_precision_loss, reason = "bytes far below 2^53")]
        let file = self.scenario.file_bytes.max(1) as f64;
        let copies: Vec<f64> = self.into_zone.iter().map(|bytes| bytes / file).collect();
        for (zone, copies) in copies.iter().enumerate() {
            let complete = self.in_zone(zone).any(|node| self.has_all(node));
            // Allow for rounding errors.
            if complete && *copies < 1.0 - 1e-6 {
                self.violation(&format!("zone {zone} has the file from {copies} copies"));
            }
        }
        copies
    }

    fn in_zone(&self, zone: ZoneIndex) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(move |node| self.links.zone_of(*node) == Some(zone))
    }

    fn has_all(&self, node: usize) -> bool {
        self.layout.blocks() == u32::try_from(self.nodes[node].kept.len()).ok()
    }
}
