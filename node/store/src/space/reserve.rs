//! The methods of [`Store`] that reserve space and pin, evict or remove tasks.

use std::sync::Arc;
use std::time::Duration;

use dfnode_base::ambient;
use dfnode_base::blocking::spawn_blocking;
use dfnode_tracker::eviction::EvictionClass;
use dfnode_tracker::{Meta, TaskId};
use tokio::time::Instant;

use crate::entry::ReservationState;
use crate::inner::Inner;
use crate::{About, Portion, ReservationScope, ReserveError, SpaceWatchFactory, Store, disk_bytes};

/// For how long the store remembers an upload.
const UPLOAD_MEMORY: Duration = Duration::from_secs(15);

impl Store {
    /// Reserves space and creates the file for a version of a task.
    ///
    /// Blocks may be put as soon as this returns; they wait in memory for the file. The work proceeds even if the
    /// future is not polled. Another call for the same version adopts a newly known length and resumes writing after a
    /// failure. A call for another version first removes the older one. [`pin`](Self::pin) the task first, or it may be
    /// evicted before its first use.
    ///
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// If space is insufficient even after evicting unused tasks. A task that was new is then not stored.
    pub fn reserve(
        &self,
        task: TaskId,
        meta: &Meta,
        about: About,
    ) -> impl Future<Output = Result<(), ReserveError>> + Send + use<> {
        self.reserve_for(task, meta, about, ReservationScope::Whole)
    }

    /// Like [`Self::reserve`], but only for what is `wanted`. Stored blocks are kept even if that fails.
    #[doc(hidden)]
    pub fn reserve_for(
        &self,
        task: TaskId,
        meta: &Meta,
        about: About,
        wanted: ReservationScope,
    ) -> impl Future<Output = Result<(), ReserveError>> + Send + use<> {
        let was_loose = self.is_loose(task);
        let (entry, is_new) = self.inner().enter(task, meta, about);
        if was_loose && is_new {
            self.note_unpacked(task);
        }
        let mut opened = entry.opened.subscribe();
        let inner = Arc::clone(self.inner());
        let mut more = None;
        if is_new {
            drop(spawn_blocking(move || inner.open(&entry, wanted)));
        } else if entry.is_part() {
            more = Some(spawn_blocking(move || inner.admit_for(&entry, wanted)));
        }
        async move {
            if let Some(more) = more {
                more.await.unwrap_or(Err(ReserveError::Gone))?;
            }
            let opened = opened
                .wait_for(|opening| *opening != ReservationState::Pending)
                .await;
            match opened.as_deref() {
                Ok(ReservationState::Ready) => Ok(()),
                Ok(ReservationState::Failed(error)) => Err(error.clone()),
                Ok(ReservationState::Pending) | Err(_) => Err(ReserveError::Gone),
            }
        }
    }

    /// Whether space is reserved only for parts of a task, so that further parts need another reservation.
    #[doc(hidden)]
    pub fn is_part(&self, task: TaskId) -> bool {
        self.inner()
            .entry(task)
            .is_some_and(|entry| entry.is_part())
    }

    /// Returns a factory of free-space watches, for downloads that bypass a full cache.
    #[doc(hidden)]
    pub fn space_watches(&self) -> SpaceWatchFactory {
        SpaceWatchFactory(Arc::downgrade(self.inner()))
    }

    /// Keeps a task from being evicted while the pin lives, and counts as a use of it. It need not be in the
    /// store yet.
    pub fn pin(&self, task: TaskId) -> Pin {
        self.inner().catalog().note_caller(task);
        self.touch(task);
        self.new_pin(task, PinPurpose::Use)
    }

    /// Like [`pin`](Self::pin), but does not update the last-use time. Meant for frequent calls.
    pub fn hold(&self, task: TaskId) -> Pin {
        self.inner().uploads().insert(task, Instant::now());
        self.new_pin(task, PinPurpose::Upload)
    }

    fn new_pin(&self, task: TaskId, purpose: PinPurpose) -> Pin {
        self.inner().catalog().pin(task);
        Pin {
            inner: Arc::clone(self.inner()),
            task,
            purpose,
        }
    }

