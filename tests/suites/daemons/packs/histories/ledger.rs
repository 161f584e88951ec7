//! Notes what the store has held for whom, and judges each file of a download by that alone:
//!
//! 1. A caller gets only a version that the store had while the download ran, or any of its versions during an outage.
//! 2. The store has let that caller read this version: during the download, or during an earlier one on that host since
//!    its start. A version that was once public may also go to a caller without a key, and to anybody during an outage.
//! 3. Nobody gets a blocked file.
//! 4. While the store answers, a caller gets each other file that it could read throughout the download.
//!
//! A history is too short to see an authorization expire.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::HOSTS;

/// With this length, the folder has three packs.
const BYTES: usize = 12_000;

/// The id of a caller's key, if it has one.
pub(super) type User = Option<&'static str>;
/// An object without readers is public.
pub(super) type Readers = &'static [&'static str];

/// The content of a version. Most versions have the same length.
pub(super) fn bytes_of(version: usize) -> Vec<u8> {
    let mut content = format!("<version {version}>").into_bytes();
    content.resize(BYTES + usize::from(version.is_multiple_of(5)), b'.');
    content
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Object {
    /// No two files share a version. A deleted file has none.
    pub(super) version: Option<usize>,
    pub(super) readers: Readers,
}

impl Object {
    fn admits(self, user: User) -> bool {
        self.version.is_some()
            && (self.readers.is_empty() || user.is_some_and(|it| self.readers.contains(&it)))
    }
}

/// One download.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) host: usize,
    pub(super) user: User,
    /// The numbers of the files that it wants.
    pub(super) files: Range<usize>,
    pub(super) output: String,
    /// The [time](Ledger::now) at which it began.
    pub(super) began: usize,
}

struct Change {
    file: usize,
    object: Object,
    /// A moment just after the store has made it.
    made: Instant,
}

#[derive(Default)]
pub(super) struct Ledger {
    changes: Vec<Change>,
    pub(super) blocked: BTreeSet<usize>,
    /// The versions that the store may have given to each user on each host.
    pub(super) authorized: [BTreeSet<(User, usize)>; HOSTS],
    pub(super) is_down: bool,
}

impl Ledger {
    /// The number of changes so far.
    pub(super) const fn now(&self) -> usize {
        self.changes.len()
    }

    pub(super) fn note(&mut self, file: usize, object: Object) {
        let made = Instant::now();
        self.changes.push(Change { file, object, made });
    }

    /// What a file was at the time `began` and afterwards, the latest first.
    pub(super) fn since(&self, file: usize, began: usize) -> Vec<Object> {
        let (earlier, later) = self.changes.split_at(began);
        let first = earlier.iter().rfind(|it| it.file == file);
        let later = later.iter().rev().filter(|it| it.file == file);
        later.chain(first).map(|it| it.object).collect()
    }

    pub(super) fn present(&self, file: usize) -> Object {
        self.since(file, self.now())[0]
    }

    /// The longest `max-age` for which the rule for versions allows only the present version.
    pub(super) fn age(&self, file: usize) -> Duration {
        let last = self.changes.iter().rfind(|it| it.file == file);
        last.unwrap().made.elapsed()
    }

    /// Notes what the store may have given to a call that has ended.
    pub(super) fn authorize(&mut self, call: &Call) {
        for file in call.files.clone().filter(|_| !self.is_down) {
            let objects = self.since(file, call.began).into_iter();
            let versions = objects.filter(|it| it.admits(call.user));
            let grants = versions.filter_map(|it| Some((call.user, it.version?)));
            self.authorized[call.host].extend(grants);
        }
    }

    /// Whether rule 4 applies.
    pub(super) fn is_due(&self, call: &Call, file: usize) -> bool {
        let objects = self.since(file, call.began);
        !self.is_down
            && !self.blocked.contains(&file)
            && objects.iter().all(|it| it.admits(call.user))
    }

    /// Applies rule 1, and returns the version.
    pub(super) fn version_of(&self, call: &Call, file: usize, got: &[u8]) -> Option<usize> {
        let objects = self.since(file, if self.is_down { 0 } else { call.began });
        let mut versions = objects.iter().filter_map(|it| it.version);
        versions.find(|it| bytes_of(*it) == got)
    }

    /// Applies rules 2 and 3.
    pub(super) fn may_have(&self, call: &Call, file: usize, version: usize) -> bool {
        let is_public = |it: &Object| it.version == Some(version) && it.readers.is_empty();
        let was_public = self.since(file, 0).iter().any(is_public);
        !self.blocked.contains(&file)
            && (self.authorized[call.host].contains(&(call.user, version))
                || was_public && (call.user.is_none() || self.is_down))
    }
}
