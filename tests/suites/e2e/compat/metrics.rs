//! The metrics of 7c31f878, on which dashboards and alerts rest. They include those of the earlier releases.

use std::collections::BTreeSet;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Node, Options, started};
use dfnode_tests::curl::curl;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::releases::{Released, SIXTH};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

use super::metrics_page;

const COUNTERS: &str = "
    received_peer_bytes received_source_bytes served_cache_bytes sent_peer_bytes compression_saved_sent_bytes
    compression_saved_received_bytes gossip_sent_bytes gossip_received_bytes messages_sent messages_received
    violations blocks_dropped source_reads downloads proxy_connections proxy_connections_refused proxy_tunnels
    proxy_intercepted proxy_leaf_rejected proxy_requests proxy_upstream_failures proxy_shared proxy_shared_bytes
    proxy_fallbacks proxy_fallback_bytes proxy_authorisations proxy_refusals proxy_tokens_shared
    background_read_waits delta_saved_received_bytes delta_saved_sent_bytes proxy_connection_logins
    proxy_outage_responses unconfirmed_downloads unshared_downloads streamed_downloads links_opened";
const GAUGES: &str = "
    peers links tasks downloads_active uploads_active ready cache_bytes cache_limit_bytes join_failed pinned_bytes
    pins_missing";
/// One series of each of these metrics with labels. The comparison with the released program covers their other series.
const LABELLED: [&str; 2] = [
    r#"dfnode_download_separations_total{reason="slow"}"#,
    r#"dfnode_problems{kind="upstream-down",severity="error"}"#,
];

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
        page = metrics_page(&node);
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
    for name in LABELLED {
        wait_until(name, || series(&node).contains(name));
    }
}

/// The types of a node's metrics, and its series with their labels and buckets.
fn series(node: &Node<'_>) -> BTreeSet<String> {
    let page = metrics_page(node);
    let lines = page.lines().filter_map(|line| match line {
        _ if line.starts_with("# TYPE") => Some(line.to_owned()),
        _ if line.starts_with('#') => None,
        // The values of these labels differ between builds.
        _ if line.starts_with("dfnode_build_info") => Some(line.split('"').step_by(2).collect()),
        _ => Some(line.rsplit_once(' ')?.0.to_owned()),
    });
    lines.collect()
}

#[test]
fn equal_work_gives_the_released_series() {
    let Some((_turn, released)) = share_turn(&["nginx", "curl"]).zip(Released::find(SIXTH)) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", b"content");
    let [mut old, mut new] = [0, 1].map(|place| Node::new(&lab.hosts()[place], Options::default()));
    old.set_program(released.program());
    for node in [&mut old, &mut new] {
        node.start_and_wait();
        for name in ["file", "file", "missing"] {
            node.get(&origin.url(name), &output(node)).run();
        }
        Job::new(curl(node, &origin.url("file"), &[]))
            .run()
            .expect_success("a relayed request");
        wait_until("the failure's record", || {
            metrics_page(node).contains(r#"outcome="failed""#)
        });
    }
    for node in [&old, &new] {
        wait_until("the first periodic count", || {
            let page = metrics_page(node);
            page.contains("dfnode_peers_down") && page.contains("dfnode_problems")
        });
    }
    let lost = &series(&old) - &series(&new);
    assert!(lost.is_empty(), "{lost:#?}");
}
