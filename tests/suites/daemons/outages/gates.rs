//! A gated model that shows one file, `CITATION.cff`, to anybody.

use std::fs;

use dfnode_tests::wait::wait_until;

use super::kept::{MODEL, NAME, PIN, SETTINGS, TOKEN, expect_nothing, run, with_token};
use crate::fixture::{Cluster, Node};

const OPEN: &str = "CITATION.cff";
const STRANGERS: [&str; 2] = ["", "another"];

/// Returns the commit.
fn publish(cluster: &Cluster) -> String {
    let files: [(_, &[u8]); 3] = [
        (OPEN, b"cite us"),
        ("config.json", b"{}"),
        ("onnx/weights", &vec![7; 100_000]),
    ];
    cluster.source.hub.commit(NAME, &files)
}

fn fetch(node: &Node, token: &str, name: &str) -> Result<Vec<u8>, u16> {
    let path = format!("/hf/{NAME}/resolve/main/{name}");
    with_token(token, |login| node.fetch(&path, login))
}

fn restart_in_an_outage(cluster: &Cluster) {
    let [node] = cluster.each();
    // A stop waits for the notes.
    node.stop();
    cluster.source.hub.fail_with(503);
    cluster.start_first(1);
}

#[test]
fn an_open_file_opens_no_other() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], commit) = (cluster.each(), publish(&cluster));
    cluster.source.hub.make_private(NAME, TOKEN);
    run(node, TOKEN, &PIN).expect_success("pin");
    // A listing by commit does not say whether the model is gated.
    let by_commit = format!("{MODEL}@{commit}");
    for (token, model) in [("", MODEL), ("another", MODEL), ("a third", &by_commit)] {
        let open = ["get", model, "--include", OPEN, "-o", "open"];
        run(node, token, &open).expect_success("get");
        for name in ["config.json", "onnx/weights"] {
            let done = run(node, token, &["get", model, "--include", name, "-o", "all"]);
            assert_eq!(done.code, Some(3), "{name} for {token:?}");
            assert!(!fs::exists(node.path(&format!("all/{name}"))).unwrap());
        }
    }
    restart_in_an_outage(&cluster);
    wait_until("the weights for their owner", || {
        fetch(node, TOKEN, "onnx/weights").is_ok()
    });
    for token in STRANGERS {
        expect_nothing(node, NAME, token);
    }
}

#[test]
fn an_open_file_makes_no_other_public() {
    let cluster = Cluster::start(&[SETTINGS]);
    let [node] = cluster.each();
    publish(&cluster);
    cluster.source.hub.make_private(NAME, TOKEN);
    for name in [OPEN, "config.json"] {
        fetch(node, TOKEN, name).unwrap();
    }
    restart_in_an_outage(&cluster);
    for token in STRANGERS {
        expect_nothing(node, NAME, token);
    }
}

#[test]
fn an_open_file_does_not_reopen_a_pin() {
    let cluster = Cluster::start(&[SETTINGS]);
    let [node] = cluster.each();
    publish(&cluster);
    run(node, "", &["pin", MODEL, "--hosts=all", "--wait"]).expect_success("pin");
    cluster.source.hub.make_private(NAME, TOKEN);
    // A restart ends the authorizations.
    let restart = || {
        node.stop();
        cluster.start_first(1);
    };
    restart();
    assert_eq!(fetch(node, "", "config.json"), Err(401));
    restart();
    fetch(node, "", OPEN).unwrap();
    restart_in_an_outage(&cluster);
    for token in STRANGERS {
        expect_nothing(node, NAME, token);
    }
}
