//! Notes what a hub has told a caller, as far as it tells that to anybody.
//!
//! If the caller had a login, the node asks for the same file without it. That answer extends to the commit's other
//! files only if the hub calls the repository ungated.

use dfnode_node::get::Fetch;
use dfnode_node::notes::Reach;
use dfnode_source::hubs::{Grant, HubPath};
use dfnode_tracker::SourceFailure;
use tokio::time::Instant;

use super::anonymous_refusals::RefusalCutoff;
use super::availability::SearchDepth;
use super::{NoteBody, Repository, text};
use crate::catalogue::notes::folder_listing::Tree;
use crate::catalogue::notes::note_topic::{Key, RENEWAL, key_of};
use crate::catalogue::notes::state::AnonymousAccess;

impl Repository {
    fn revision_key(&self, revision: &str) -> Key {
        key_of((self.topic.url.as_str(), revision))
    }

    /// Whether the hub has lately shown that it gives all files of `commit` to a caller without a login.
    pub fn was_public(&self, commit: &str) -> bool {
        let known = self.notes.public.get(&self.revision_key(commit));
        matches!(known, Some(AnonymousAccess::All(_)))
    }

    /// Whether this host knows that the hub may have refused the file at the place to a caller without a login.
    pub(crate) async fn may_have_been_refused(&self) -> bool {
        self.closures(Reach::Here)
            .await
            .may_have_refused(&self.place.path)
    }

    /// Whether a member has lately been refused without a login, so that a download with one need not try that again.
    #[dfnode_base::compiled_once]
    pub async fn is_lately_closed(&self) -> bool {
        !self
            .closures(Reach::Keepers)
            .await
            .files
            .is_not_within(RENEWAL)
    }

    async fn is_noted(&self, commit: &str, closures: RefusalCutoff) -> bool {
        let found = self.file_at(commit, closures, Reach::Keepers).await;
        matches!(found, Some((Some(_), _)))
    }

    /// Asks for `file` without a login, and notes a denial.
    async fn ask_anonymously(&self, file: &HubPath) -> Result<Grant, SourceFailure> {
        let request = self.request(file).ok_or(SourceFailure::NotFound)?;
        let asked = Instant::now();
        let answer = self.notes.ask_hub(&request, file, false).await;
        if let Err(failure) = &answer {
            self.notes
                .public
                .insert(self.revision_key(&file.revision), AnonymousAccess::Withheld);
            if self.notes.is_denial(&request, file, failure, asked) {
                self.close().await;
            }
        }
        answer
    }

    /// Whether the hub tells a caller without a login that the repository has no gate. This notes a denial.
    #[dfnode_base::compiled_once]
    pub(super) async fn is_ungated_for_anybody(&self, place: &HubPath) -> bool {
        let (top, asked) = (place.at(&place.revision, ""), Instant::now());
        let Some(request) = self.request(&top) else {
            return false;
        };
        let is_ungated = self.notes.is_ungated(&request, &top).await;
        if !is_ungated && self.notes.has_denied_since(&request, &top, asked) {
            // The denial may have been another request's.
            self.saw_denied_listing(false).await;
        }
        is_ungated
    }

    /// When the hub was asked, if it gives the file at the place in `commit` to anybody. It is not asked if the notes
    /// say so already, except for one file a minute.
    async fn find_public(&self, commit: &str, closures: RefusalCutoff) -> Option<Instant> {
        let (notes, key) = (&self.notes, self.revision_key(commit));
        let file = self.place.at(commit, &self.place.path);
        let _turn = notes.turns.enter(key).await;
        let known = notes.public.get(&key);
        match known {
            _ if !closures.files.is_not_within(RENEWAL) => return None,
            Some(AnonymousAccess::Withheld) => return None,
            Some(AnonymousAccess::All(asked)) if !closures.may_have_refused(&file.path) => {
                return Some(asked);
            }
            Some(_) if self.is_noted(commit, closures).await => return None,
            Some(_) | None => {}
        }
        let asked = self.ask_anonymously(&file).await.ok()?.asked;
        if known.is_none() {
            let is_ungated = self.is_ungated_for_anybody(&file).await;
            notes.public.insert(
                key,
                if is_ungated {
                    AnonymousAccess::All(asked)
                } else {
                    AnonymousAccess::ByFile
                },
            );
        }
        Some(asked)
    }

