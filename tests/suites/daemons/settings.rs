//! `dfnode config set --cluster`.

use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

fn set(node: &Node, args: &[&str]) {
    node.ok(&[&["config", "set", "--cluster"], args].concat());
}

#[test]
fn a_hosts_file_beats_its_zone_and_the_cluster() {
    let cluster = Cluster::start(&["", "zone = 'z'", "zone = 'z'\ncache-size = '3G'"]);
    let nodes = cluster.each::<3>();
    let limits = || {
        nodes
            .each_ref()
            .map(|node| node.figure("cache_limit") / 1_000_000_000)
    };
    set(&nodes[2], &["cache-size=1G"]);
    set(&nodes[0], &["cache-size=2G", "--zone", "z"]);
    wait_until("the settings", || limits() == [1, 2, 3]);
    for (node, origin) in
        nodes
            .iter()
            .zip(["# the cluster", "# the cluster, for zone z", "dfnode.toml"])
    {
        let printed = node.ok(&["config", "print", "--config", &node.path("dfnode.toml")]);
        let line = printed.lines().find(|line| line.starts_with("cache-size"));
        assert!(line.unwrap().ends_with(origin), "{printed}");
    }
    for wrong in [
        "cache-size=much",
        "hub-upstream=http://h",
        "cache-sise=1G",
        "cache-size",
    ] {
        assert_eq!(
            nodes[0].run(&["config", "set", "--cluster", wrong]).code,
            Some(2),
            "{wrong}"
        );
    }

    // Both sides of a partition write, and one of them restarts alone.
    nodes[1].cut_off();
    set(&nodes[0], &["cache-size=4G"]);
    set(&nodes[1], &["cache-size=5G", "--zone", "z"]);
    nodes[1].kill();
    nodes[1].start();
    wait_until("the saved setting", || limits() == [4, 5, 3]);
    nodes[1].reconnect();
    nodes[0].wait_for_line(&["config", "list"], &["5G"]);
    nodes[0].ok(&["config", "unset", "--cluster", "cache-size", "--zone", "z"]);
    wait_until("both changes", || limits() == [4, 4, 3]);
}
