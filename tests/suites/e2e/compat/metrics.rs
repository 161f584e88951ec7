//! The metrics of ef1c14e, on which dashboards and alerts rest. They include those of 1520573.

use dfnode_tests::cluster::started;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::wait::wait_until;

const COUNTERS: &str = "
    received_peer_bytes received_source_bytes served_cache_bytes sent_peer_bytes compression_saved_sent_bytes
    compression_saved_received_bytes gossip_sent_bytes gossip_received_bytes messages_sent messages_received
    violations blocks_dropped source_reads downloads proxy_connections proxy_connections_refused proxy_tunnels
    proxy_intercepted proxy_leaf_rejected proxy_requests proxy_upstream_failures proxy_shared proxy_shared_bytes
    proxy_fallbacks proxy_fallback_bytes proxy_authorisations proxy_refusals proxy_tokens_shared";
const GAUGES: &str = "
    peers links tasks downloads_active uploads_active ready cache_bytes cache_limit_bytes";

#[test]
fn released_metrics_keep_their_names_and_types() {
    let Some(_turn) = share_turn(&["curl"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let node = started(&lab.hosts()[0], &["--proxy", "127.0.0.1:65001"]);
    let mut page = String::new();
    // The proxy starts after the node, and brings its own metrics.
    wait_until("the start of the proxy", || {
        let mut curl = node.host().command("curl");
        curl.args(["-sSf", "http://127.0.0.1:65002/metrics"]);
        page = Job::new(curl).run().stdout;
        page.contains("dfnode_proxy_")
    });
    for (names, kind, suffix) in [(COUNTERS, "counter", "_total"), (GAUGES, "gauge", "")] {
        for name in names.split_whitespace() {
            let declared = format!("# TYPE dfnode_{name} {kind}\n");
            // A label would change the series that a query selects.
            let sample = format!("\ndfnode_{name}{suffix} ");
            let is_shown = page.contains(&declared) && page.contains(&sample);
            assert!(is_shown, "no {kind} {name} without labels in\n{page}");
        }
    }
}
