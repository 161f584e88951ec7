//! Remembers when sources have refused files that were public, because peers may still have copies.
//!
//! During an outage, a caller gets such a copy only if the source has confirmed it since. The refusal of a request
//! without headers holds for everybody, and becomes a [note](crate::notes). What the proxy has been refused holds only
//! for the same request on this host, because a client chooses its headers.

use std::fmt::{self, Debug};
use std::sync::OnceLock;
use std::time::Duration;

use dfnode_api::get::GetRequest;
use dfnode_http::Recent;
use dfnode_source::hubs::Place;
use dfnode_tracker::TaskId;
use futures::future::BoxFuture;
use tokio::time::Instant;
use url::Url;

/// How long the refusal of a single request is remembered.
const REQUEST_TTL: Duration = Duration::from_hours(24);

/// The cluster's notes of refusals.
pub(crate) trait RefusalNotes: Send + Sync {
    /// Notes that the source has just refused `task`.
    fn write(&self, topic: Url, task: TaskId) -> BoxFuture<'static, ()>;

    /// Finds the age of its last refusal.
    fn find(&self, topic: Url, task: TaskId) -> BoxFuture<'static, Option<Duration>>;
}

/// The refusals that this node can learn of.
pub(crate) struct Refusals {
    pub(crate) notes: OnceLock<Box<dyn RefusalNotes>>,
    requests: Recent<[u8; 32], Instant>,
}

impl Refusals {
    pub(crate) const fn new() -> Self {
        Self {
            notes: OnceLock::new(),
            requests: Recent::new(REQUEST_TTL),
        }
    }

    /// Remembers the refusal of this very request.
    pub(crate) fn add(&self, request: &GetRequest) {
        self.requests.insert(key_of(request), Instant::now());
    }

    /// Returns the work that tells the cluster of the refusal of an anonymous `request`, if that holds for everybody.
    pub(crate) fn publish(
        &self,
        task: TaskId,
        request: &GetRequest,
    ) -> Option<BoxFuture<'static, ()>> {
        let topic = topic_of(request).filter(|_| request.headers.is_empty())?;
        Some(self.notes.get()?.write(topic, task))
    }

    /// How long ago the source last refused the file.
    pub(crate) async fn age(&self, task: TaskId, request: &GetRequest) -> Option<Duration> {
        let noted = self.notes.get()?.find(topic_of(request)?, task).await;
        let own = self.requests.get(&key_of(request));
        noted.into_iter().chain(own.map(|at| at.elapsed())).min()
    }
}

impl Debug for Refusals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Refusals(…)")
    }
}

fn key_of(request: &GetRequest) -> [u8; 32] {
    let text = format!("{} {:?}", request.url, request.headers);
    blake3::hash(text.as_bytes()).into()
}

/// The file's server or bucket. `None` for registries and hubs, which have notes of their own.
fn topic_of(request: &GetRequest) -> Option<Url> {
    let url = &request.url;
    if request.content.is_some() || Place::of(url).is_some() {
        return None;
    }
    format!("{}://{}/", url.scheme(), url.host_str()?)
        .parse()
        .ok()
}