    /// When a task was last [held](Self::hold) for an upload, if that was in the last few seconds.
    #[doc(hidden)]
    pub fn recent_upload(&self, task: TaskId) -> Option<Instant> {
        self.inner().uploads().get(&task).copied()
    }

    /// Updates the task's last-use time, which delays its eviction.
    pub fn touch(&self, task: TaskId) {
        self.inner().touch(task);
    }

    /// Counts as a use of a task, which ages like a regular file while the guard lives, even if it is spare. Unlike a
    /// pinned task, it is still evicted in its turn.
    #[doc(hidden)]
    pub fn use_as_base(&self, task: TaskId) -> BaseGuard {
        self.inner().catalog().use_as_base(task);
        self.touch(task);
        BaseGuard {
            inner: Arc::clone(self.inner()),
            task,
        }
    }

    /// Records that a peer has supplied some of a task. It is then a spare copy, and evicted sooner, unless it is regular.
    #[doc(hidden)]
    pub fn note_copied(&self, task: TaskId) {
        self.inner().catalog().note_copied(task);
    }

    /// Keeps a stored task from being a spare copy.
    #[doc(hidden)]
    pub fn make_regular(&self, task: TaskId) {
        let mut catalog = self.inner().catalog();
        let was_spare = catalog.standing(task).is_spare();
        catalog.set_standing(task, EvictionClass::REGULAR);
        drop(catalog);
        // The index must learn of the change.
        if was_spare {
            self.touch(task);
        }
    }

    /// Removes a task even if it is pinned, and returns the bytes freed. Open descriptors stay readable.
    pub fn remove(&self, task: TaskId) -> u64 {
        if self.is_loose(task) {
            self.note_unpacked(task);
        }
        self.inner().remove(task)
    }

    /// Evicts unpinned tasks that exceed the quota or were idle for
    /// [`idle_ttl`](crate::StoreConfig::idle_ttl). Call this periodically.
    pub fn evict_idle(&self) {
        self.inner()
            .uploads()
            .retain(|_, at| at.elapsed() < UPLOAD_MEMORY);
        self.inner().catalog().compact();
        self.inner().enforce_quota();
        if let Some(ttl) = self.inner().config().idle_ttl {
            let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            let oldest = ambient::unix_millis().saturating_sub(ttl);
            self.inner().evict_unused_since(oldest);
        }
    }

    /// Evicts unpinned tasks while the disk has less than
    /// [`free_floor_bytes`](crate::StoreConfig::free_floor_bytes) free, whoever filled it. Blocking.
    pub fn evict_to_floor(&self) {
        self.inner().enforce_floor(0);
    }

    /// Like [`Self::evict_to_floor`], but idle tasks go until `idle_floor` of the disk is free. Blocking.
    #[doc(hidden)]
    pub fn evict_to_floors(&self, idle_floor: Portion) {
        let total = disk_bytes(&self.inner().folder).map_or(0, |(total, _)| total);
        self.inner().enforce_floor(idle_floor.of(total));
    }
}

/// The result of [`Store::use_as_base`].
#[must_use]
pub struct BaseGuard {
    inner: Arc<Inner>,
    task: TaskId,
}

impl std::fmt::Debug for BaseGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BaseGuard")
            .field("task", &self.task)
            .finish_non_exhaustive()
    }
}

impl Drop for BaseGuard {
    fn drop(&mut self) {
        self.inner.catalog().release_base(self.task);
    }
}

/// Keeps a task from being evicted while it lives.
pub struct Pin {
    inner: Arc<Inner>,
    task: TaskId,
    purpose: PinPurpose,
}

#[derive(Clone, Copy)]
enum PinPurpose {
    Use,
    Upload,
}

impl std::fmt::Debug for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pin")
            .field("task", &self.task)
            .finish_non_exhaustive()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        match self.purpose {
            PinPurpose::Use => self.inner.touch(self.task),
            PinPurpose::Upload => {}
        }
        self.inner.unpin(self.task);
    }
}
