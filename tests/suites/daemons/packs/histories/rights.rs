//! Notes what the store can have answered about each file, and judges every request by that alone:
//!
//! 1. While the store answers, a caller gets each file that it may read.
//! 2. It then gets no other file with `--max-age 0` or through the proxy.
//! 3. After a host has refused a caller a file, it goes on doing so until the store has given that file to that caller.
//! 4. Otherwise a key gets only what the store has given it on that host, or what `same-readers` adds.
//! 5. A caller without a key, and any caller during an outage, also gets what the store has given without a key.
//! 6. During an outage, a caller without a key gets each unchanged file that was pinned without one.

use std::collections::BTreeSet;

use super::HOSTS;
use super::ledger::{Readers, User};

pub(super) const FILES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    File,
    /// A folder whose files come one by one.
    Folder,
    Packs,
    Proxy,
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) host: usize,
    pub(super) user: User,
    pub(super) files: Vec<usize>,
    pub(super) way: Way,
    pub(super) asks_for_each: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Object {
    /// No two files share a version.
    pub(super) version: usize,
    readers: Readers,
}

#[derive(Default)]
pub(super) struct Rights {
    pub(super) objects: [Object; FILES],
    pub(super) is_down: bool,
    /// The files of rule 6.
    pub(super) pinned: BTreeSet<usize>,
    has_same_readers: bool,
    /// The files that the store may have given without a key, each with its version.
    public: BTreeSet<(usize, usize)>,
    /// Those that it may have given to each key on each host.
    granted: [BTreeSet<(User, usize, usize)>; HOSTS],
    /// The files that each host has refused to each user.
    refused: [BTreeSet<(User, usize)>; HOSTS],
}

impl Rights {
    pub(super) fn new(has_same_readers: bool) -> Self {
        Self {
            has_same_readers,
            ..Self::default()
        }
    }

    pub(super) fn set(&mut self, file: usize, version: usize, readers: Readers) {
        self.objects[file] = Object { version, readers };
        self.pinned.remove(&file);
    }

    pub(super) fn restart(&mut self, host: usize) {
        self.granted[host].clear();
    }

    pub(super) fn pin(&mut self, request: &Request) {
        self.note_grants(request);
        self.pinned.clear();
        if request.user.is_none() {
            self.pinned.extend(&request.files);
        }
    }

    pub(super) fn admits(&self, user: User, file: usize) -> bool {
        let readers = self.objects[file].readers;
        !self.is_down && (readers.is_empty() || user.is_some_and(|it| readers.contains(&it)))
    }

    /// Notes what the store may have given to a request. The proxy's clients have copies of their own.
    pub(super) fn note_grants(&mut self, request: &Request) {
        let Request {
            host, user, way, ..
        } = *request;
        let is_witness = |file: &usize| self.admits(user, *file) && !self.admits(None, *file);
        let extends =
            self.has_same_readers && way == Way::Packs && request.files.iter().any(is_witness);
        for &file in request.files.iter().filter(|_| way != Way::Proxy) {
            let (version, admits) = (self.objects[file].version, self.admits(user, file));
            if admits && user.is_none() {
                self.public.insert((file, version));
                for refused in &mut self.refused {
                    refused.remove(&(None, file));
                }
            } else if admits || extends {
                self.granted[host].insert((user, file, version));
            }
            if admits {
                self.refused[host].remove(&(user, file));
            }
        }
    }

    /// Applies rules 1 and 6.
    pub(super) fn is_due(&self, request: &Request, file: usize) -> bool {
        self.admits(request.user, file)
            || request.user.is_none() && request.way == Way::File && self.pinned.contains(&file)
    }

    /// Judges the version that a request has `got` of a file, and notes a refusal.
    pub(super) fn judge(
        &mut self,
        request: &Request,
        file: usize,
        got: Option<usize>,
    ) -> Result<(), &'static str> {
        let Request {
            host, user, way, ..
        } = *request;
        let Some(version) = got else {
            // The daemon cannot tell which key has signed a client's request.
            if !self.is_down && (way != Way::Proxy || user.is_none()) {
                self.refused[host].insert((user, file));
            }
            return if self.is_due(request, file) {
                Err("missing")
            } else {
                Ok(())
            };
        };
        let is_refused = |user: User| self.refused[host].contains(&(user, file));
        let is_present = version == self.objects[file].version;
        let is_public = self.public.contains(&(file, version)) && !is_refused(None);
        if is_present && self.admits(user, file) || is_public && self.is_down {
            Ok(())
        } else if !self.is_down && !is_present && way != Way::File {
            Err("not the listed version")
        } else if !self.is_down && request.asks_for_each {
            Err("given without a request")
        } else if is_refused(user) {
            Err("given after a refusal")
        } else if is_public && user.is_none() || self.granted[host].contains(&(user, file, version))
        {
            Ok(())
        } else {
            Err("never granted")
        }
    }
}
