//! Orders the versions of a file that has copies for several credentials.
//!
//! A caller to which the source gives another version than the cached one gets a task of its own. The source may answer
//! callers differently, or the file may have changed for all. So the other copies need a new confirmation, once for each
//! new version.

use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_http::ExpiringMap;
use dfnode_tracker::{TaskId, VersionId};

/// The limit on remembered tasks, and on files. The oldest go first.
const MAX_ENTRIES: usize = 4096;

/// The versions that callers have got. A file is named by its task without a credential.
pub(super) struct VersionsByCredential {
    /// The last version of each task.
    given: ExpiringMap<TaskId, VersionId>,
    /// The version of each file that was last new to one of its tasks, and when.
    newest: ExpiringMap<TaskId, (VersionId, Now)>,
}

impl VersionsByCredential {
    pub(super) const fn new() -> Self {
        Self {
            given: ExpiringMap::with_limit(Duration::MAX, MAX_ENTRIES),
            newest: ExpiringMap::with_limit(Duration::MAX, MAX_ENTRIES),
        }
    }

    /// Notes that a caller gets a confirmed `version` of `file` from `task`.
    pub(super) fn note(&self, now: Now, file: TaskId, task: TaskId, version: VersionId) {
        let has_copies = task != file || self.newest.has(&file);
        if has_copies && self.given.get(&task) != Some(version) {
            self.given.insert(task, version);
            self.newest.insert(file, (version, now));
        }
    }

    /// When a caller first got the newest version of `file`, if that is another than `version`.
    pub(super) fn last_other_than(&self, file: TaskId, version: VersionId) -> Option<Now> {
        let (newest, at) = self.newest.get(&file)?;
        (newest != version).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_version_outdates_the_other_copies() {
        let [file, own] = [1, 2].map(|it| TaskId::from_bytes([it; 32]));
        let [old, new] = [1, 2].map(|it| VersionId::from_bytes([it; 32]));
        let (copies, at) = (VersionsByCredential::new(), Now::from_micros);
        copies.note(at(1), file, file, old);
        assert_eq!(copies.last_other_than(file, new), None);
        for time in [2, 3] {
            copies.note(at(time), file, own, new);
        }
        assert_eq!(copies.last_other_than(file, old), Some(at(2)));
        for (time, task, version) in [(4, file, old), (5, own, new), (6, file, old)] {
            copies.note(at(time), file, task, version);
        }
        assert_eq!(copies.last_other_than(file, new), Some(at(4)));
        assert_eq!(copies.last_other_than(file, old), None);
    }
}
