//! What commands have acknowledged, and which of those copies the faults themselves have destroyed.

use std::collections::{BTreeMap, BTreeSet};

use super::story::Share;

/// The number of versions that a name keeps.
const KEPT_VERSIONS: usize = 3;

#[derive(Debug, Clone, Copy)]
pub(super) enum Subject {
    Share(Share),
    /// One of the source's folders.
    Pin(u64),
}

/// Where a host has the bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Cache,
    UsersFile(u64),
    /// The user has deleted the file, and perhaps only the daemon's descriptor keeps it.
    DeletedFile,
}

#[derive(Debug)]
pub(super) struct Promise {
    pub(super) subject: Subject,
    /// The share's address, or the folder's URL.
    pub(super) url: String,
    /// The acknowledged copies that the faults have spared, by host.
    pub(super) copies: BTreeMap<usize, Place>,
    /// The number of destroyed copies on other hosts. Each may have taken over from an acknowledged one.
    pub(super) lost_successors: usize,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// Those that nobody has tried to end. A command that fails may still take effect.
    pub(super) promises: Vec<Promise>,
    /// Every share that was tried, in order.
    attempts: Vec<Share>,
    /// The hosts that may have missed an earlier version of a name, for a restored folder or a wrong clock.
    pub(super) confused: BTreeSet<usize>,
}

impl Ledger {
    pub(super) fn due(&self) -> impl Iterator<Item = &Promise> {
        let all = self.promises.iter();
        all.filter(|it| it.copies.len() > it.lost_successors)
    }

    /// Notes that `new` may replace a share of the same content, or the oldest version of its name.
    pub(super) fn attempt(&mut self, new: Share) {
        self.attempts.push(new);
        self.end_shares(|it| (it.host, it.name, it.content) == (new.host, new.name, new.content));
        let versions = self.attempts.iter().rev().filter(|it| it.name == new.name);
        let keep = versions.clone().find_map(|it| it.keep);
        let dropped = versions
            .map(|it| it.path)
            .nth(keep.unwrap_or(KEPT_VERSIONS));
        if let (Some(_), Some(dropped)) = (new.name, dropped) {
            let is_unordered = self.confused.contains(&new.host);
            self.end_shares(|it| it.name == new.name && (is_unordered || it.path <= dropped));
        }
    }

    /// Drops the versions that a host's `log` says have made room for a later one.
    pub(super) fn end_for_room(&mut self, log: &str) {
        self.promises.retain(|promise| {
            let Subject::Share(share) = &promise.subject else {
                return true;
            };
            let has_later = self
                .attempts
                .iter()
                .any(|it| it.name == share.name && it.path > share.path);
            let name = share.name().unwrap_or_default();
            !(has_later && log.contains(&format!("{} of {name} to make room", promise.url)))
        });
    }

    /// Whether the share's name must mean this version.
    pub(super) fn is_newest(&self, share: &Share) -> bool {
        let mut versions = self.attempts.iter().filter(|it| it.name == share.name);
        let is_ordered = !self.confused.contains(&share.host);
        versions.all(|it| it.path == share.path || (is_ordered && it.path < share.path))
    }

    pub(super) fn end_shares(&mut self, is_meant: impl Fn(&Share) -> bool) {
        self.promises
            .retain(|it| !matches!(&it.subject, Subject::Share(share) if is_meant(share)));
    }

    pub(super) fn end_pin(&mut self, folder: u64) {
        self.promises
            .retain(|it| !matches!(it.subject, Subject::Pin(pinned) if pinned == folder));
    }

    /// Moves a host's copies from one place to another, or with `None` destroys them.
    pub(super) fn shift(&mut self, host: usize, from: Place, to: Option<Place>) {
        for Promise { copies, .. } in &mut self.promises {
            if copies.get(&host) == Some(&from) {
                copies.remove(&host);
                copies.extend(to.map(|place| (host, place)));
            }
        }
    }
}
