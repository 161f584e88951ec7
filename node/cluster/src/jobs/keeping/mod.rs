//! What this host keeps for pins and shares.
//!
//! - `rule` says when a hold ends, `room` what fits, and `plan` applies both to all jobs. These three are pure.
//! - `holdings` carries out the plan, and `holds` writes it to the store. No other code takes or ends a job's hold.
//! - `receipt` is what a hold remembers of its job, and `witnesses` asks the members.
//! - `requests` lets commands check for room, and wait for a hold.

#[cfg(test)]
mod histories;
mod holdings;
mod holds;
mod plan;
mod receipt;
mod requests;
mod room;
mod rule;
mod witnesses;

pub(crate) use self::holdings::start;
pub(super) use self::receipt::{has_expired, restore_entries};
pub(crate) use self::requests::{
    Preliminary, check_clock, check_room, own_problem, wait_for_release,
};
pub(super) use self::requests::{is_orphan, source_error};
pub(crate) use self::witnesses::{ReadClock, read_clock};
