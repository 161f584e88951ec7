//! Asks registries for manifests and blobs. Pulls and preheats both use this, so they have the same tasks and notes.

#![expect(
    clippy::missing_errors_doc,
    reason = "the error types describe each failure"
)]

pub mod anonymous;
pub mod authorization_cache;
pub mod authorize;
mod base;
pub(crate) mod for_job;
pub mod images;
pub mod manifest;
pub mod outage;
mod path;
pub(crate) mod pending;
pub mod probe;
pub mod publicity;
pub mod recording;
pub(crate) mod tag;
pub mod timeouts;

use std::sync::Arc;

use self::authorization_cache::{AuthorizationCache, Key};
pub use self::base::Base;
use self::images::Images;
pub use self::path::{ContentPath, tasks_at};
use crate::upstream::{Client, KeyedLocks};

/// What one [`Client`] has lately learned from registries.
pub struct RegistryState {
    pub(crate) client: Arc<Client>,
    /// The blobs that they gave to each caller.
    pub authorizations: AuthorizationCache,
    authorizing: KeyedLocks<Key>,
    /// The images that are being pulled.
    pub images: Images,
}

impl RegistryState {
    /// Starts without any knowledge.
    pub fn new(client: Arc<Client>) -> Arc<Self> {
        Arc::new(Self {
            authorizations: AuthorizationCache::new(client.node.metrics().clone()),
            authorizing: KeyedLocks::default(),
            images: Images::new(),
            client,
        })
    }
}
