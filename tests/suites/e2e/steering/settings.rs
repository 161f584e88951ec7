//! `dfnode config set --cluster`.

use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::releases::Released;
use dfnode_tests::wait::wait_until;

use super::{config_file, ok, prepare, run, start, stop, wait_for_hosts};

fn cache_limit(node: &Node<'_>) -> u64 {
    node.status().unwrap()["cache_limit"].as_u64().unwrap()
}

fn set(node: &Node<'_>, args: &[&str]) {
    ok(node, &[&["config", "set", "--cluster"], args].concat());
}

#[test]
fn a_hosts_file_beats_its_zone_and_the_cluster() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |index| {
        ["", "zone = 'z'", "zone = 'z'\ncache-size = '3G'"][index].to_owned()
    });
    start(&mut cluster, 3);
    let limits = |nodes: &[Node<'_>]| {
        nodes
            .iter()
            .map(|node| cache_limit(node) / 1_000_000_000)
            .collect::<Vec<_>>()
    };
    let nodes = cluster.nodes();
    set(&nodes[2], &["cache-size=1G"]);
    set(&nodes[0], &["cache-size=2G", "--zone", "z"]);
    wait_until("the settings", || limits(nodes) == [1, 2, 3]);
    for (node, origin) in
        nodes
            .iter()
            .zip(["# the cluster", "# the cluster, for zone z", "dfnode.toml"])
    {
        let printed = ok(
            node,
            &[
                "config",
                "print",
                "--config",
                config_file(node).to_str().unwrap(),
            ],
        );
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
            run(&nodes[0], &["config", "set", "--cluster", wrong]).code,
            Some(2),
            "{wrong}"
        );
    }

    // Both sides of a partition write, and one of them restarts alone.
    nodes[1].host().set_link_up(false);
    set(&nodes[0], &["cache-size=4G"]);
    set(&nodes[1], &["cache-size=5G", "--zone", "z"]);
    cluster.node_mut(1).kill();
    cluster.node_mut(1).start_and_wait();
    let nodes = cluster.nodes();
    wait_until("the saved setting", || limits(nodes) == [4, 5, 3]);
    nodes[1].host().set_link_up(true);
    nodes[0].wait_until_printed(&["config", "list"], "5G");
    ok(
        &nodes[0],
        &["config", "unset", "--cluster", "cache-size", "--zone", "z"],
    );
    wait_until("both changes", || limits(nodes) == [4, 4, 3]);
}

#[test]
fn released_nodes_relay_cards_and_are_named() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    for released in Released::each_before_steering() {
        let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
        let mut cluster = prepare(&lab, |_| String::new());
        // The others join through it.
        std::fs::write(config_file(&cluster.nodes()[0]), "").unwrap();
        cluster.node_mut(0).set_program(released.program());
        cluster.start_all();
        wait_for_hosts(&cluster.nodes()[1], 2);
        let written = run(
            &cluster.nodes()[1],
            &["config", "set", "--cluster", "cache-size=1G"],
        );
        let named = format!(
            "too old to obey, or without a daemon: {}\n",
            lab.hosts()[0].v4()
        );
        assert!(written.stderr.ends_with(&named), "{written:#?}");
        wait_until("the setting", || {
            cache_limit(&cluster.nodes()[2]) == 1_000_000_000
        });

        // A downgrade leaves the record alone, and an upgrade finds it.
        let new = cluster.nodes()[2].program().to_owned();
        std::fs::write(config_file(&cluster.nodes()[2]), "").unwrap();
        stop(cluster.node_mut(1));
        for program in [released.program(), &new] {
            stop(cluster.node_mut(2));
            cluster.node_mut(2).set_program(program);
            cluster.node_mut(2).start_and_wait();
        }
        wait_until("the saved setting", || {
            cache_limit(&cluster.nodes()[2]) == 1_000_000_000
        });
    }
}
