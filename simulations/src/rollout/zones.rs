//! Zones: their trunks, the distances between them, and the bytes that enter each.

use std::time::Duration;

use dfnode_gossip::Zone;

use super::World;
use super::link_queues::{Port, SlowPeriod};
use crate::flash_crowd::micros;

/// The hosts are dealt out to zones in turn. A trunk joins each zone to the others and to the source.
#[derive(Debug, Clone, Copy)]
pub struct ZoneLayout {
    /// The number of zones.
    pub count: usize,
    /// The rate of each trunk into its zone.
    pub down_mbit: u64,
    /// Its rate out of the zone.
    pub up_mbit: u64,
    /// The round trip between two zones.
    pub round_trip: Duration,
    /// The round trip to the source, or `None` if that stands in the first zone.
    pub source_round_trip: Option<Duration>,
}

impl ZoneLayout {
    /// Equal trunks, with the source as far away as the other zones.
    pub const fn new(count: usize, mbit: u64, round_trip: Duration) -> Self {
        Self {
            count,
            down_mbit: mbit,
            up_mbit: mbit,
            round_trip,
            source_round_trip: Some(round_trip),
        }
    }

    pub(super) fn trunks(&self) -> Vec<Trunk> {
        let trunk = Trunk {
            down: Port::new(self.down_mbit, SlowPeriod::USUAL),
            up: Port::new(self.up_mbit, SlowPeriod::USUAL),
        };
        vec![trunk; self.count]
    }

    pub(super) fn label(&self, host: usize) -> Zone {
        Zone::try_new(&(host % self.count).to_string()).expect("a short name")
    }
}

#[derive(Clone)]
pub(super) struct Trunk {
    pub(super) down: Port,
    pub(super) up: Port,
}

/// The part of a frame's way that lies between zones. An end without a zone is the source.
#[derive(Clone, Copy, Default)]
pub(super) struct TrunkPath {
    pub(super) out_of: Option<usize>,
    pub(super) into: Option<usize>,
    /// One way, in µs.
    pub(super) latency: u64,
}

impl World<'_> {
    pub(super) fn crossing(&self, from: usize, to: usize) -> TrunkPath {
        let Some(sites) = &self.plan.sites else {
            return TrunkPath::default();
        };
        let zone_of = |host| {
            if host < self.plan.hosts {
                Some(host % sites.count)
            } else {
                sites.source_round_trip.is_none().then_some(0)
            }
        };
        let (out_of, into) = (zone_of(from), zone_of(to));
        if out_of == into {
            return TrunkPath::default();
        }
        let to_source = sites
            .source_round_trip
            .filter(|_| out_of.and(into).is_none());
        TrunkPath {
            out_of,
            into,
            latency: micros(to_source.unwrap_or(sites.round_trip)) / 2,
        }
    }
}
