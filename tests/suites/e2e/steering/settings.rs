//! `dfnode config set --cluster` beside released nodes.

use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::releases::Released;
use dfnode_tests::wait::wait_until;

use super::{config_file, prepare, run, stop, wait_for_hosts};

fn cache_limit(node: &Node<'_>) -> u64 {
    node.status().unwrap()["cache_limit"].as_u64().unwrap()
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
            "run an older dfnode, or run no daemon: {}\n",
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
