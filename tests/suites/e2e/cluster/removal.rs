//! `dfnode rm --cluster`.

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::releases::Released;
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use serde_json::{Value, json};

fn cache(node: &Node<'_>, url: &str, args: &[&str]) {
    node.get_with(url, &output(node), args)
        .run()
        .expect_success(url);
    wait_until("the end of the download", || {
        node.status().unwrap()["downloads"] == 0
    });
}

fn tasks(node: &Node<'_>) -> usize {
    node.json("tasks").unwrap().as_array().unwrap().len()
}

/// Returns stdout and stderr of a removal that succeeds.
fn remove(node: &Node<'_>, url: &str, args: &[&str]) -> (String, String) {
    let mut command = node.command(&["rm", "--cluster", url]);
    command.args(args);
    let done = Job::new(command).run();
    done.expect_success("rm");
    (done.stdout, done.stderr)
}

#[test]
fn every_copy_is_removed_on_all_hosts() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", b"content");
    let (cluster, url) = (Cluster::start(&lab), origin.url("file"));
    let nodes = cluster.nodes();
    cache(&nodes[1], &url, &["--tag", "one"]);
    cache(&nodes[2], &format!("{url}?page=2"), &[]);
    // This URL names another server on each host.
    let own = Origin::start(nodes[1].host());
    own.publish("file", b"content");
    let local = "http://localhost/file";
    cache(&nodes[1], local, &[]);

    let (said, _) = remove(&nodes[0], &url, &[]);
    assert!(
        said.starts_with("removed 2 files") && said.contains("on 2 of 3 hosts"),
        "{said}"
    );
    assert_eq!(nodes.iter().map(tasks).collect::<Vec<_>>(), [0, 1, 0]);
    remove(&nodes[0], local, &[]);
    assert_eq!(tasks(&nodes[1]), 1, "another host's localhost");
    let (said, _) = remove(&nodes[1], local, &["--json"]);
    let said: Value = serde_json::from_str(&said).unwrap();
    let fields = [
        "was_here",
        "announced",
        "hosts",
        "removed_on",
        "unconfirmed",
    ];
    assert_eq!(
        json!(fields.map(|field| &said[field])),
        json!([true, true, 3, 3, []])
    );
    assert_eq!(tasks(&nodes[1]), 0);
}

#[test]
fn released_nodes_are_named_and_still_remove() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    for released in Released::each_before_steering() {
        let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
        let origin = Origin::start(lab.source());
        let mut cluster = Cluster::prepare(&lab, &Options::default());
        cluster.node_mut(1).set_program(released.program());
        cluster.start_all();
        let [first, second] = ["first", "second"].map(|name| {
            origin.publish(name, b"content");
            origin.url(name)
        });
        // The second round repeats an announcement.
        for _ in 0..2 {
            for node in cluster.nodes() {
                cache(node, &first, &["--tag", "one"]);
                cache(node, &second, &[]);
            }
            let (said, _) = remove(&cluster.nodes()[0], &first, &[]);
            assert!(
                said.contains(") on 1 of 2 hosts") && said.contains("too old"),
                "{said}"
            );
            wait_until("the removal by gossip", || tasks(&cluster.nodes()[1]) == 1);
        }

        cluster.node_mut(1).set_program(dfnode_path().as_ref());
        let (said, warned) = remove(&cluster.nodes()[1], &second, &[]);
        assert!(
            said.ends_with("; removal announced to the cluster\n"),
            "{said}"
        );
        assert!(warned.contains("node is too old"), "{warned}");
        wait_until("the removal by gossip", || tasks(&cluster.nodes()[0]) == 0);
    }
}
