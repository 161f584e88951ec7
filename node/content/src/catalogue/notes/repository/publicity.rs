//! Finds out whether a hub gives a repository to anybody, and notes when it no longer does.

use dfnode_node::get::Fetch;
use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::{Class, Lack, Place, may_be_on_display};
use dfnode_tracker::SourceFailure;

use super::{AFRESH, Repository, anonymous};
use crate::catalogue::notes::topic::{CLOSED, Key, key_of};

impl Repository {
    fn revision_key(&self, revision: &str) -> Key {
        key_of((self.topic.url.as_str(), revision))
    }

    /// The place in the branch that clients read unless they name another.
    fn in_usual_branch(&self) -> Self {
        let mut usual = self.clone();
        let branch = self.place.hub.default_revision();
        branch.clone_into(&mut usual.place.revision);
        usual
    }

    /// A job's claim on the place's branch, or on the usual one.
    async fn claim_of_job(&self) -> Option<Note> {
        let names = [self.claims().parts, self.in_usual_branch().claims().parts].concat();
        let branches = self.topic.find_all(&names, Reach::Here).await;
        branches.into_iter().find_map(|it| it.of_job)
    }

    /// Notes that the hub has refused a caller without a login. No earlier note counts.
    #[dfnode_base::compiled_once]
    pub async fn close(&self) {
        let claim = self.claim_of_job().await;
        let before = self.topic.closure(CLOSED, Reach::Here).await;
        self.topic.close().await;
        // A job's notes would outlast a crash.
        if claim.is_some_and(|it| before.spares(&it)) {
            self.notes.node.hooks().notes().save().await;
        }
    }

    /// Whether the hub has lately given a file of `commit` to a caller without a login.
    pub fn was_public(&self, commit: &str) -> bool {
        matches!(
            self.notes.public.get(&self.revision_key(commit)),
            Some(Some(_))
        )
    }

    /// Whether the hub gives `file` to a caller without a login. The answer is reused for the whole revision, but a
    /// success only up to the file's `class`, and not at all if the file may be on display before a gate.
    pub(in crate::catalogue::notes) async fn is_public(
        &self,
        caller: &Fetch,
        file: &Place,
        class: Class,
    ) -> bool {
        let (notes, key) = (&self.notes, self.revision_key(&file.revision));
        let _turn = notes.turns.enter(key).await;
        match notes.public.get(&key) {
            Some(None) => return false,
            Some(Some(shown)) if shown >= class => return true,
            Some(Some(_)) | None => {}
        }
        let Some(fetch) = anonymous(caller, file) else {
            return false;
        };
        if let Err(failure) = notes.node.describe(&fetch, file, AFRESH).await {
            notes.public.insert(key, None);
            if matches!(failure, SourceFailure::Refused { .. }) {
                self.close().await;
            }
            return false;
        }
        if !may_be_on_display(&file.path) && !notes.may_be_gated(caller, file, Lack::Lately).await {
            notes.public.insert(key, Some(class));
        }
        true
    }

    /// Closes the repository if the hub also refuses the file to a caller without a login.
    pub(in crate::catalogue::notes) async fn check_refusal(&self, caller: &Fetch) {
        // An earlier success must not outweigh the refusal.
        if self.was_public(&self.place.revision) {
            self.notes
                .public
                .remove(&self.revision_key(&self.place.revision));
        }
        self.is_public(caller, &self.place, Class::default()).await;
    }

    /// Takes back a refusal that has ended a job's notes, if the hub gives the repository to anybody again.
    pub(in crate::catalogue::notes) async fn check_reopening(&self, caller: &Fetch) {
        let (notes, key) = (&self.notes, key_of((self.topic.url.as_str(), CLOSED, ())));
        if may_be_on_display(&self.place.path) || notes.public.has(&key) {
            return;
        }
        // The hub is always asked about a branch, but not about a commit.
        let file = self.in_usual_branch().place;
        let (Some(claim), Some(fetch)) = (self.claim_of_job().await, anonymous(caller, &file))
        else {
            return;
        };
        let closure = self.topic.closure(CLOSED, Reach::Keepers).await;
        if closure.spares(&claim) {
            return;
        }
        match notes.node.describe(&fetch, &file, AFRESH).await {
            Ok(_) if !notes.may_be_gated(&fetch, &file, Lack::Afresh).await => {
                self.topic.reopen().await;
            }
            Ok(_) | Err(SourceFailure::Refused { .. }) => notes.public.insert(key, None),
            Err(_) => {}
        }
    }
}
