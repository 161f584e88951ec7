//! Lists a commit from what a client has been told.
//!
//! The hub may fail before the node has listed a commit that a client has loaded. That client's description of the
//! repository names the paths, and the notes of the files have the rest. If one of those is missing, the commit has no
//! listing, because clients store the lengths and digests that they are given.

use std::sync::Arc;

use dfnode_node::notes::Reach;
use dfnode_source::hubs::is_hash;

use super::anonymous_refusals::RefusalCutoff;
use super::{NoteBody, Repository, text};
use crate::catalogue::notes::folder_listing::{Item, Tree};

/// The kind of tree that has only paths.
const PATHS: &str = "paths";
/// A longer description may leave files out.
const MAX_DESCRIBED_FILES: usize = 1000;

const fn is_complete(paths: &Tree) -> bool {
    matches!(paths.items.len(), 1..=MAX_DESCRIBED_FILES)
}

impl Repository {
    /// Notes the `paths` that the description of the repository names for `commit`.
    #[dfnode_base::compiled_once]
    pub async fn write_paths(&self, commit: &str, paths: Vec<String>) {
        let items = paths.into_iter().map(|it| Item::new(it, None, None));
        let paths = Tree::new(items.collect());
        if is_hash(commit) && is_complete(&paths) {
            let texts = vec![text(format!("{PATHS} {commit} "), &paths)];
            self.write(texts, None).await;
        }
    }

    /// Like [`Self::listing`], but the description counts if the hub has given no listing.
    pub(super) async fn any_listing(
        &self,
        commit: &str,
        closure: RefusalCutoff,
        reach: Reach,
    ) -> Option<(Arc<Tree>, &str)> {
        let listing = self.listing(commit, closure, reach).await;
        if listing.is_some() || !is_hash(commit) {
            return listing;
        }
        match Box::pin(self.described(commit, closure, Reach::Here)).await {
            // A file's note often does not exist, so a wide search would ask every member for it.
            None if reach != Reach::Here => {
                Box::pin(self.described(commit, closure, Reach::Keepers)).await
            }
            found => found,
        }
    }

    async fn described(
        &self,
        commit: &str,
        closure: RefusalCutoff,
        reach: Reach,
    ) -> Option<(Arc<Tree>, &str)> {
        let found = self.tree(PATHS, commit, closure, reach).await;
        // A member may have written it.
        let (paths, rest) = found.filter(|it| is_complete(&it.0))?;
        let name = |item: &Item| self.with_path(&item.path).file_name(commit);
        let names: Vec<_> = paths.items.iter().map(name).collect();
        let notes = self.topic.find_all(&names, reach).await;
        let mut tree = Tree::clone(&paths);
        for (item, found) in tree.items.iter_mut().zip(notes) {
            let NoteBody::File(file) = self.record(found.youngest, closure.files).await? else {
                return None;
            };
            (item.length, item.tag) = (Some(file.length?), Some(file.digest?));
        }
        Some((Arc::new(tree), rest))
    }
}
