//! One task's version, file and completion.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_api::get::Fetch;
use dfnode_api::names::TaskUrl;
use dfnode_base::ambient::unix_millis;
use dfnode_base::limits::{ByteRate, Limiter};
use dfnode_store::Pin;
use dfnode_tracker::{Digest, Meta};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::block_origins::Suppliers;
use super::delta_bases::ChosenBase;
use super::same_kind;
use super::state::TaskState;
use crate::driver::memory_windows::WindowGuard;

/// A background task that computes whole-file digests.
pub(super) type EarlyHash = AbortOnDropHandle<Option<Vec<Digest>>>;

/// One task.
pub(super) struct Entry {
    pub(super) url: TaskUrl,
    /// Whether `url` comes only from the member that asked for a copy, and not from a local caller.
    pub(super) is_hearsay: bool,
    /// The digest that names the task. It overrides a digest in a peer's metadata.
    pub(super) named: Option<Digest>,
    /// What the callers want, by their number.
    pub(super) requests: BTreeMap<u64, Arc<Fetch>>,
    pub(super) meta: Option<Meta>,
    pub(super) file: FileState,
    /// Takes the blocks while the store cannot.
    pub(super) window: Option<Box<WindowGuard>>,
    /// Protects the task from eviction while it has callers.
    pub(super) in_use: Option<Pin>,
    pub(super) state: watch::Sender<TaskState>,
    pub(super) completion: Completion,
    /// Hashes the file while it arrives.
    pub(super) early_hash: Option<EarlyHash>,
    /// The computed digests, while the tracker investigates a mismatch.
    pub(super) disputed: Option<Vec<Digest>>,
    pub(super) limiter: Limiter,
    pub(super) suppliers: Suppliers,
    /// The earlier version against which peers send deltas.
    pub(super) base: Option<Box<ChosenBase>>,
    /// Bytes that compression kept off the wire, in both directions.
    pub(super) compression_saved: u64,
    pub(super) last_used_unix_ms: u64,
    /// When the store was last told of a use.
    pub(super) use_noted_unix_ms: u64,
}

/// The state of a task's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileState {
    /// No file is open or being reserved.
    Absent,
    /// The store is reserving space for this version.
    Reserving,
    /// The file is open.
    Ready,
}

/// Whether all blocks are here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Completion {
    Partial,
    /// They are, but the whole-file digests cannot be checked until the file is open.
    AwaitsFile,
    Complete,
}

impl Entry {
    /// Creates an entry without a version or callers.
    pub(super) fn new(url: TaskUrl, limit: Option<ByteRate>) -> Self {
        Self {
            url,
            is_hearsay: false,
            named: None,
            requests: BTreeMap::new(),
            meta: None,
            file: FileState::Absent,
            window: None,
            in_use: None,
            state: watch::Sender::new(TaskState::default()),
            completion: Completion::Partial,
            early_hash: None,
            disputed: None,
            limiter: Limiter::of(limit),
            suppliers: Suppliers::default(),
            base: None,
            compression_saved: 0,
            last_used_unix_ms: unix_millis(),
            use_noted_unix_ms: 0,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.completion != Completion::Partial
    }

    pub(super) fn is_public(&self) -> bool {
        self.meta.as_ref().is_some_and(|meta| meta.public)
    }

    /// Whether the task is content named by its digest.
    pub(super) fn is_content(&self) -> bool {
        self.requests
            .values()
            .any(|request| request.content.is_some())
    }

    /// Whether this process has found the whole file to have the digest that names the task.
    pub(super) fn has_matched(&self) -> bool {
        let named = self.named.as_ref();
        named.is_some_and(|named| self.state.borrow().digests.contains(named))
    }

    /// The digests that the whole file must match, the most trusted first.
    pub(super) fn expected_digests(&self) -> Vec<Digest> {
        let callers = self
            .requests
            .values()
            .filter_map(|request| request.digest.clone());
        let said = self.meta.iter().filter_map(|meta| meta.digest.clone());
        let is_new = |said: &Digest| !self.named.iter().any(|named| same_kind(named, said));
        let named = self.named.iter().cloned();
        named.chain(said.filter(is_new)).chain(callers).collect()
    }

    /// Whether this is a URL task and `found` agrees with the source's digest. A mismatch is then a caller's mistake.
    pub(super) fn matches_source_digest(&self, found: &[Digest]) -> bool {
        let told = self.meta.as_ref().and_then(|meta| meta.digest.as_ref());
        let differs = |got: &Digest| told.is_some_and(|told| same_kind(got, told) && got != told);
        !self.is_content() && !found.iter().any(differs)
    }

    /// Closes the file, which only callers need. A node may have more tasks than file descriptors.
    pub(super) fn close_file(&mut self) {
        if !matches!(self.file, FileState::Reserving) {
            self.file = FileState::Absent;
        }
        self.early_hash = None;
        self.state.send_modify(|state| state.ready = None);
    }

    /// Drops the blocks in memory. Returns whether there was a window, which the tracker must then close too.
    pub(super) fn close_window(&mut self) -> bool {
        self.state
            .send_if_modified(|state| state.streamed.take().is_some());
        self.window.take().is_some()
    }

    /// Discards the state of an obsolete version.
    pub(super) fn restart(&mut self) {
        self.close_window();
        self.meta = None;
        self.file = FileState::Absent;
        self.completion = Completion::Partial;
        self.early_hash = None;
        self.disputed = None;
        self.base = None;
        self.suppliers = Suppliers::default();
        self.state.send_modify(|state| {
            state.attempt += 1;
            state.ready = None;
            state.digests.clear();
            (state.from_peers, state.from_source, state.peers) = (0, 0, 0);
            (state.saved, state.from_parent) = (0, 0);
        });
    }
}

#[cfg(test)]
mod tests {
    use dfnode_tracker::{SourceHead, Validators};

    use super::*;

    fn meta(digest: Option<Digest>) -> Meta {
        let head = SourceHead {
            length: Some(5),
            validators: Validators::default(),
            ranges: true,
            digest,
            authority: Some("https://h:443".to_owned()),
            public: true,
            ..SourceHead::default()
        };
        Meta::of(&head, [0; 32]).unwrap()
    }

    #[test]
    fn the_named_digest_overrides_a_peers_digest() {
        let (named, other) = (Digest::Sha256([1; 32]), Digest::Sha256([2; 32]));
        let mut entry = Entry::new(TaskUrl::default(), None);
        entry.named = Some(named.clone());
        for said in [None, Some(other.clone()), Some(named.clone())] {
            entry.meta = Some(meta(said));
            assert_eq!(entry.expected_digests(), std::slice::from_ref(&named));
        }
        entry.named = None;
        entry.meta = Some(meta(Some(other.clone())));
        assert_eq!(entry.expected_digests(), [other]);
    }
}
