//! What the next version of a file puts on the links.

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::{noise, retrained, sha256};
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::releases::{Released, SECOND};
use dfnode_tests::servers::origin::Origin;

/// Has the nodes download a version one after the other, each over its last output. Returns what each link received,
/// in percent of the length.
fn received_by_each(cluster: &Cluster<'_>, origin: &Origin, content: &[u8]) -> Vec<u64> {
    let digest = sha256(content);
    origin.publish("weights", content);
    let download = |node: &Node<'_>| {
        let before = node.host().counters();
        let get = node.get_with(&origin.url("weights"), &output(node), &["--max-age", "0s"]);
        expect_right(node, &get.run(), &digest);
        node.host().counters().since(before).received_bytes * 100 / content.len() as u64
    };
    cluster.nodes().iter().map(download).collect()
}

#[test]
fn a_replaced_output_is_the_base_at_both_ends() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let (origin, cluster) = (Origin::start(lab.source()), Cluster::start(&lab));
    // Nodes write a file of this length into the output, and keep no other copy.
    let old = noise(1, 64 << 20);
    received_by_each(&cluster, &origin, &old);
    let received = received_by_each(&cluster, &origin, &retrained(&old, 2));
    assert!(received[1] < 10, "{received:?}");
}

#[test]
fn a_released_node_in_the_crowd_gets_whole_blocks() {
    let Some((_turn, released)) = share_turn(&["nginx"]).zip(Released::find(SECOND)) else {
        return;
    };
    let lab = Lab::new(4, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.node_mut(2).set_program(released.program());
    cluster.start_all();
    let old = noise(1, 4 << 20);
    received_by_each(&cluster, &origin, &old);
    // The last node asks the released one for deltas too, which ignores that.
    let received = received_by_each(&cluster, &origin, &retrained(&old, 2));
    assert!(received[1] < 20 && received[2] >= 100, "{received:?}");
    for node in cluster.nodes() {
        assert!(!node.log().contains("isolated"), "{}", node.log());
    }
}
