//! Refuses a volume that cannot fit. It would empty the cache at each of the kubelet's attempts.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_node::internal_api::AllowedContentLocation;
use dfnode_node::store::{Store, TaskSummary};
use dfnode_tracker::{Digest, TaskId};
use dfnode_view::size;

pub(super) const ROOM_ADVICE: &str =
    "raise cache-size, free some of the disk, or select files with the attribute `include`";

/// The listed files of each length, by their tags or else their names. Equal tags may be one file of the cache.
#[derive(Default)]
pub(super) struct FilesByLength(BTreeMap<u64, BTreeSet<String>>);

impl FilesByLength {
    pub(super) fn add(&mut self, length: u64, tag: &str) {
        self.0.entry(length).or_default().insert(tag.to_owned());
    }

    /// Fails with the end of a sentence about the volume. In doubt it succeeds. Blocking.
    pub(super) fn check(&self, store: &Store) -> Result<(), String> {
        let each = self
            .0
            .iter()
            .map(|(length, tags)| length.saturating_mul(tags.len() as u64));
        let (bytes, most) = (each.fold(0, u64::saturating_add), store.most_bytes());
        if bytes <= most.saturating_sub(store.stats().used_bytes) {
            return Ok(());
        }
        let holds = store.holds();
        let mut held: BTreeSet<_> = holds
            .iter()
            .flat_map(|it| it.tasks.iter().copied())
            .collect();
        held.retain(|task| store.has_whole(*task, AllowedContentLocation::OwnCopy));
        let held = held.into_iter().filter_map(|task| store.summary(task));
        let others = held.filter(|it| !self.may_have(it)).map(|it| it.bytes);
        let most = most.saturating_sub(others.sum());
        if bytes > most {
            return Err(format!(
                "has {}, but this host's cache can take at most {} beside its pins, shares and volumes; {ROOM_ADVICE}",
                size(bytes),
                size(most)
            ));
        }
        Ok(())
    }

    /// Versions of a model have files of equal lengths, but a hub lists their digests.
    fn may_have(&self, stored: &TaskSummary) -> bool {
        let digest = stored.about.digest.as_ref();
        let digest = digest.filter(|it| TaskId::of_digest(it) == stored.task);
        self.0.get(&stored.bytes).into_iter().flatten().any(|tag| {
            let listed = format!("sha256:{tag}").parse::<Digest>().ok();
            digest
                .zip(listed)
                .is_none_or(|(own, listed)| *own == listed)
        })
    }
}
