//! What one listener remembers of hubs.

use std::sync::Arc;
use std::time::Duration;

use dfnode_api::stale_if_error::DescribedBy;
use dfnode_content::upstream::credential::CredentialFingerprint;
use dfnode_http::{AUTHORIZATION_TTL, ExpiringMap};
use dfnode_source::hubs::{File, HubPath};
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// How long after a listing its client may still be downloading.
const LISTING_TTL: Duration = Duration::from_hours(1);
/// How long a client may try by itself to resume a response that has broken off.
const RESUMPTION_TIME: Duration = Duration::from_mins(2);
/// The limit on requests to hubs that go on after their clients have left. Further ones end with their clients.
const MAX_ABANDONED: usize = 32;

/// A hash of names that a client chose, and that may be long.
pub(super) type Key = [u8; 32];

pub(super) fn key_of(names: &[&str]) -> Key {
    blake3::hash(format!("{names:?}").as_bytes()).into()
}

pub(super) fn repository_key(place: &HubPath) -> Key {
    key_of(&[&place.endpoint, &place.name()])
}

/// What one listener has lately learned of hubs.
#[derive(Debug)]
pub(crate) struct HubState {
    /// The files that a HEAD was answered for. Each authorizes one GET.
    pub(super) announced: ExpiringMap<(CredentialFingerprint, Key), (File, DescribedBy)>,
    /// What the hub last said of each file, for sparse readers. An entry authorizes nothing.
    pub(super) described: ExpiringMap<(CredentialFingerprint, Key), File>,
    /// When the listing of each repository was last relayed.
    pub(super) listed: ExpiringMap<Key, Instant>,
    /// The files in git whose response has broken off after unchecked bytes.
    pub(super) broken_off: ExpiringMap<Key>,
    abandoned: Arc<Semaphore>,
}

impl HubState {
    /// Runs `asking`, and lets it finish if the client leaves. A client that has timed out tries again, and its next
    /// request then finds the connection open.
    pub(super) async fn outlasting_its_client<T: Send + 'static>(
        &self,
        asking: BoxFuture<'static, T>,
    ) -> T {
        let mut open = FinishInBackground {
            asking: None,
            hubs: self,
        };
        let answer = open.asking.insert(asking).await;
        open.asking = None;
        answer
    }
}

struct FinishInBackground<'a, T: Send + 'static> {
    asking: Option<BoxFuture<'static, T>>,
    hubs: &'a HubState,
}

impl<T: Send + 'static> Drop for FinishInBackground<'_, T> {
    fn drop(&mut self) {
        if let Some(asking) = self.asking.take()
            && let Ok(permit) = Arc::clone(&self.hubs.abandoned).try_acquire_owned()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move { drop((timeout(RESUMPTION_TIME, asking).await, permit)) });
        }
    }
}

impl Default for HubState {
    fn default() -> Self {
        Self {
            announced: ExpiringMap::new(AUTHORIZATION_TTL),
            described: ExpiringMap::new(AUTHORIZATION_TTL),
            listed: ExpiringMap::new(LISTING_TTL),
            broken_off: ExpiringMap::new(RESUMPTION_TIME),
            abandoned: Arc::new(Semaphore::new(MAX_ABANDONED)),
        }
    }
}
