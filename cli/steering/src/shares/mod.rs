//! Files and folders that users share.
//!
//! A share is a [pin](crate::jobs) that needs no role. Its host is the feeder, and always among those that hold it.
//!
//! - `offer` takes a user's open files, and `publish` writes the share that they make up.
//! - `model` has the entries, and says what a name means. `manage` finds, lists and ends shares.
//! - `upkeep` removes the files of shares that have ended.

mod manage;
pub(crate) mod model;
mod offer;
mod publish;
mod upkeep;

use std::sync::Arc;

pub use self::manage::{FindShare, ListShares, ShareVersion, ShareView, Unshare};
pub(crate) use self::manage::{list, parts_of, unshare};
pub(crate) use self::offer::Offers;
pub use self::offer::{OfferFile, OfferedFile};
pub use self::publish::{MAX_REPLICAS, Publish, Published, SharedPart};
use crate::commands::{offer as offer_operation, offer_command};
use crate::shared::Shared;

/// Offers the commands that only this host's users can run, and starts the upkeep.
pub(crate) fn start(shared: &Arc<Shared>) {
    offer_operation(shared, offer::offer_file);
    offer_command(shared, publish::publish);
    offer_command(shared, manage::find);
    shared.spawn(upkeep::run(Arc::clone(shared)));
}
