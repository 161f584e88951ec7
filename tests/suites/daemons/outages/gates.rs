//! A gated model that shows one file, `CITATION.cff`, to anybody.

use std::fs;

use dfnode_tests::wait::wait_until;

use super::commit;
use super::kept::{MODEL, NAME, PIN, SETTINGS, TOKEN, expect_nothing, load, run, with_token};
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
    let ([node], id) = (cluster.each(), publish(&cluster));
    cluster.source.hub.make_private(NAME, TOKEN);
    run(node, TOKEN, &PIN).expect_success("pin");
    // A listing by commit does not say whether the model is gated.
    let by_commit = format!("{MODEL}@{id}");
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

#[test]
fn a_pin_keeps_access_although_its_largest_file_is_open() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit(NAME, &[(OPEN, b"cite us"), ("config.json", b"{}")]);
    hub.make_private(NAME, TOKEN);
    run(node, TOKEN, &PIN).expect_success("pin");
    run(node, "another", &["get", &format!("{MODEL}/{OPEN}")]).expect_success("get");
    restart_in_an_outage(&cluster);
    wait_until("the file for its owner", || {
        fetch(node, TOKEN, "config.json").is_ok()
    });
    for token in STRANGERS {
        expect_nothing(node, NAME, token);
    }
}

#[test]
fn a_mirror_that_opens_the_gate_makes_a_pin_public() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], name) = (cluster.each(), "team/mirrored");
    let (model, files) = (format!("hf://{name}"), commit(&cluster, name, 1).1);
    run(node, TOKEN, &["pin", &model, "--hosts=all", "--wait"]).expect_success("pin");
    assert!(load(node, name, "another").unwrap() == files);
    restart_in_an_outage(&cluster);
    wait_until("the model for anybody", || {
        load(node, name, "").as_ref() == Ok(&files)
    });
}
