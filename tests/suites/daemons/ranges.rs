//! What `get --range` costs the source and the cache.

use std::fs;

use dfnode_tests::files::noise;

use crate::fixture::Cluster;

#[test]
fn a_range_costs_about_its_length() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let content = noise(1, 5_000_000);
    for (name, bytes, limit) in [("short", 1000, 2000), ("long", 400_000, 600_000)] {
        let url = cluster.source.publish(name, &content);
        let range = format!("3000000-{}", 3_000_000 + bytes - 1);
        node.ok(&["get", &url, "-o", name, "--range", &range]);
        assert!(fs::read(node.path(name)).unwrap() == content[3_000_000..][..bytes]);
        let costs = (cluster.source.bytes_to(node), node.figure("cache_bytes"));
        assert!(costs.0 < limit && costs.1 < limit, "{name}: {costs:?}");
    }
}
