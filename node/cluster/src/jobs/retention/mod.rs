//! What this host keeps for pins and shares.
//!
//! - `release_rule` says when a hold ends, `capacity` what fits, and `plan` applies both to all jobs. These are pure.
//! - `reconcile` carries out the plan, and `holds` writes it to the store. No other code takes or ends a job's hold.
//! - `hold_metadata` is what a hold remembers of its job, and `evidence_query` asks the members.
//! - `command_support` lets commands check for room, and wait for a hold.
//!
//! Once a pin or share is listed, each of its hosts saves the record, and then takes the hold `job-ID`. Until then, and
//! for a preheat, the files are protected only in memory. The sharer's host secures the files under a preliminary hold
//! before it writes the entry, so that a failure moves no name.
//!
//! The rule gets its evidence as follows.
//!
//! - **Running time.** A share's hold begins with the share's whole lifetime, which the monotonic clock counts down.
//!   The receipt is renewed about once an hour, and more often towards the end. A restart can only prolong the hold.
//! - **Members' clocks.** When one witness says that a share has expired, the host sends `read-clock` to up to five
//!   members. Members that are down count against a majority.
//! - **Discarded keys.** A revocation can arrive a page before the entries that the admin has signed again. It ends a
//!   hold only after the host has pulled all pages from most of those members.
//! - **Hand-over.** As many hosts as the job wants, up to eight, must reply to `jobs-here` that they are ready and not
//!   leaving. So two hosts that disagree about the members cannot leave a copy to each other.
//! - **Replacement.** The operator signs the old pins' ends in advance, and the new pin carries them in `ends`. Any
//!   node whose survey finds it ready applies them, so that needs neither the operator's key nor the asking host.
//!
//! A *replica* is the node's own verified and synced copy, with the synced entry that names it. Only a host that has
//! one says that it is ready. Pins may use the free disk, and shares have a budget. Only a share's publisher may end
//! its oldest version to make room. A new pin ends the old one of the same names, filters and hosts once it is ready.

mod capacity;
mod command_support;
mod evidence_query;
mod hold_metadata;
mod holds;
#[cfg(test)]
mod model_check;
mod plan;
mod reconcile;
mod release_rule;

pub(crate) use self::command_support::{
    TemporaryHold, check_clock, check_room, own_problem, wait_for_release,
};
pub(super) use self::command_support::{is_orphan, source_error};
pub(crate) use self::evidence_query::{ReadClock, read_clock};
pub(super) use self::hold_metadata::{has_expired, restore_entries};
pub(crate) use self::reconcile::start;
