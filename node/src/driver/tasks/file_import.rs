//! Enters a caller's verified file as the content of its task.

use dfnode_api::access::{CredentialHash, task_of};
use dfnode_api::get::Fetch;
use dfnode_api::names::TaskUrl;
use dfnode_gossip::Now;
use dfnode_source::authority;
use dfnode_store::outside::Refusal;
use dfnode_store::{About, ImportedTask};
use dfnode_tracker::Meta;

use super::Tasks;
use crate::driver::context::StateMachines;
use crate::offered_files::{Proof, VerifiedFile};

impl Tasks {
    /// Leaves the task as a restart would find it after a download into that file.
    pub(in crate::driver) fn adopt(
        &mut self,
        now: Now,
        machines: &mut StateMachines,
        VerifiedFile {
            request,
            uid,
            proof,
        }: VerifiedFile,
    ) -> Result<(), Refusal> {
        let (task, context) = (task_of(&request, None), self.context.clone());
        let store = &context.store;
        // The event of an eviction may be on its way, and would make the tracker forget the new task.
        let is_evicted = self.contains(task) && store.about(task).is_none();
        if self.has_callers(task) || is_evicted || store.is_kept(task) {
            return Err(Refusal::Busy);
        }
        let is_secret = CredentialHash::of(&request, &context.credential_key).is_secret();
        let stored = match proof {
            Proof::Source(..) if store.has_all(task) => return Err(Refusal::Cached),
            Proof::Source(mut meta, file) => {
                meta.public &= !is_secret;
                let about = about(&request, uid, &meta);
                self.remove(now, machines, task);
                let sign = |bytes: &[u8]| context.identity.sign(bytes);
                store.add_output(ImportedTask { task, meta, about }, file, context.me, sign)?
            }
            Proof::Earlier(file) => {
                let stored = store.adopt(task, file)?;
                self.forget(now, machines, task);
                stored
            }
        };
        self.restore(now, machines, stored);
        // The store does not keep the users of a private URL.
        if self.contains(task) {
            let url = &mut self.entry(task).url;
            if url.note_request(&request, Some(uid)) {
                store.update_about(task, |about| about.url = url.for_store());
            }
        }
        if is_secret {
            machines.access.add_user(task, uid);
        }
        machines.tracker.register_held(now, &task);
        Ok(())
    }
}

/// What a download of the user `uid` would have stored. The version counts as unconfirmed, so its next caller asks the source.
fn about(request: &Fetch, uid: u32, meta: &Meta) -> About {
    let mut url = TaskUrl::default();
    url.note_request(request, Some(uid));
    let (digest, authority) = match &request.content {
        Some(content) => (Some(content.digest.clone()), content.authority.clone()),
        None => (meta.digest.clone(), authority(&request.url)),
    };
    About {
        url: url.for_store(),
        digest,
        credentialed: !meta.public,
        authorities: [authority].into(),
        validated_at_ms: 0,
    }
}
