//! Callers whose user id is not mapped into the node's user namespace.
//!
//! In a user namespace, such as a rootless container, all unmapped users appear with the overflow id (`nobody`). They
//! must not see each other's private tasks, so each connection gets a synthetic id.

use std::fs;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use dfnode_api::get::Caller;

/// Holds the id that the kernel reports for unmapped users.
const NOBODY: &str = "/proc/sys/kernel/overflowuid";
/// Lists the user ids that are mapped into this namespace.
const KNOWN_USERS: &str = "/proc/self/uid_map";
/// Ids that no system gives to users.
const IDS: Range<u32> = 0xF000_0000..0xFFFF_0000;

/// Assigns synthetic ids to unmapped callers.
#[derive(Debug)]
pub(super) struct SyntheticUids {
    /// The overflow id, or `None` if all users are mapped.
    nobody: Option<u32>,
    next: AtomicU32,
}

impl SyntheticUids {
    /// Reads the mapping of this process's user namespace.
    pub(super) fn here() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        Self::of(&read(KNOWN_USERS), &read(NOBODY))
    }

    fn of(known_users: &str, nobody: &str) -> Self {
        let everybody = ["0", "0", "4294967295"];
        let knows_everybody = known_users.split_whitespace().eq(everybody);
        Self {
            nobody: nobody.trim().parse().ok().filter(|_| !knows_everybody),
            next: AtomicU32::new(0),
        }
    }

    /// Returns a mapped caller unchanged, and a new synthetic id for an unmapped one.
    pub(super) fn identify(&self, caller: Caller) -> Caller {
        if self.nobody != Some(caller.uid) {
            return caller;
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Caller {
            uid: IDS.start + number % (IDS.end - IDS.start),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmapped_users_get_distinct_ids() {
        let [nobody, user] = [65_534, 1000].map(|uid| Caller { uid });
        let host = SyntheticUids::of("         0          0 4294967295\n", "65534\n");
        assert_eq!(host.identify(nobody), nobody);
        let container = SyntheticUids::of("0 1000 1\n1 100000 65536\n", "65534\n");
        assert_eq!(container.identify(user), user);
        let [one, other] = [0, 1].map(|_| container.identify(nobody));
        assert!(one != other && one != nobody && other != nobody);
    }
}
