//! Files, folders and images that users share.
//!
//! A share is a [pin](crate::jobs) that needs no role. The sharer's host is its asking host, and always holds it.
//!
//! - `offered_files` takes a user's open files, and `publish` writes the share that they make up, under a key from
//!   `key_allocation`.
//! - `name_claims` asks the members before a name is first used.
//! - `images` has the rights to the names of images, and finds their versions for the proxy.
//! - `manage` finds and lists shares, and `unshare` ends them.
//! - `replaced_ids` leads from the id of a share to that of the same content shared again.
//! - `version_retention` ends a name's earlier versions, for `--keep` and for room. `replicated_versions` saves which of
//!   them were ready.
//! - `expiry` removes the files of shares that have ended or are blocked.

mod expiry;
mod images;
mod key_allocation;
mod manage;
mod name_claims;
mod offered_files;
mod publish;
mod replaced_ids;
mod replicated_versions;
mod unshare;
mod version_retention;

use std::path::Path;
use std::sync::Arc;

pub(crate) use self::images::check as check_image;
pub use self::images::{CheckImage, IMAGE_REPLICAS};
pub use self::manage::{FindShare, ListShares, ShareOwner, ShareVersion, ShareView};
pub(crate) use self::manage::{find, list};
pub use self::offered_files::{OfferBatch, OfferFile, OfferFileReply};
pub(crate) use self::offered_files::{PendingShares, offer_file};
pub(crate) use self::publish::publish;
pub use self::publish::{Publish, Published, SharedPart};
pub use self::unshare::Unshare;
pub(crate) use self::unshare::unshare;
pub use crate::entries::share::{KEPT_VERSIONS, MAX_REPLICAS};
use crate::jobs::Jobs;

/// Starts the upkeep.
pub(crate) fn start(jobs: &Arc<Jobs>, data: &Path) -> Arc<PendingShares> {
    let shares = Arc::new(PendingShares {
        jobs: Arc::clone(jobs),
        offers: offered_files::OffersByUser::default(),
        renewals: replaced_ids::ReplacedShareIds::default(),
        versions: version_retention::VersionStates::load(data),
        run: hex::encode(dfnode_base::ambient::random_bytes::<8>()),
        publishing: tokio::sync::Mutex::default(),
    });
    images::offer(jobs);
    expiry::start(&shares);
    jobs.cx
        .spawn(version_retention::follow(Arc::clone(&shares)));
    shares
}
