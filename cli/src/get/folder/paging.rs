//! Plans the download of a store's folder round by round, while its files are already coming.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use dfnode_content::Selection;
use dfnode_content::safe_output_path::Destination;
use dfnode_node::get::GetError;
use futures::FutureExt as _;

use super::listing_comparison::{MERGED, folded};
use super::plan::Plan;
use crate::exit::ExitError;
use crate::get::context::CommandContext;
use crate::interrupt::interrupted;

/// The bits of a name's hash that tell apart the spellings of one [folded] name.
const SPELLING_MASK: u64 = (1 << 24) - 1;

/// The rest of a folder's listing.
#[derive(Debug)]
pub(in crate::get) struct RemainingPages<'a> {
    rounds: dfnode_content::PagedListing<'a>,
    selection: &'a Selection,
    folder: Destination,
    /// The hash of each output so far, and that of its URL. It is all that stays of a round.
    names: BTreeMap<u64, u32>,
    /// Whether the output was there before, and every file so far could be planned.
    may_have_unlisted: bool,
}

fn hash(path: &Path) -> u64 {
    let of = |bytes: &[u8]| {
        let first = blake3::hash(bytes).as_bytes().first_chunk().copied();
        first.map_or(0, u64::from_le_bytes)
    };
    let spelling = of(path.as_os_str().as_encoded_bytes());
    of(folded(path).as_bytes()) & !SPELLING_MASK | spelling & SPELLING_MASK
}

/// Whether the file system has a file at `path`, and takes another spelling of its name for the same file.
fn is_taken(path: &Path, top: &Path) -> bool {
    let id = |path: &Path| {
        fs::symlink_metadata(path)
            .map(|it| (it.dev(), it.ino()))
            .ok()
    };
    let inside = path.strip_prefix(top).unwrap_or(path);
    let others = [folded(inside), inside.to_string_lossy().to_uppercase()];
    let mut others = others.iter().map(|it| top.join(it)).filter(|it| it != path);
    id(path).is_some_and(|own| others.any(|other| id(&other) == Some(own)))
}

impl<'a> RemainingPages<'a> {
    /// Returns `None` if the first round was all.
    pub(in crate::get) fn after(
        rounds: dfnode_content::PagedListing<'a>,
        selection: &'a Selection,
        folder: Destination,
    ) -> Option<Self> {
        (!rounds.has_ended()).then(|| Self {
            rounds,
            selection,
            may_have_unlisted: folder.path.exists(),
            folder,
            names: BTreeMap::new(),
        })
    }

    pub(in crate::get) const fn has_ended(&self) -> bool {
        self.rounds.has_ended()
    }

    /// Whether the output may have files that the source does not list, and [`Self::has`] can tell.
    pub(in crate::get) const fn may_have_unlisted(&self) -> bool {
        self.may_have_unlisted
    }

    /// Whether a round has had this output.
    pub(in crate::get) fn has(&self, path: &Path) -> bool {
        self.names.contains_key(&hash(path))
    }

    /// Takes out of a round the files that would replace those of earlier rounds, whose downloads have ended. A
    /// store may list an object again, which is no fault.
    pub(in crate::get) fn admit(&mut self, plan: &mut Plan) {
        let mut hashes = Vec::new();
        plan.items.retain(|path, item| {
            let own = hash(path);
            let mut alike = self.names.range(own & !SPELLING_MASK..=own | SPELLING_MASK);
            let [a, b, c, d, ..] = *blake3::hash(item.entry.url.as_str().as_bytes()).as_bytes();
            let url = u32::from_le_bytes([a, b, c, d]);
            let why = if self.names.get(&own) == Some(&url) {
                return false;
            } else if self.names.contains_key(&own) {
                "another entry of the listing would be saved under the same name"
            } else if alike.next().is_some() && is_taken(path, &self.folder.path) {
                MERGED
            } else {
                hashes.push((own, url));
                return true;
            };
            plan.missing
                .push((item.base, path.clone(), anyhow!(why).into()));
            false
        });
        self.names.extend(hashes);
        self.may_have_unlisted &= plan.missing.is_empty();
    }

    /// Lists the round after `plan`, if there is one.
    pub(in crate::get) async fn next(
        &mut self,
        shared: &CommandContext,
        plan: &Plan,
        limit: Duration,
    ) -> Result<Option<Plan>, ExitError> {
        if self.has_ended() {
            return Ok(None);
        }
        let listing = plan.following(shared, &mut self.rounds, self.selection, &self.folder);
        let limited = tokio::time::timeout(limit, listing.boxed());
        let ended = shared.stop.run_until_cancelled(limited).await;
        let listed = ended.ok_or_else(interrupted)?;
        listed.map_err(|_| GetError::Timeout)?.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_name_have_neighbouring_hashes() {
        let [one, other, third] = ["d/File", "D/file.", "d/file2"].map(|it| hash(Path::new(it)));
        assert_ne!(one, other);
        assert_eq!(one | SPELLING_MASK, other | SPELLING_MASK);
        assert_ne!(one | SPELLING_MASK, third | SPELLING_MASK);
    }

    #[test]
    fn only_the_same_file_takes_a_name() {
        let folder = tempfile::tempdir().unwrap();
        let [own, other] = ["File", "file"].map(|name| folder.path().join(name));
        fs::write(&other, "one").unwrap();
        assert!(!is_taken(&own, folder.path()));
        fs::write(&own, "two").unwrap();
        assert!(!is_taken(&own, folder.path()));
        fs::remove_file(&own).unwrap();
        fs::hard_link(&other, &own).unwrap();
        assert!(is_taken(&own, folder.path()));
    }
}
