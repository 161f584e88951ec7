//! Asks registries for manifests and blobs. Pulls and preheats both use this, so they have the same tasks and notes.

#![expect(
    clippy::missing_errors_doc,
    reason = "the error types describe each failure"
)]

pub mod anonymous;
mod api_root;
pub mod authorization_cache;
pub mod authorize;
pub mod image_notes;
pub(crate) mod job_notes;
pub mod manifest;
pub mod outage_notes;
mod path;
pub(crate) mod pending_notes;
pub mod probe;
pub mod public_check;
pub mod stale_if_error;
pub(crate) mod tag_history;
pub mod timeouts;

use std::sync::Arc;

pub use self::api_root::BaseUrl;
use self::authorization_cache::{AuthorizationCache, Key};
use self::image_notes::RecentPullState;
pub use self::path::{ContentPath, tasks_at};
use crate::upstream::{Client, KeyedLocks};

/// What one [`Client`] has lately learned from registries.
pub struct RegistrySession {
    pub(crate) client: Arc<Client>,
    /// The blobs that they gave to each caller.
    pub authorizations: AuthorizationCache,
    authorizing: KeyedLocks<Key>,
    /// The images that are being pulled.
    pub images: RecentPullState,
}

impl RegistrySession {
    /// Starts without any knowledge.
    pub fn new(client: Arc<Client>) -> Arc<Self> {
        Arc::new(Self {
            authorizations: AuthorizationCache::new(client.node.metrics().clone()),
            authorizing: KeyedLocks::default(),
            images: RecentPullState::new(),
            client,
        })
    }
}
