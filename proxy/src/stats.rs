//! The proxy's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use dfnode_node::MetricRow;

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Counters shared by all connections.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) connections: Counter,
    pub(crate) refused: Counter,
    pub(crate) tunnels: Counter,
    pub(crate) opened: Counter,
    pub(crate) rejected: Counter,
    pub(crate) requests: Counter,
    pub(crate) failures: Counter,
    pub(crate) blobs: Counter,
    pub(crate) blob_bytes: Counter,
    pub(crate) fallbacks: Counter,
    pub(crate) fallback_bytes: Counter,
    pub(crate) authorisations: Counter,
    pub(crate) refusals: Counter,
    pub(crate) tokens_shared: Counter,
}

impl Stats {
    /// Returns the current values for the node's metrics.
    pub(crate) fn rows(&self) -> Vec<MetricRow> {
        vec![
            (
                "proxy_connections",
                "Connections that clients made to the proxy",
                self.connections.get(),
            ),
            (
                "proxy_connections_refused",
                "Connections refused at the connection limit",
                self.refused.get(),
            ),
            (
                "proxy_tunnels",
                "TLS connections tunnelled without interception",
                self.tunnels.get(),
            ),
            (
                "proxy_intercepted",
                "TLS connections intercepted",
                self.opened.get(),
            ),
            (
                "proxy_leaf_rejected",
                "Clients that did not trust the proxy's certificate",
                self.rejected.get(),
            ),
            (
                "proxy_requests",
                "Requests that the proxy saw",
                self.requests.get(),
            ),
            (
                "proxy_upstream_failures",
                "Requests that no upstream answered",
                self.failures.get(),
            ),
            (
                "proxy_shared",
                "Responses served by the node",
                self.blobs.get(),
            ),
            (
                "proxy_shared_bytes",
                "Response bytes served by the node",
                self.blob_bytes.get(),
            ),
            (
                "proxy_fallbacks",
                "Responses that fell back to the upstream, in whole or in part",
                self.fallbacks.get(),
            ),
            (
                "proxy_fallback_bytes",
                "Bytes read from upstreams during failover",
                self.fallback_bytes.get(),
            ),
            (
                "proxy_authorisations",
                "Authorization checks sent to upstreams",
                self.authorisations.get(),
            ),
            (
                "proxy_refusals",
                "Authorization checks that were refused",
                self.refusals.get(),
            ),
            (
                "proxy_tokens_shared",
                "Token requests that waited for the answer to an identical one",
                self.tokens_shared.get(),
            ),
        ]
    }
}
