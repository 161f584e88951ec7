//! The gauges that each scrape takes from the node's status.

use dfnode_api::get::Status;
use dfnode_base::metrics::{Metric, Metrics};

const JOIN_FAILED: Metric = Metric::new(
    "join_failed",
    "Whether none of the members that the node was told to join can be joined",
);

/// A metric's name, help text and value.
type Row<T> = (&'static str, &'static str, T);

/// Renders the current values.
pub(super) fn render(status: &Status, has_failed_to_join: bool, metrics: &Metrics) -> String {
    metrics.set(JOIN_FAILED, &[], has_failed_to_join.into());
    for (name, help, value) in gauges(status) {
        metrics.set(Metric::new(name, help), &[], value);
    }
    metrics.render()
}

fn gauges(status: &Status) -> Vec<Row<i64>> {
    vec![
        (
            "peers",
            "Members of the cluster that are alive, this node not among them",
            i64::from(status.peers),
        ),
        (
            "links",
            "Open connections to peers",
            i64::from(status.links),
        ),
        (
            "tasks",
            "Tasks that the node holds or waits for",
            i64::from(status.tasks),
        ),
        (
            "downloads_active",
            "Local callers that wait for a download",
            i64::from(status.downloads),
        ),
        (
            "uploads_active",
            "Blocks on their way to peers",
            i64::from(status.uploads),
        ),
        (
            "ready",
            "Whether the node has found its cluster, or has stopped waiting for it",
            i64::from(status.ready),
        ),
        (
            "cache_bytes",
            "Bytes that the cache takes",
            signed(status.cache_bytes),
        ),
        (
            "cache_limit_bytes",
            "Bytes that the cache may take",
            signed(status.cache_limit),
        ),
    ]
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
