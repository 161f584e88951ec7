//! Finds out which files of a commit the cluster can serve.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_node::get::Fetch;
use dfnode_node::notes::Reach;
use dfnode_node::ops::SoughtTask;
use dfnode_source::hubs::{File, HubPath};

use super::anonymous_refusals::RefusalCutoff;
use super::{FILES, NoteBody, Repository, WantedFiles};
use crate::Selection;
use crate::catalogue::Catalogue;
use crate::catalogue::name_resolution::{Availability, VersionClaim};
use crate::catalogue::notes::folder_listing::folders_of;

/// How far a search goes.
#[derive(Clone, Copy)]
pub(super) struct SearchDepth {
    pub(super) closure: RefusalCutoff,
    /// Who is asked for notes.
    pub(super) reach: Reach,
    /// Whether members are asked which files they have.
    pub(super) asks_members: bool,
}

impl Repository {
    /// The paths in the listing of `commit` around the place. That of a folder whose files are not listed ends in `/`.
    pub(super) async fn paths(
        &self,
        commit: &str,
        search: SearchDepth,
    ) -> Option<BTreeSet<String>> {
        let (tree, rest) = self
            .any_listing(commit, search.closure, search.reach)
            .await?;
        let folder = self.place.path.strip_suffix(rest)?;
        Some(
            tree.items
                .iter()
                .map(|it| format!("{folder}{}", it.path))
                .collect(),
        )
    }

    /// Sorts `paths` by whether the cluster has their bytes, and a note that lets it serve them.
    ///
    /// If some members cannot be asked, pinned files count as available. A name without a pin also `takes_on_trust` the
    /// files of preheats, and those that only other hosts have asked for.
    pub(super) async fn stock(
        &self,
        claim: &VersionClaim,
        paths: BTreeSet<String>,
        takes_on_trust: bool,
        search: SearchDepth,
    ) -> Availability {
        let commit = claim.version.as_str();
        let mut stock = Availability::default();
        // Each file, and whether it counts as available if some members cannot be asked.
        let mut files = BTreeMap::new();
        let mut unknown = Vec::new();
        let mut names = Vec::new();
        for path in paths {
            let at = self.with_path(&path);
            let is_pinned = claim.is_pinned && at.is_pinned(commit).await;
            if is_pinned {
                stock.pinned.insert(path.clone());
            }
            match at.file_at(commit, search.closure, Reach::Here).await {
                Some((Some(file), is_held)) => {
                    let found = self.topic.find(&at.file_name(commit), Reach::Here).await;
                    let is_of_member = found.own.is_none() && found.youngest.is_some();
                    files.insert(
                        path,
                        (
                            file,
                            is_pinned || takes_on_trust && (is_held || is_of_member),
                        ),
                    );
                }
                Some((None, _)) => {}
                None => {
                    names.push(at.file_name(commit));
                    unknown.push(path);
                }
            }
        }
        // Most of these notes do not exist, so a wide search would ask every member for each.
        let reach = if search.reach == Reach::Wide {
            Reach::Keepers
        } else {
            search.reach
        };
        let notes = self.topic.find_all(&names, reach).await;
        for (path, found) in unknown.into_iter().zip(notes) {
            match self.record(found.youngest, search.closure.files).await {
                Some(NoteBody::File(file)) => _ = files.insert(path, (file, takes_on_trust)),
                Some(NoteBody::Absent) => {}
                Some(_) | None => _ = stock.lacking.insert(path),
            }
        }
        let mut sought = Vec::new();
        for (path, (file, _)) in &files {
            sought.push(self.with_path(path).tasks_of(file).await);
        }
        let found = self.topic.find_files(&sought, search.asks_members).await;
        for ((path, (file, is_promised)), is_there) in files.into_iter().zip(found) {
            // An empty file needs no holder.
            if file.length == Some(0) || is_there.unwrap_or(is_promised) {
                stock.available.insert(path);
                stock.bytes = stock.bytes.saturating_add(file.length.unwrap_or(0));
            } else {
                stock.lacking.insert(path);
            }
        }
        stock
    }

    /// Whether a pin has the file at the place.
    pub(super) async fn is_pinned(&self, commit: &str) -> bool {
        let folders: Vec<_> = folders_of(&self.place.path).collect();
        for (folder, rest) in folders {
            let name = format!("{FILES} {commit} {folder}");
            for note in self.topic.find(&name, Reach::Here).await.of_pins {
                let tree = self.notes.tree(&self.topic, &note).await;
                if tree.is_some_and(|tree| tree.get(rest).is_some_and(|it| it.held)) {
                    return true;
                }
            }
        }
        !self
            .topic
            .find(&self.file_name(commit), Reach::Here)
            .await
            .of_pins
            .is_empty()
    }

    /// Whether a cache has the `file` at the place. `None` if only members that cannot be asked may have it.
    pub(crate) async fn is_in_cluster(&self, file: &File) -> Option<bool> {
        if file.length == Some(0) {
            return Some(true);
        }
        let sought = [self.tasks_of(file).await];
        self.topic.find_files(&sought, true).await.pop()?
    }

    /// Whether this host has all that the folder at the place would mean, if that is listed.
    pub(crate) async fn is_here(&self) -> Option<bool> {
        let all = Selection::default();
        let search = SearchDepth {
            closure: self.closures(Reach::Keepers).await,
            reach: Reach::Keepers,
            asks_members: false,
        };
        let meaning = Box::pin(self.would_mean(WantedFiles::Selected(&all))).await?;
        let mut paths = self.paths(&meaning.version, search).await?;
        paths.retain(|path| path.starts_with(&self.place.path));
        let claim = VersionClaim::after(&[], &meaning.version);
        let stock = Box::pin(self.stock(&claim, paths, false, search)).await;
        Some(stock.lacking.is_empty() && !stock.available.is_empty())
    }

    async fn tasks_of(&self, file: &File) -> Vec<SoughtTask> {
        let Some(Ok(fetch)) = self
            .request(&self.place)
            .map(|it| it.pinned_to(&self.place, file))
        else {
            return Vec::new();
        };
        let tasks = Box::pin(Catalogue::of(&self.notes.node).tasks_for(fetch)).await;
        tasks.into_iter().map(|task| (task, None)).collect()
    }

    /// The caller's request for `place`, without its login.
    pub(super) fn request(&self, place: &HubPath) -> Option<Fetch> {
        let mut fetch = Fetch::new(place.url().ok()?).with_allowlist(self.allowlist.clone());
        fetch.cacert = self.roots.as_deref().map(<[u8]>::to_vec);
        Some(fetch)
    }
}
