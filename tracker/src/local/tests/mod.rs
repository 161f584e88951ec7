//! Tests that drive a few connected trackers by hand.

mod authorization;
mod census;
mod claims;
mod cleanup;
mod cluster;
mod content;
mod coordinators;
mod disputes;
mod failures;
mod freshness;
mod inventories;
mod leases;
mod losses;
mod offers;
mod packing;
mod parts;
mod pauses;
mod rate_limits;
mod runs;
mod sessions;
mod single_responses;
mod small_files;
mod streams;
mod succession;
mod survivors;
mod zones;
