//! Decides whether a commit that this host has loaded outranks the earlier one of a job.

use dfnode_node::notes::Reach;

use super::{FILES, Repository};
use crate::catalogue::Catalogue;
use crate::catalogue::notes::topic::Closure;

/// A job with more files always outranks a later commit, because each request would have to look at them all.
const MAX_COMPARED: usize = 256;

impl Repository {
    /// Whether this host has asked for each file that a job holds of the commit `pinned`, as far as the `later` one has
    /// it, and still has the changed and new files that it has asked for.
    pub(super) async fn has_replaced(&self, pinned: &str, later: &str, closure: Closure) -> bool {
        let catalogue = Catalogue::of(&self.notes.node);
        let lacking = catalogue.lacking_files(self.place.at(later, "")).await;
        // Each path, and whether the job holds it.
        let paths = match self.tree((FILES, pinned), closure, Reach::Here).await {
            Some((tree, rest)) => {
                let folder = self.place.path.strip_suffix(rest).unwrap_or_default();
                let held = tree.items.iter().filter(|it| it.held);
                let new = lacking.iter().filter(|it| {
                    it.strip_prefix(folder)
                        .is_some_and(|path| tree.get(path).is_none())
                });
                held.map(|it| (format!("{folder}{}", it.path), true))
                    .chain(new.map(|path| (path.clone(), false)))
                    .take(MAX_COMPARED + 1)
                    .collect()
            }
            None => vec![(self.place.path.clone(), true)],
        };
        if paths.len() > MAX_COMPARED {
            return false;
        }
        let mut file = self.clone();
        for (path, is_held) in paths {
            file.place.path = path;
            let noted = self.topic.find(&file.file_name(later), Reach::Here).await;
            let is_missing = if noted.own.is_none() {
                is_held
                    && !matches!(
                        file.file_at(later, closure, Reach::Here).await,
                        Some((None, _))
                    )
            } else if lacking.contains(&file.place.path) {
                let digest = file.digest_at(later, closure).await;
                digest.is_some() && digest != file.digest_at(pinned, closure).await
            } else {
                false
            };
            if is_missing {
                return false;
            }
        }
        true
    }

    /// Returns `None` for an empty file, which needs no holder.
    async fn digest_at(&self, commit: &str, closure: Closure) -> Option<String> {
        let (file, _) = self.file_at(commit, closure, Reach::Here).await?;
        file.filter(|it| it.length != Some(0))?.digest
    }
}
