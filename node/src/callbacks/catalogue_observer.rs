//! How the catalogue, which is in a crate above, learns what sources have told this node.

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use dfnode_api::get::{Fetch, GetRequest};
use dfnode_source::Page;
use dfnode_store::Store;
use futures::future::BoxFuture;

use crate::host_local_urls::HostLocalClassifier;

/// Learns of a source's response before the caller does. Each request has its final endpoint and credentials. For a
/// client of the proxy, `user` is `None`.
pub trait Observer: Any + Send + Sync {
    /// The source has listed the `page` at `cursor` of the folder that `request` names.
    fn listed<'a>(
        &'a self,
        user: Option<u32>,
        request: Fetch,
        cursor: Option<String>,
        page: &'a Page,
    ) -> BoxFuture<'a, ()>;

    /// A hub was asked for a file of `revision`, and `request` is [pinned](Fetch::pinned_to) to its answer.
    fn pinned(&self, user: Option<u32>, revision: String, request: Fetch) -> BoxFuture<'_, ()>;
}

/// What an observer may keep of its node. A handle would keep the node alive for ever.
#[derive(Debug, Clone)]
pub struct ObserverHandle {
    pub(crate) data: PathBuf,
    pub(crate) store: Weak<Store>,
    pub(crate) host: Arc<HostLocalClassifier>,
}

impl ObserverHandle {
    /// The data folder.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The cache, until the node has stopped.
    pub fn store(&self) -> Option<Store> {
        self.store.upgrade().map(|store| Store::clone(&store))
    }

    /// Marks a request for a server on this host, as its download would be marked.
    pub async fn localise(&self, request: &mut GetRequest) {
        self.host.localise(request).await;
    }
}
