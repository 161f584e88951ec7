//! Several whole daemons in one process: preheats, pins, shares, blocks, roles, settings and the view of the cluster.
//!
//! These tests need no root, and no program but `dfnode`, whose commands they run as a user does.
#![expect(
    clippy::unwrap_used,
    clippy::unwrap_in_result,
    reason = "the fixture fails a test as the test itself does"
)]

mod apply;
mod blocks;
mod catalogue;
mod compat;
mod eviction;
mod fixture;
mod freshness;
mod held;
mod held_versions;
mod holds;
mod keeping;
mod mixed;
mod names;
mod offers;
mod outages;
mod packs;
mod pins;
mod polite;
mod preheat;
mod problems;
mod ranges;
mod record;
mod removal;
mod restarts;
mod roles;
mod room;
mod secrets;
mod settings;
mod share_names;
mod shared_images;
mod shares;
mod stores;
mod streams;
mod table;
mod upstream_hub;
mod view;
mod watching;
mod without_daemon;
mod writers;
