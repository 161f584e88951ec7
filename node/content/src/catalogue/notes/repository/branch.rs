//! Gives the [rule](crate::catalogue::name_resolution) the commits that a branch has had, and records further ones.
//!
//! A caller that asks file by file wants what is cached of the pinned commit, or else of the fullest. If that commit is
//! whole, it also wants the files that were added since. Any whole commit qualifies. A README, a licence or a picture
//! counts only for a client that lists the model.
//!
//! When a branch moves, the node lists its commits once, unless a member has done so. Clients do not ask again for
//! unchanged files, so a host that notes a listing also copies the `file` notes with the same path and digest to the
//! new commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfnode_api::stale_if_error::StaleResolution;
use dfnode_node::notes::{Note, Reach};
use dfnode_source::hubs::{Hub, is_hash};
use dfnode_tracker::Extent;
use futures::future::join_all;
use tokio::time::Instant;

use super::anonymous_refusals::RefusalCutoff;
use super::availability::SearchDepth;
use super::{NoteBody, Repository, text};
use crate::Selection;
use crate::catalogue::Catalogue;
use crate::catalogue::name_resolution::{self, VersionChooser, VersionClaim};
use crate::catalogue::notes::folder_listing::{Tree, folders_of};
use crate::catalogue::notes::version_claims::{ClaimLocation, HAS_CLAIM, KnownVersions, words};
use crate::target::key_of_place;

/// The files that a caller wants.
#[derive(Clone, Copy)]
pub enum WantedFiles<'a> {
    /// The file at the place, from any commit.
    File,
    /// These files of the folder at the place.
    Selected(&'a Selection),
    /// A hub's client or a script asks for one file after the other, and needs all of them from one commit.
    Unstated,
}

/// The commits in a plain note of a branch or of its past, each with a note of its age.
fn plain_commits(note: &Note) -> Vec<(String, Note)> {
    let commits: Vec<(String, u64)> = match serde_json::from_str(&note.text) {
        Ok(NoteBody::Commit(id)) => vec![(id, 0)],
        Ok(_) | Err(_) => serde_json::from_str(&note.text).unwrap_or_default(),
    };
    let aged = |(id, age_ms)| {
        let mut note = note.clone();
        note.age = note.age.saturating_add(Duration::from_millis(age_ms));
        (id, note)
    };
    commits.into_iter().map(aged).collect()
}

/// While there is a job, only this host's own requests move a branch.
fn counting(known: &KnownVersions) -> Vec<VersionClaim> {
    let mut claims = known.counting(!known.has_job());
    // A member may have written the commit.
    claims.retain(|it| is_hash(&it.version));
    claims
}

fn plain(name: String, record: &impl serde::Serialize) -> (String, String) {
    let (name, json) = text(name, record);
    (name, format!("{json}{HAS_CLAIM}"))
}

impl Repository {
    /// Whether the revision stands for commits.
    pub(super) fn is_branch(&self) -> bool {
        self.place.hub == Hub::HuggingFace && !is_hash(&self.place.revision)
    }

    fn earlier_name(&self) -> String {
        format!("earlier {}", self.place.revision)
    }

    /// A job for a part of the repository names the commit of that part alone.
    fn branch_name(&self, part: &str) -> String {
        format!("branch {} {part}", self.place.revision)
            .trim_end()
            .to_owned()
    }

