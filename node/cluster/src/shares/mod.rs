//! Files and folders that users share.
//!
//! A share is a [pin](crate::jobs) that needs no role. The sharer's host takes the place of a job's *feeder*, and is
//! always among those that hold it.
//!
//! - `offer` takes a user's open files, and `publish` writes the share that they make up.
//! - `model` has the entries, and says what a name means. `manage` finds and lists shares, and `unshare` ends them.
//! - `upkeep` removes the files of shares that have ended or are blocked.

mod manage;
mod offer;
mod publish;
mod unshare;
mod upkeep;

use std::sync::Arc;

pub use self::manage::{FindShare, ListShares, ShareVersion, ShareView};
pub(crate) use self::manage::{check_blocks, list, parts_of};
pub(crate) use self::offer::Offers;
pub use self::offer::{OfferFile, OfferedFile};
pub use self::publish::{MAX_REPLICAS, Publish, Published, SharedPart};
pub use self::unshare::Unshare;
pub(crate) use self::unshare::unshare;
use crate::commands::{offer as offer_operation, offer_command};
use crate::context::Shared;

/// Offers the commands that only this host's users can run, and starts the upkeep.
pub(crate) fn start(shared: &Arc<Shared>) {
    offer_operation(shared, offer::offer_file);
    offer_command(shared, publish::publish);
    offer_command(shared, manage::find);
    shared.spawn(upkeep::run(Arc::clone(shared)));
}
