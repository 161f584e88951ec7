//! What the next version of a file puts on the links.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use dfnode_testkit::sizes::skips_long_form;
use dfnode_testkit::skip::skip;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options, summary};
use dfnode_tests::files::{noise, retrained, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, run_all, share_turn};
use dfnode_tests::releases::{Released, SECOND, THIRD};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::stores::tool;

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

#[test]
fn the_third_release_exchanges_deltas_in_place() {
    let Some((_turn, released)) = share_turn(&["nginx"]).zip(Released::find(THIRD)) else {
        return;
    };
    for older in [0, 1] {
        let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
        let origin = Origin::start(lab.source());
        let mut cluster = Cluster::prepare(&lab, &Options::default());
        cluster.node_mut(older).set_program(released.program());
        cluster.start_all();
        let old = noise(1, 4 << 20);
        received_by_each(&cluster, &origin, &old);
        let in_place = received_by_each(&cluster, &origin, &retrained(&old, 2))[1];
        let moved = received_by_each(&cluster, &origin, &old[8..])[1];
        assert!(in_place < 20 && moved >= 100, "{in_place} %, {moved} %");
        for node in cluster.nodes() {
            assert!(!node.log().contains("isolated"), "{}", node.log());
        }
    }
}

/// Shares a folder of one file from the first node, and has the others get it at once. Returns what the busiest link
/// carried in one direction, in thousandths of the length.
fn busiest_link(cluster: &Cluster<'_>, name: &str, folder: &Path) -> u64 {
    let file = fs::read_dir(folder).unwrap().next().unwrap().unwrap();
    let (content, nodes) = (fs::read(file.path()).unwrap(), cluster.nodes());
    let before: Vec<_> = nodes.iter().map(|node| node.host().counters()).collect();
    let share = nodes[0].command(&[
        "share",
        folder.to_str().unwrap(),
        "--name",
        &format!("team/{name}"),
    ]);
    Job::new(share).run().expect_success("share");
    let output = |node: &Node<'_>| node.host().dir().join(name);
    let get = |node: &Node<'_>| node.get(&format!("dfnode://team/{name}"), &output(node));
    let done = run_all(nodes[1..].iter().map(get).collect());
    let links = nodes.iter().zip(before);
    let links: Vec<_> = links
        .map(|(node, before)| node.host().counters().since(before))
        .collect();
    for ((node, link), done) in nodes.iter().zip(&links).skip(1).zip(&done) {
        let copy = fs::read(output(node).join(file.file_name()));
        assert!(copy.is_ok_and(|copy| copy == content), "{done:#?}");
        let on_wire = summary(done)["from_peers_on_wire"].as_u64().unwrap();
        assert!((1..link.received_bytes).contains(&on_wire), "{done:#?}");
    }
    let bytes = links.iter().map(|it| it.received_bytes.max(it.sent_bytes));
    bytes.max().unwrap() * 1000 / content.len() as u64
}

#[test]
fn a_renamed_longer_checkpoint_travels_as_deltas() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let (cluster, old) = (Cluster::start(&lab), noise(1, 20 << 20));
    let new = retrained(&old, 2)
        .chunks(100_000)
        .collect::<Vec<_>>()
        .join(&[0; 64][..]);
    let [_, permille] = [(9, old), (10, new)].map(|(step, content)| {
        let folder = lab.hosts()[0].dir().join(step.to_string());
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join(format!("ckpt_{step}.pt")), content).unwrap();
        busiest_link(&cluster, "model", &folder)
    });
    assert!(permille <= 80, "{permille}");
}

#[test]
fn real_checkpoints_cost_at_most_eight_percent() {
    if skips_long_form() {
        return;
    }
    let python =
        env::var_os("DFNODE_TORCH_PYTHON").map_or_else(|| tool("torch/bin/python"), Into::into);
    if !python.exists() {
        return skip("needs PyTorch from DFNODE_FULL=1 .ci/store-tools");
    }
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Mbit(100), Shape::Mbit(100));
    let forms = lab.hosts()[0].dir().join("forms");
    let mut write = Command::new(python);
    write
        .args(["-c", include_str!("checkpoints.py")])
        .arg(&forms);
    assert!(write.status().unwrap().success());
    let (cluster, mut costs) = (Cluster::start(&lab), Vec::new());
    for form in fs::read_dir(forms).unwrap().map(Result::unwrap) {
        let name = form.file_name().into_string().unwrap();
        let [_, permille] =
            ["9", "10"].map(|step| busiest_link(&cluster, &name, &form.path().join(step)));
        eprintln!("{name}: {permille} thousandths of the length");
        costs.push(permille);
    }
    assert!(
        costs.len() == 6 && costs.iter().all(|it| *it <= 80),
        "{costs:?}"
    );
}
