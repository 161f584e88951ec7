//! How much a host can keep for pins and shares, and which setting would let it keep more.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dfnode_base::blocking::spawn_blocking;

use crate::catalog::Catalog;
use crate::entry::Entry;
use crate::holds::HoldKind;
use crate::inner::Inner;
use crate::{DEFAULT_SHARE_SPACE, Portion, Store, StoreConfig};

/// The limits on what a host keeps, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceLimits {
    /// What the cache has, plus the free space above the floor.
    pub disk_bytes: u64,
    /// The quota.
    pub cache_bytes: u64,
    /// Whether an operator has set the quota. The default one does not count kept files.
    pub is_fixed: bool,
    /// The part of [`Self::most_bytes`] that shares may take.
    pub for_shares: Portion,
}

impl SpaceLimits {
    /// A fixed quota on a disk without an end.
    pub const fn fixed(cache_bytes: u64) -> Self {
        Self {
            disk_bytes: u64::MAX,
            cache_bytes,
            is_fixed: true,
            for_shares: DEFAULT_SHARE_SPACE,
        }
    }

    /// The limit on all kept files together.
    pub fn most_bytes(&self) -> u64 {
        if self.is_fixed {
            self.disk_bytes.min(self.cache_bytes)
        } else {
            self.disk_bytes
        }
    }

    /// The limit on all shares together.
    pub fn share_bytes(&self) -> u64 {
        self.for_shares.of(self.most_bytes()).min(self.most_bytes())
    }

    /// Checks that the host can keep `all` bytes, of which `shares` count against the shares' budget.
    ///
    /// # Errors
    /// With the remedy. It has no figure that changes with the free space, because a host logs each new reason.
    pub fn check(&self, all: u64, shares: u64) -> Result<(), String> {
        if all > self.disk_bytes {
            return Err(format!(
                "its cache needs {} of the disk in all; free some of the disk, or lower keep-free if it is set",
                rounded_up(all)
            ));
        }
        let mut remedies = Vec::new();
        let mut raised = *self;
        if all > self.most_bytes() {
            raised.cache_bytes = match self.for_shares {
                Portion::Percent(percent @ 1..) => {
                    all.max(shares.saturating_mul(100).div_ceil(u64::from(percent)))
                }
                Portion::Percent(0) | Portion::Size(_) => all,
            };
            remedies.push(format!("cache-size to {}", rounded_up(raised.cache_bytes)));
        }
        if shares > raised.share_bytes() {
            remedies.push(format!("share-space to {}", rounded_up(shares)));
        }
        if remedies.is_empty() {
            return Ok(());
        }
        Err(format!("raise {}", remedies.join(" and ")))
    }
}

/// A short value for a setting that is at least `bytes`.
fn rounded_up(bytes: u64) -> String {
    for (unit, letter) in [(1_000_000_000, 'G'), (1_000_000, 'M'), (1000, 'K')] {
        if bytes >= 10 * unit {
            return format!("{}{letter}", bytes.div_ceil(unit));
        }
    }
    format!("{bytes}B")
}

#[doc(hidden)]
impl Store {
    /// Measures the limits on what this host keeps.
    pub async fn space(&self) -> SpaceLimits {
        let inner = Arc::clone(self.inner());
        let free = spawn_blocking(move || inner.free_bytes()).await;
        // This fails only while the runtime stops.
        self.inner().space(free.unwrap_or(u64::MAX))
    }

    /// Whether the disk was last found below the floor for idle files, on a host where files in use may go lower.
    pub fn is_tight(&self) -> bool {
        self.inner().is_tight.load(Ordering::Relaxed)
    }

    /// Changes the shares' budget.
    pub fn set_share_space(&self, portion: Portion) {
        *self.inner().share_space() = portion;
    }

    /// What all kept files would have taken with the last one that found no room.
    pub fn refused_bytes(&self) -> u64 {
        self.inner().refused_bytes.load(Ordering::Relaxed)
    }
}

impl Catalog {
    /// The quota for all tasks together. Kept files come on top of the default one.
    pub(crate) const fn whole_quota(&self, config: &StoreConfig) -> u64 {
        match config.spare_bytes {
            Some(_) => config.cache_bytes.saturating_add(self.protected_bytes()),
            None => config.cache_bytes,
        }
    }
}

impl Inner {
    pub(crate) fn space(&self, free: u64) -> SpaceLimits {
        let config = self.config();
        let written = {
            let catalog = self.catalog();
            catalog
                .used_bytes()
                .saturating_sub(catalog.unwritten_bytes())
        };
        SpaceLimits {
            disk_bytes: written
                .saturating_add(free)
                .saturating_sub(config.free_floor_bytes),
            cache_bytes: config.cache_bytes,
            is_fixed: config.spare_bytes.is_none(),
            for_shares: *self.share_space(),
        }
    }

    /// The limits for a reservation of `entry`. Without a fixed quota, only the disk limits a kept file. Blocking.
    pub(crate) fn limits_for(&self, entry: &Entry) -> StoreConfig {
        let mut config = self.config();
        let is_kept = self.catalog().is_protected(entry.task);
        if config.spare_bytes.is_none() || !is_kept {
            config.cache_bytes = self.catalog().whole_quota(&config);
        } else if !entry.is_outside_deleted() || self.has_modest_owner(entry) != Some(false) {
            config.cache_bytes = u64::MAX;
        }
        config
    }

    /// Returns the quota for a reservation that has not fit into a fixed one. Blocking.
    ///
    /// The cache copies shares whose files were deleted, and those may fill the whole quota. They must not displace pins,
    /// so other files may exceed the quota by as much as shares exceed their budget.
    ///
    /// One user's shares must not make another user lose an only copy. So a deleted share may use twice the quota, if
    /// the shares of one of its owners would fit into the budget.
    pub(crate) fn quota_beside_shares(&self, entry: &Entry) -> u64 {
        let space = self.space(self.free_bytes());
        let quota = space.cache_bytes;
        let most = quota.saturating_mul(2);
        match self.has_modest_owner(entry) {
            None if entry.reference_count() == 0 => {
                let shares = self.other_shares_bytes(entry, None).min(most);
                quota.saturating_add(shares.saturating_sub(space.share_bytes()))
            }
            Some(true) if entry.is_outside_deleted() => most,
            Some(_) | None => quota,
        }
    }

    /// Whether a user has shared `entry` whose shares fit into the budget. `None` if no share has it.
    fn has_modest_owner(&self, entry: &Entry) -> Option<bool> {
        let mut holds = self.holds.of_kind(HoldKind::Share);
        holds.retain(|it| it.tasks.contains(&entry.task));
        let owners: BTreeSet<_> = holds.iter().map(|it| it.owner).collect();
        if owners.is_empty() {
            return None;
        }
        let budget = self.space(self.free_bytes()).share_bytes();
        Some(owners.into_iter().any(|owner| {
            self.other_shares_bytes(entry, Some(owner))
                .saturating_add(entry.whole_bytes())
                <= budget
        }))
    }

    /// What the shares of one user, or of all, take of the cache without `entry`.
    fn other_shares_bytes(&self, entry: &Entry, owner: Option<u32>) -> u64 {
        let mut holds = self.holds.of_kind(HoldKind::Share);
        holds.retain(|it| owner.is_none_or(|uid| uid == it.owner));
        let mut tasks: BTreeSet<_> = holds
            .iter()
            .flat_map(|it| it.tasks.iter().copied())
            .collect();
        tasks.remove(&entry.task);
        let charge = |task| self.catalog().peek(task, Entry::charge);
        tasks.into_iter().filter_map(charge).sum()
    }
}