    pub(super) fn claims(&self) -> ClaimLocation<'_> {
        let mut parts: Vec<_> = folders_of(&self.place.path)
            .map(|it| self.branch_name(it.0))
            .collect();
        parts.push(self.branch_name(&self.place.path));
        parts.dedup();
        ClaimLocation {
            parts,
            ..ClaimLocation::of(&self.topic, &self.branch_name(""))
        }
    }

    pub(super) async fn known(&self, closure: RefusalCutoff, reach: Reach) -> KnownVersions {
        let claims = self.claims();
        let mut names = claims.parts.clone();
        names.push(self.earlier_name());
        let (mut known, found) = tokio::join!(
            claims.read(closure.names, reach),
            self.topic.find_all(&names, reach)
        );
        for (word, note) in found.iter().flat_map(words) {
            if closure.names.spares(note) {
                for (commit, note) in plain_commits(note) {
                    known.add_plain(word, &note, commit);
                }
            }
        }
        known
    }

    /// The commits that current jobs have for the place's branch, or for the usual one.
    pub(super) async fn commits_of_jobs(&self) -> BTreeSet<String> {
        let mut usual = self.clone();
        usual.place = self
            .place
            .at(self.place.hub.default_revision(), &self.place.path);
        let names = [self.claims().parts, usual.claims().parts].concat();
        let found = self.topic.find_all(&names, Reach::Here).await;
        let notes = found
            .iter()
            .flat_map(|it| it.of_pins.iter().chain(&it.of_preheats));
        notes.flat_map(plain_commits).map(|it| it.0).collect()
    }

    /// What the branch means to a caller.
    pub(super) async fn meaning(
        &self,
        wanted: WantedFiles<'_>,
        search: SearchDepth,
    ) -> Option<StaleResolution> {
        let mut known = self.known(search.closure, Reach::Here).await;
        if !known.has_job() {
            known = self.known(search.closure, search.reach).await;
        }
        let mut meaning = Box::pin(self.choose(&counting(&known), wanted, search)).await?;
        meaning.may_be_outdated |= !self.takes_notes() || self.topic.is_of_pins();
        Some(meaning)
    }

    /// Whether any host has seen the branch at a later commit, even one whose word does not move the branch.
    #[dfnode_base::compiled_once]
    pub async fn has_moved_past(&self, commit: &str) -> bool {
        let known = self.known(RefusalCutoff::default(), Reach::Keepers).await;
        let claims = name_resolution::in_order(&known.counting(true));
        claims.first().is_some_and(|it| it.version != commit)
    }

    /// Whether a block covers all of `commit`. That of one file does not count, because a client must not mix commits.
    fn is_blocked(&self, commit: &str) -> bool {
        let policy = self.notes.node.hooks().policy();
        let top = self.place.at(commit, "").url();
        top.is_ok_and(|url| policy.check_commit(&url, Some(commit)).is_err())
    }

    async fn choose(
        &self,
        claims: &[VersionClaim],
        wanted: WantedFiles<'_>,
        search: SearchDepth,
    ) -> Option<StaleResolution> {
        let mut choice = VersionChooser::among(claims).without(|commit| self.is_blocked(commit));
        let takes_on_trust = !claims.iter().any(|it| it.is_pinned);
        while let Some(claim) = choice.open() {
            let paths = match wanted {
                WantedFiles::File => Some([self.place.path.clone()].into()),
                WantedFiles::Selected(selection) => {
                    self.selected(&claim.version, selection, search).await
                }
                WantedFiles::Unstated => {
                    let examining =
                        self.lacking_for_client(&choice.candidates, takes_on_trust, search);
                    let all = Box::pin(examining).await;
                    for lacking in all {
                        choice.tell(lacking);
                    }
                    break;
                }
            };
            let lacking = match paths {
                Some(paths) => Some(
                    self.stock(claim, paths, takes_on_trust, search)
                        .await
                        .lacking
                        .len(),
                ),
                None => None,
            };
            choice.tell(lacking);
        }
        choice.meaning(key_of_place(&self.place.at(&self.place.revision, "")))
    }

    async fn selected(
        &self,
        commit: &str,
        selection: &Selection,
        search: SearchDepth,
    ) -> Option<BTreeSet<String>> {
        let mut paths = self.paths(commit, search).await?;
        paths.retain(|path| {
            let url = self.place.at(commit, path).url().ok();
            let rest = path.strip_prefix(&self.place.path);
            rest.zip(url)
                .is_some_and(|(rest, url)| selection.wants(rest, &url))
        });
        Some(paths)
    }

    /// How many files each of the `candidates` lacks for a caller that has not said what it wants.
    async fn lacking_for_client(
        &self,
        candidates: &[VersionClaim],
        takes_on_trust: bool,
        search: SearchDepth,
    ) -> Vec<Option<usize>> {
        let catalogue = Catalogue::of(&self.notes.node);
        let mut listings = Vec::new();
        for claim in candidates {
            listings.push(self.paths(&claim.version, search));
        }
        let listings = join_all(listings).await;
        // A commit without a listing may have any path that is known of the repository.
        let mut known: BTreeSet<_> = listings.iter().flatten().flatten().cloned().collect();
        for claim in candidates {
            known.extend(
                catalogue
                    .asked_files(self.place.at(&claim.version, ""))
                    .await,
            );
        }
        let is_folder = self.is_folder();
        if !is_folder {
            known.insert(self.place.path.clone());
        }
        let mut stocks = Vec::new();
        for (claim, listing) in candidates.iter().zip(&listings) {
            let mut paths = listing.as_ref().unwrap_or(&known).clone();
            // No program needs a README that it does not ask for.
            paths.retain(|path| {
                !name_resolution::is_description(path) || path.starts_with(&self.place.path)
            });
            stocks.push(self.stock(claim, paths, takes_on_trust, search));
        }
        let stocks = join_all(stocks).await;
        let mut all = Vec::new();
        for (lacking, listing) in name_resolution::lacking_of_usual(&stocks)
            .into_iter()
            .zip(listings)
        {
            let can_answer = listing.is_some() || !is_folder;
            all.push(can_answer.then_some(lacking));
        }
        all
    }

    /// Records that the hub has named `commit` for the branch.
    pub(super) async fn saw(&self, commit: &str) {
        let top = self.with_path("");
        let closure = self.closures(Reach::Here).await;
        let search = SearchDepth {
            closure,
            reach: Reach::Keepers,
            asks_members: false,
        };
        // The commit before a move, and the one that the branch has meant, for older releases. Their ages only
        // say that they came before it.
        let mut earlier = BTreeMap::new();
        let reading = Box::pin(async {
            let known = top.known(closure, Reach::Keepers).await;
            let claims = counting(&known);
            let mut meant = None;
            if let Some(last) = name_resolution::in_order(&claims)
                .first()
                .filter(|it| it.version != commit)
            {
                // The listing needs the hub, which may be about to fail, so it does not wait for the claim.
                let (listed, commit) = (top.clone(), commit.to_owned());
                self.notes.spawn(Box::pin(async move {
                    listed.list_once(&commit, search).await;
                }));
                meant = top
                    .choose(&claims, WantedFiles::Unstated, search)
                    .await
                    .map(|it| it.version);
                earlier.extend(meant.clone().map(|it| (it, 2_u64)));
                earlier.insert(last.version.clone(), 1);
            }
            (known, claims, meant)
        });
        let Some(claims) = top.claims().saw(commit, self.asked, reading).await else {
            return;
        };
        let mut texts = vec![claims];
        let mut commits = Vec::new();
        if !earlier.is_empty() {
            texts.push(plain(self.earlier_name(), &Vec::from_iter(&earlier)));
            commits.extend(earlier.into_keys());
        }
        texts.push(plain(
            self.branch_name(""),
            &NoteBody::Commit(commit.to_owned()),
        ));
        let listing = async {
            for commit in &commits {
                Box::pin(top.list_once(commit, search)).await;
            }
        };
        tokio::join!(self.topic.write(texts), listing);
    }

    /// Lists a commit that nobody has listed, because only that tells whether the cluster has all of it.
    pub(super) async fn list_once(&self, commit: &str, search: SearchDepth) -> Option<()> {
        if is_hash(commit)
            && self
                .listing(commit, search.closure, search.reach)
                .await
                .is_some()
        {
            return None;
        }
        let (request, asked) = (self.request(&self.place.at(commit, ""))?, Instant::now());
        let read = request.for_source(Extent::Probe, Vec::new());
        let listed = self.notes.node.sources().source().list(&read, None).await;
        if let Err(failure) = &listed
            && self.notes.is_denial(&request, &self.place, failure, asked)
        {
            self.close().await;
        }
        let tree = Tree::of_page(&listed.ok()?)?;
        self.topic
            .write_answer(self.tree_texts(commit, &tree).await, asked)
            .await;
        Some(())
    }

    /// The notes with which a job says that the place is at `commit`.
    pub(super) async fn claim_for_job(&self, commit: &str) -> Vec<(String, String)> {
        let name = self.branch_name(&self.place.path);
        let mut texts = vec![plain(name, &NoteBody::Commit(commit.to_owned()))];
        if self.is_branch() {
            let known = self.known(RefusalCutoff::default(), Reach::Keepers).await;
            texts.extend(self.claims().for_job(&known, commit));
        }
        texts
    }

    /// The notes of those files in the `tree` of `commit` that are noted with the same digest at another commit.
    /// Clients do not ask again for a file that they have, and a listing alone does not show that anybody may read it.
    pub(super) async fn unchanged(&self, commit: &str, tree: &Tree) -> Vec<(String, String)> {
        let (mut branch, mut texts) = (self.clone(), Vec::new());
        if is_hash(&self.place.revision) {
            let usual = self.place.hub.default_revision();
            usual.clone_into(&mut branch.place.revision);
        }
        let closure = self.closures(Reach::Here).await;
        let mut known =
            name_resolution::in_order(&counting(&branch.known(closure, Reach::Here).await));
        known.retain(|it| it.version != commit);
        let name = format!("unchanged {commit} {}", self.place.path);
        if known.is_empty() || !self.is_news(&name, "") {
            return texts;
        }
        let closure = self.closures(Reach::Keepers).await;
        for item in &tree.items {
            let at = self.with_path(&format!("{}{}", self.place.path, item.path));
            for other in &known {
                let noted = self
                    .topic
                    .find(&at.file_name(&other.version), Reach::Here)
                    .await;
                if let Some((Some(mut file), is_held)) =
                    at.file_at(&other.version, closure, Reach::Here).await
                    && (is_held || noted.youngest.is_some())
                    && file.digest.is_some()
                    && file.digest == item.tag
                {
                    commit.clone_into(&mut file.revision);
                    texts.push(text(at.file_name(commit), &NoteBody::File(file)));
                    break;
                }
            }
        }
        texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_past_keeps_its_bytes() {
        let earlier = plain_commits(&Note::new(r#"[["a",1500],["b",2]]"#.to_owned()));
        let found: Vec<_> = earlier
            .iter()
            .map(|it| (it.0.as_str(), it.1.age.as_millis()))
            .collect();
        assert_eq!(found, [("a", 1500), ("b", 2)]);
    }
}