    /// Notes that the hub has given the file at the place to `caller`, if it gives that file to anybody.
    #[dfnode_base::compiled_once]
    pub(crate) async fn saw_file(&self, caller: &Fetch, grant: Grant) {
        let (commit, path) = (grant.file.revision.clone(), &self.place.path);
        let listings = self.listings_of_jobs().await;
        if listings.is_empty() && !self.takes_notes() {
            return;
        }
        let mut closures = self.closures(Reach::Keepers).await;
        let mut is_worth_noting = self.takes_notes();
        let of_file = self.for_file(closures).await;
        let mut withheld = Vec::new();
        for noted in listings {
            if let Some(at) = noted.listing.position(path)
                && !self.is_public_at(&noted, at, of_file, Reach::Here).await
            {
                is_worth_noting |= noted.listing.is_short();
                withheld.extend(noted.listing.file_at(at).map(|_| (noted.clone(), at)));
            }
            self.start_check(noted, None);
        }
        if !is_worth_noting && withheld.is_empty() {
            return;
        }
        let mut asked =
            (!grant.is_extended || !closures.may_have_refused(path)).then_some(grant.asked);
        if caller.has_credentials() {
            asked = Box::pin(self.find_public(&commit, closures)).await;
            closures = self.closures(Reach::Keepers).await;
        }
        if asked.is_some() {
            for (noted, at) in withheld {
                self.start_check(noted, Some(at));
            }
        }
        let is_closed = !closures.files.is_not_within(RENEWAL) || closures.may_have_refused(path);
        let closures = self.for_file(closures).await;
        let Some(asked) = asked.filter(|it| closures.files.is_not_within(it.elapsed())) else {
            return self.confirm(&commit).await;
        };

        let (name, json) = text(self.file_name(&commit), &NoteBody::File(grant.file));
        // After a refusal, the same text is news again.
        let is_news = is_worth_noting
            && (self.is_news(&name, &json) || is_closed && !self.is_noted(&commit, closures).await);
        let texts = Vec::from_iter(is_news.then_some((name, json)));
        let commit = self.takes_notes().then_some(commit.as_str());
        tokio::join!(
            self.topic.write_answer(texts, asked),
            self.write_commit(commit)
        );
    }

    /// Notes the `tree` that the hub has listed to a caller with a login, or the one that it lists to anybody.
    #[dfnode_base::compiled_once]
    pub(crate) async fn saw_listing_with_login(&self, commit: &str, tree: &Tree) {
        // Any file would do. If the hub refuses the first that it is asked for, no further question follows.
        let files = tree.items.iter().filter(|it| !it.path.ends_with('/'));
        let Some(largest) = files.max_by_key(|it| it.length) else {
            return;
        };
        let at = self.with_path(&format!("{}{}", self.place.path, largest.path));
        let closure = self.closures(Reach::Keepers).await;
        let is_public = Box::pin(at.find_public(commit, closure)).await.is_some();
        if is_public && self.was_public(commit) {
            return self.write_tree(commit, tree).await;
        }
        if is_public
            || at
                .is_noted(commit, self.closures(Reach::Keepers).await)
                .await
        {
            let search = SearchDepth {
                closure,
                reach: Reach::Keepers,
                asks_members: false,
            };
            let top = self.with_path("");
            tokio::join!(
                Box::pin(top.list_once(commit, search)),
                self.write_commit(Some(commit))
            );
        }
    }

    /// Handles the hub's denial of a listing to a caller with a login or headers, which may be its cause.
    #[dfnode_base::compiled_once]
    pub(crate) async fn saw_denied_listing(&self, has_login: bool) {
        let top = self.with_path("");
        if !top.lists_to_anybody(&top.place).await.unwrap_or(has_login) {
            top.close().await;
        }
    }

    /// Handles the hub's denial of the file at the place to a `caller` with a login or headers, which may be its cause.
    #[dfnode_base::compiled_once]
    pub(crate) async fn saw_denial(&self, caller: &Fetch) {
        if !caller.has_credentials() {
            let answer = self.ask_anonymously(&self.place).await;
            // Only a later grant outweighs the denial.
            if answer.is_err_and(|it| !matches!(it, SourceFailure::Refused { .. })) {
                self.close().await;
            }
            return;
        }
        let key = self.revision_key(&self.place.revision);
        let _turn = self.notes.turns.enter(key).await;
        if !matches!(self.notes.public.get(&key), Some(AnonymousAccess::Withheld)) {
            let _ = self.ask_anonymously(&self.place).await;
        }
    }
}
