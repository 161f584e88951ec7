//! Keeps the node from taking its own listeners for an upstream.

use std::sync::Arc;

use dfnode_api::own_listeners::leads_to;
use tracing::warn;

use super::{HubUrl, Tools};
use crate::context::ProxyContext;

/// Applies `tools` to all `listeners` of a proxy, and tells the node which hubs lie behind them.
///
/// A hub that is one of the listeners counts as not set. That happens where all hosts have one configuration, which names
/// one of them as the hub of the others.
pub(crate) fn apply(listeners: &[&Arc<ProxyContext>], mut tools: Tools) {
    let is_own = |hub: &mut HubUrl| {
        let url = hub.origin.url("/");
        url.is_some_and(|url| listeners.iter().any(|it| leads_to(&url, it.listen)))
    };
    for (setting, hub) in [
        ("hub-upstream", &mut tools.hub),
        ("modelscope-upstream", &mut tools.modelscope),
    ] {
        if let Some(url) = hub.take_if(is_own) {
            warn!(%url, "{setting} names this node itself; using the default hub instead");
        }
    }
    for shared in listeners {
        shared.set_tools(&tools);
        let hubs = shared
            .servers()
            .endpoints()
            .map(|(path, site)| (path, site.endpoint.clone()));
        shared
            .node
            .sources()
            .own_listeners()
            .set(shared.listen, hubs.into());
    }
}
