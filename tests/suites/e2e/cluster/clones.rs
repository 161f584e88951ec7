//! Hosts that were cloned from one image, and so start with one identity.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Cluster, Node, Options, dfnode};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

const RENEWED: &str = "a new identity";
const LENGTH: usize = 2_000_000;

fn with_cluster(hosts: usize, test: impl FnOnce(&Lab, Cluster<'_>)) {
    if let Some(_turn) = share_turn(&["nginx", "iptables"]) {
        let lab = Lab::new(hosts, Shape::Unshaped, Shape::Unshaped);
        test(&lab, Cluster::prepare(&lab, &Options::default()));
    }
}

fn stop(node: &mut Node<'_>) {
    node.process().signal(Signal::TERM);
    node.process().wait();
}

/// Copies the whole data folder of the node `from` to all later nodes.
fn clone_from(cluster: &Cluster<'_>, from: usize) {
    let nodes = cluster.nodes();
    for clone in &nodes[from + 1..] {
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(nodes[from].data()).arg(clone.data());
        Job::new(copy).run().expect_success("cp");
    }
}

/// Makes an image of the node `from` after it has run, and gives it to all later nodes. Returns its id.
fn image_of(cluster: &mut Cluster<'_>, from: usize) -> String {
    let node = cluster.node_mut(from);
    node.start_and_wait();
    let id = node.peer_id();
    stop(node);
    clone_from(cluster, from);
    id
}

/// Waits until all nodes have different ids, and each knows all the others.
fn wait_until_distinct(nodes: &[Node<'_>]) {
    wait_until("a cluster of different nodes", || {
        let id = |node: &Node<'_>| Some(node.status()?["peer"].as_str()?.to_owned());
        let ids: BTreeSet<_> = nodes.iter().filter_map(id).collect();
        let knows_all = |node: &Node<'_>| {
            let peers = node.json("peers").unwrap_or_default().to_string();
            ids.iter().filter(|id| peers.contains(*id)).count() == nodes.len() - 1
        };
        ids.len() == nodes.len() && nodes.iter().all(knows_all)
    });
}

fn expect_one_copy(lab: &Lab, nodes: &[Node<'_>]) {
    wait_until_distinct(nodes);
    let (origin, content) = (Origin::start(lab.source()), noise(5, LENGTH));
    origin.publish("file", &content);
    for node in nodes {
        let get = node.get(&origin.url("file"), &output(node));
        get.run().expect_success("get");
        assert!(fs::read(output(node)).unwrap() == content);
    }
    let sent = origin.copies("file").body_bytes;
    let logs: Vec<_> = nodes.iter().map(Node::log).collect();
    assert!(sent < 2 * LENGTH as u64, "{sent}\n{}", logs.join("\n"));
}

fn renewals(nodes: &[Node<'_>]) -> usize {
    let count = |node: &Node<'_>| node.log().matches(RENEWED).count();
    nodes.iter().map(count).sum()
}

#[test]
fn clones_that_start_together_share_one_copy() {
    with_cluster(4, |lab, mut cluster| {
        image_of(&mut cluster, 1);
        for index in 0..4 {
            cluster.node_mut(index).start();
        }
        expect_one_copy(lab, cluster.nodes());
        assert!((2..=3).contains(&renewals(cluster.nodes())));
    });
}

#[test]
fn clones_can_join_their_running_original() {
    with_cluster(3, |lab, mut cluster| {
        let original = image_of(&mut cluster, 0);
        for index in 0..3 {
            cluster.node_mut(index).start_and_wait();
            wait_until_distinct(&cluster.nodes()[..=index]);
        }
        expect_one_copy(lab, cluster.nodes());
        assert_eq!(cluster.nodes()[0].peer_id(), original);
        assert_eq!(renewals(cluster.nodes()), 2);
    });
}

#[test]
fn clones_need_not_reach_each_other() {
    with_cluster(3, |lab, mut cluster| {
        image_of(&mut cluster, 1);
        let hosts = lab.hosts();
        let mut block = hosts[1].command("sh");
        let rules = "iptables -A INPUT -s $0 -j DROP; iptables -A OUTPUT -d $0 -j DROP";
        block.args(["-ec", rules, hosts[2].name()]);
        Job::new(block).run().expect_success("iptables");
        for index in 0..3 {
            cluster.node_mut(index).start_and_wait();
        }
        wait_until("a new identity", || renewals(cluster.nodes()) > 0);
    });
}

#[test]
fn clones_find_each_other_by_mdns() {
    with_cluster(2, |_, mut cluster| {
        image_of(&mut cluster, 0);
        let start = |node: &Node<'_>| {
            let mut run = dfnode(node.host());
            run.args(["run", "--data"]).arg(node.data());
            Process::start(&mut run, &node.host().dir().join("dfnode.log"))
        };
        let _running: Vec<_> = cluster.nodes().iter().map(start).collect();
        wait_until_distinct(cluster.nodes());
    });
}

#[test]
fn a_clone_without_daemon_shares_too() {
    with_cluster(2, |lab, mut cluster| {
        let origin = Origin::start(lab.source());
        origin.publish("file", &noise(5, LENGTH));
        image_of(&mut cluster, 0);
        cluster.node_mut(0).start_and_wait();
        let (url, [original, clone]) = (origin.url("file"), cluster.nodes()) else {
            panic!("two nodes");
        };
        let first = original.get(&url, &output(original));
        first.run().expect_success("get");
        let mut get = clone.get_as_member(&url, &output(clone));
        get.args(["--linger", "0s"]);
        let done = Job::new(get).run();
        done.expect_success("get");
        assert!(done.stderr.contains(RENEWED), "{}", done.stderr);
        assert!(origin.copies("file").body_bytes < 2 * LENGTH as u64);
    });
}

#[test]
fn a_moved_node_keeps_its_identity() {
    with_cluster(3, |lab, mut cluster| {
        for index in 0..2 {
            cluster.node_mut(index).start_and_wait();
        }
        wait_until_distinct(&cluster.nodes()[..2]);
        let id = cluster.nodes()[1].peer_id();
        // The cluster still has the record with the former address, where another node answers.
        cluster.node_mut(1).kill();
        clone_from(&cluster, 1);
        fs::remove_dir_all(cluster.nodes()[1].data()).unwrap();
        for index in 1..3 {
            cluster.node_mut(index).start_and_wait();
        }
        expect_one_copy(lab, cluster.nodes());
        assert_eq!(cluster.nodes()[2].peer_id(), id);
        assert_eq!(renewals(cluster.nodes()), 0);
    });
}
