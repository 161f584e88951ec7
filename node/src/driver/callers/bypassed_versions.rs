//! Remembers the versions that callers got past the cache, so that no outage or restart brings older ones back.
//!
//! A direct download or a relayed response is not cached, so the node remembers its version and time, for 4,096 files,
//! and gives out no unconfirmed version that may be older. A crash loses the entries since its start.
//! Unlike an entry of [`crate::bypassed_versions`], one of these can fail a caller, so it needs the exact task and version.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dfnode_base::private_file;
use dfnode_store::SteadyClock;
use dfnode_tracker::{TaskId, VersionId};
use tokio::time::Instant;
use tracing::warn;

/// Keeps the list across a restart, as a JSON array of [`SavedVersion`]. A crash loses what came after the start.
const FILE: &str = "direct";
/// Maximum number of remembered tasks. The oldest goes first.
const MAX_TASKS: usize = 4096;
const MAX_FILE_BYTES: u64 = 512 * MAX_TASKS as u64;

/// A task, its version, and when the source named that, by the store's clock.
type SavedVersion = (TaskId, VersionId, u64);

/// The last version of each task that a direct download delivered, and when the source named it.
pub(super) struct BypassedVersions {
    path: PathBuf,
    clock: SteadyClock,
    versions: BTreeMap<TaskId, (VersionId, Instant)>,
    is_saved: bool,
}

impl BypassedVersions {
    /// Reads the list from the data folder. A missing or damaged file counts as empty. Blocking.
    pub(super) fn load(data: &Path, clock: SteadyClock) -> Self {
        let path = data.join(FILE);
        let text = private_file::read(&path, MAX_FILE_BYTES).unwrap_or_default();
        let saved: Vec<SavedVersion> = serde_json::from_str(&text).unwrap_or_default();
        let versions = saved.into_iter().filter_map(|(task, version, time)| {
            let age = clock.age_of(time);
            Some((task, (version, Instant::now().checked_sub(age)?)))
        });
        Self {
            path,
            clock,
            versions: versions.take(MAX_TASKS).collect(),
            is_saved: true,
        }
    }

    /// Writes the list if it has changed. Blocking.
    pub(super) fn save(&self) {
        if self.is_saved {
            return;
        }
        let saved = self
            .versions
            .iter()
            .map(|(task, (version, named))| (*task, *version, self.clock.before(named.elapsed())));
        let text = serde_json::to_vec(&saved.collect::<Vec<SavedVersion>>()).map_err(Into::into);
        if let Err(error) = text.and_then(|text| private_file::replace(&self.path, &text)) {
            warn!(path = %self.path.display(), %error, "cannot save the versions of direct downloads");
        }
    }

    pub(super) fn add(&mut self, task: TaskId, version: VersionId, named: Instant) {
        let known = self.versions.entry(task).or_insert((version, named));
        if known.1 < named {
            *known = (version, named);
        }
        self.is_saved = false;
        if self.versions.len() > MAX_TASKS
            && let Some((&oldest, _)) = self.versions.iter().min_by_key(|(_, (_, named))| named)
        {
            self.versions.remove(&oldest);
        }
    }

    /// The task's last version, and how long ago the source named it.
    pub(super) fn last(&self, task: TaskId) -> Option<(VersionId, Duration)> {
        let (version, named) = self.versions.get(&task)?;
        Some((*version, named.elapsed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(number: usize) -> TaskId {
        TaskId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes())
    }

    #[test]
    fn the_newest_versions_survive_a_restart() {
        let data = tempfile::tempdir().unwrap();
        let (old, new) = (
            VersionId::from_bytes([1; 32]),
            VersionId::from_bytes([255; 32]),
        );
        let (minute, now) = (Duration::from_mins(1), Instant::now());
        let clock = SteadyClock::load(data.path());
        let mut bypassed = BypassedVersions::load(data.path(), clock);
        bypassed.add(task(0), old, now - 2 * minute);
        (1..=MAX_TASKS).for_each(|number| bypassed.add(task(number), new, now - minute));
        bypassed.add(task(1), old, now - 2 * minute);
        bypassed.save();
        let loaded = BypassedVersions::load(data.path(), clock);
        assert_eq!(loaded.versions.len(), MAX_TASKS);
        assert_eq!(loaded.last(task(0)), None);
        let (version, age) = loaded.last(task(1)).unwrap();
        assert!(version == new && age > minute / 2, "{version} {age:?}");
    }
}
