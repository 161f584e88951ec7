//! The operation that tells `dfnode exec`, `env` and `doctor` how programs use this proxy.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use dfnode_node::ops::{OpError, Principal};
use serde::{Deserialize, Serialize};

use crate::context::ProxyContext;

/// Asks a node with a proxy what programs need in order to use it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ShowTools {
    /// Whether to create a missing certificate authority. That concerns all clients, so only root and the node's own
    /// user can have it done.
    pub wants_authority: bool,
}

/// The settings of a proxy that matter to its clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ToolsView {
    /// Where programs on this host reach it.
    pub proxy: SocketAddr,
    /// The certificate of its authority in PEM, if it has one.
    pub authority: Option<String>,
    /// The URL of the hub behind [`HUB_PATH`](crate::HUB_PATH).
    pub hub: String,
    /// The URL of the hub behind [`MODELSCOPE_PATH`](crate::MODELSCOPE_PATH).
    pub modelscope: String,
    /// The stores that it shares.
    pub stores: Vec<StoreView>,
    /// Whether it shares packages.
    pub packages: bool,
    /// Whether the node goes through a proxy itself.
    pub has_upstream_proxy: bool,
}

/// A store that a proxy shares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreView {
    /// Its URL.
    pub endpoint: String,
    /// The names of the node's keys for it.
    pub keys: Vec<String>,
}

/// Makes the node of `shared` describe that listener.
pub(crate) fn answer_for(shared: &Arc<ProxyContext>) {
    let weak = Arc::downgrade(shared);
    shared.node.offer(move |who, request: ShowTools| {
        let shared = weak.upgrade();
        async move {
            let shared = shared.ok_or_else(|| OpError::failed("the proxy has stopped"))?;
            let may_create = !matches!(who, Principal::User(caller) if caller.uid != 0);
            if request.wants_authority && may_create {
                shared.create_authority();
            }
            Ok(view(&shared).await)
        }
    });
}

async fn view(shared: &ProxyContext) -> ToolsView {
    let (servers, mut stores) = (shared.servers(), Vec::<StoreView>::new());
    for store in &servers.stores {
        if stores.iter().any(|view| view.endpoint == store.endpoint) {
            continue;
        }
        let mut keys = Vec::new();
        for (name, key) in shared.node.settings().source_keys() {
            let mut url = key.url;
            url.query_pairs_mut()
                .append_pair("endpoint", &store.endpoint);
            if url.scheme() == "s3" && matches!(shared.node.with_own_key(&url).await, Ok(Some(_))) {
                keys.push(name);
            }
        }
        let endpoint = store.endpoint.clone();
        stores.push(StoreView { endpoint, keys });
    }
    let mut proxy = shared.listen;
    match proxy {
        _ if !proxy.ip().is_unspecified() => {}
        SocketAddr::V4(_) => proxy.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => proxy.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    let [hub, modelscope] = servers.endpoints().map(|(_, site)| site.endpoint.clone());
    ToolsView {
        proxy,
        authority: shared.leaves().map(|leaves| leaves.ca().pem().to_owned()),
        hub,
        modelscope,
        stores,
        packages: servers.packages,
        has_upstream_proxy: shared.node.routes().has_proxy(),
    }
}
