//! Which idle file leaves a full cache first, so that the caches of a cluster act as one.
//!
//! If every host evicted its least recently used file, all would drop a rollout at about the same time. So the host that
//! read a file from the source keeps it as usual, while the *spare* copies that others took from peers age faster. Each
//! host knows where its blocks came from, so the rule needs neither a message nor the list of members.
//!
//! The file that has been idle for longest goes first, but a *spare copy* ages 64 times as fast, unless it is a delta's base.
//! A copy is spare if peers supplied it. The host that read the last block from the source, or more than seven eighths
//! of the file, keeps it as usual. So one copy of a rollout outlasts the others, and peers find it like any idle file.
//! If that host leaves, no other takes its place.
//!
//! A copy is no longer spare from its fourth use on its own host. Uses before a recent eviction count, so files that
//! are read only once cannot keep pushing out those of every day. What a preheat or pin has brought is not spare. The
//! store's index keeps the standing across a restart. `cache-ttl` goes by the real idle time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::file::ids::{BlockIndex, TaskId, TaskPrefix};
use crate::file::layout::Layout;

/// How much faster a spare copy ages. Without a limit, files that nobody wants any more would stay for ever.
const SPARE_AGING: u64 = 64;
/// With this many uses by its own host, a copy is no longer spare.
const REGULAR_USES: u8 = 4;
/// A shorter pause, such as that between two ranges, does not end a use.
const MIN_PAUSE_MS: u64 = 1000;
/// Maximum number of files in each half of [`EvictedSpares`].
const MAX_EVICTED_SPARES: usize = 1 << 16;

/// Whether a cached file is spare, and if so, how often its host has used it. By default, its origin is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvictionClass(u8);

impl EvictionClass {
    /// A spare copy in its first use.
    pub const SPARE: Self = Self(1);
    /// A file that does not become spare, even if peers supply some of it.
    pub const REGULAR: Self = Self(REGULAR_USES);

    /// A spare copy that its host has used so often.
    pub const fn with_uses(uses: u8) -> Self {
        Self(uses)
    }

    /// How often its host has used the file, if that is spare.
    pub const fn uses(self) -> Option<u8> {
        if self.is_spare() { Some(self.0) } else { None }
    }

    /// Whether the file ages faster.
    pub const fn is_spare(self) -> bool {
        self.0 > 0 && self.0 < REGULAR_USES
    }

    /// The standing after a local caller has come for a file that was idle for `idle_ms`.
    #[must_use]
    pub const fn used_after(self, idle_ms: u64) -> Self {
        if self.is_spare() && idle_ms >= MIN_PAUSE_MS {
            Self(self.0 + 1)
        } else {
            self
        }
    }

    /// The standing after a peer has supplied a block of `task`.
    #[must_use]
    pub fn copied(self, task: TaskId, evicted: &mut EvictedSpares) -> Self {
        if self == Self::default() {
            Self(evicted.take(task).0 + 1)
        } else {
            self
        }
    }
}

/// Whether a host that has just read `block` from the source, and `read_bytes` in all, keeps the file for the cluster.
///
/// Of several readers, that of the last block is the least likely to have been cancelled. It may have wanted only the
/// file's end, so a reader of nearly everything counts too.
pub fn is_keeper(layout: &Layout, block: BlockIndex, read_bytes: u64) -> bool {
    layout.length().is_none_or(|length| {
        layout.range_of(block).end == length || read_bytes > length - length / 8
    })
}

/// The age of a file that has been idle for `idle_ms`. The oldest file is evicted first.
pub const fn age(idle_ms: u64, is_spare: bool) -> u64 {
    if is_spare {
        idle_ms.saturating_mul(SPARE_AGING)
    } else {
        idle_ms
    }
}

/// The uses of the last one or two cachefuls of evicted spare copies. Without them, a copy that is evicted between its
/// daily uses would stay spare for ever.
#[derive(Debug, Default)]
pub struct EvictedSpares {
    recent: BTreeMap<TaskPrefix, EvictionClass>,
    recent_bytes: u64,
    older: BTreeMap<TaskPrefix, EvictionClass>,
}

impl EvictedSpares {
    /// Records that a file of `bytes` leaves a cache that holds `cache_bytes`.
    pub fn note(&mut self, task: TaskId, standing: EvictionClass, bytes: u64, cache_bytes: u64) {
        if !standing.is_spare() {
            return;
        }
        if self.recent_bytes >= cache_bytes || self.recent.len() >= MAX_EVICTED_SPARES {
            self.older = std::mem::take(&mut self.recent);
            self.recent_bytes = 0;
        }
        self.recent.insert(task.prefix(), standing);
        self.recent_bytes = self.recent_bytes.saturating_add(bytes);
    }

    fn take(&mut self, task: TaskId) -> EvictionClass {
        let file = task.prefix();
        let older = self.older.remove(&file);
        self.recent.remove(&file).or(older).unwrap_or_default()
    }
}
