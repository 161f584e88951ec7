//! Asks registries for manifests and blobs. Pulls and preheats both use this, so they have the same tasks and notes.

#![expect(
    clippy::missing_errors_doc,
    reason = "the error types describe each failure"
)]

pub mod anonymous;
pub mod authorization_cache;
pub mod authorize;
mod base_url;
pub mod content_probe;
pub mod image_notes;
pub(crate) mod job_notes;
pub mod manifest;
pub mod note_recording;
mod path;
pub(crate) mod pending_notes;
pub mod public_check;
pub mod stale_if_error;
pub(crate) mod tag_history;
pub mod timeouts;

use std::sync::Arc;

use self::authorization_cache::{AuthorizationCache, Key};
pub use self::base_url::BaseUrl;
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
