//! Decides whether an earlier version may serve as the base of a task's deltas.
//!
//! A caller never gets the base's bytes. But a download's time and traffic tell how similar both versions are, and a
//! caller that chooses the newer one could thus guess the other bit by bit.
//!
//! Every caller of the download must therefore be allowed to read the base. That is so if the base is public, came from
//! the same repository of a hub, or was given to the caller's credential since the node started and not refused since.
//! When a host copies a file for a preheat or a pin, there is no caller to check. The host then uses a private base
//! only if the new file is private too.
//!
//! `get` tells a caller only how much was saved since that caller joined the download. Any local user can see the total
//! that deltas have saved, and an outsider on the network can see the length of each delta.
//!
//! If a delta that the node requested gives a wrong block, nobody is isolated, because either host may have a damaged
//! base. The node then fetches the whole block, and checks it as usual.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_tracker::{Meta, TaskId};

use super::authorizations::Authorizations;
use super::{Access, CallerAccess};
use crate::get::ContentName;

impl Access {
    /// Whether all callers of `task` may read the version `meta` that the task `other` has or had.
    ///
    /// An authorization counts at any age, because its caller could have kept the bytes.
    pub fn may_all_read(&self, now: Now, task: TaskId, other: TaskId, meta: &Meta) -> bool {
        let nothing = Authorizations::default();
        let known = self.tasks.get(&other).map_or(&nothing, |known| &**known);
        let may_read = |applicant: &CallerAccess| {
            if let Some((own, digest)) = applicant.request.content.as_ref().zip(meta.digest.clone())
            {
                // Content has a base only at a hub, where each repository is an authority.
                let authority = own.authority.clone();
                return known.is_held_by(meta.version, &ContentName { digest, authority });
            }
            known.owner == Some(applicant.credential)
                || known.is_granted(now, meta.version, applicant.credential, Duration::MAX)
        };
        meta.public || self.callers_of(task).all(|(_, caller)| may_read(caller))
    }
}
