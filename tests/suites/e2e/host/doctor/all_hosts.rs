//! `dfnode doctor --all`, and hosts that are dead or cannot join.

use std::fs;

use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::sha256;
use dfnode_tests::lab::{Job, share_turn};
use dfnode_tests::releases::{Released, SECOND};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use serde_json::Value;

use super::{Line, PATIENCE, checks, expect, expect_of, lab};

fn prepare(lab: &dfnode_tests::lab::Lab) -> Cluster<'_> {
    let options = Options {
        run: vec!["--listen=0.0.0.0:65000".to_owned()],
        env: Vec::new(),
    };
    Cluster::prepare(lab, &options)
}

fn addr(node: &Node<'_>) -> String {
    format!("{}:65000", node.host().v4())
}

fn topic(node: &Node<'_>) -> String {
    format!("{} {}", addr(node), node.host().name())
}

fn expect_all(node: &Node<'_>, lines: &[Line<'_>]) {
    expect_of(|| node.command(&["doctor", "--all"]), lines);
}

/// Runs curl under containerd's name until the node listens.
fn curl(node: &Node<'_>, args: &[&str]) -> String {
    let mut text = String::new();
    wait_until("a response", || {
        let mut curl = node.host().command("curl");
        curl.args(["-s", "-A", "containerd/v2.1.0"]).args(args);
        let done = Job::new(curl).run();
        text = done.stdout;
        done.code == Some(0)
    });
    text
}

fn page(node: &Node<'_>, path: &str) -> String {
    curl(node, &["-i", &format!("http://127.0.0.1:65002/{path}")])
}

#[test]
fn each_host_is_judged_by_its_pulls() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = lab(4);
    let origin = Origin::start(lab.source());
    let path = format!("v2/secret/blobs/sha256:{}", sha256(b"layer"));
    fs::create_dir_all(origin.file("v2/secret/blobs")).unwrap();
    fs::write(origin.file(&path), "layer").unwrap();
    let mut cluster = prepare(&lab);
    cluster.node_mut(3).set_env("DFNODE_PROXY", "off");
    cluster
        .node_mut(1)
        .set_env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    cluster.start_all();
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| &cluster.nodes()[at]);
    let (proxy, url) = ("http://127.0.0.1:65001", origin.url(&path));
    assert_eq!(curl(a, &["-x", proxy, &url]), "layer");
    assert_eq!(
        curl(b, &["-x", proxy, "-H", "If-None-Match: \"x\"", &url]),
        "layer"
    );
    let lines = [
        ("ok", &*topic(a), "containerd pulled through the node"),
        (
            "fail",
            "pulls",
            "the pulls of containerd from source.test:80",
        ),
        (
            "note",
            &*topic(b),
            "not shared: containerd from source.test:80",
        ),
        ("ok", &*topic(c), "no pull has come through"),
        ("fail", "pulls", "kubectl exec"),
        ("note", &*topic(d), "no proxy"),
    ];
    expect_all(d, &lines);
    let all = Value::from(checks(d.command(&["doctor", "--all"])));
    assert!(!all.to_string().contains("secret"), "{all:#}");
    expect(a, &[("ok", "pulls", "source.test:80")]);

    curl(b, &["-x", proxy, &url]);
    curl(a, &[&format!("{proxy}/v2/app/manifests/1?ns=typo.test")]);
    let image = format!("{proxy}/v2/dfnode-doctor/{:.10}-1", c.peer_id());
    let ask = |path: &str| curl(c, &[&format!("{image}/{path}?ns=dfnode-doctor.invalid")]);
    let manifest: Value = serde_json::from_str(&ask("manifests/latest")).unwrap();
    ask(&format!(
        "blobs/{}",
        manifest["config"]["digest"].as_str().unwrap()
    ));
    expect_all(
        a,
        &[
            ("note", "pulls", "typo.test:443 have failed"),
            ("ok", &topic(b), "source.test"),
            ("ok", &topic(c), "the test image"),
        ],
    );
}

#[test]
fn a_host_that_is_too_old_is_named() {
    let (Some(_turn), Some(released)) = (share_turn(&[]), Released::find(SECOND)) else {
        return;
    };
    let lab = lab(2);
    let program = lab.dir().join("released");
    fs::copy(released.program(), &program).unwrap();
    let mut cluster = prepare(&lab);
    cluster.node_mut(0).set_env("DFNODE_PROXY", "off");
    cluster.node_mut(1).set_program(&program);
    cluster.start_all();
    let [new, old] = [0, 1].map(|at| &cluster.nodes()[at]);
    expect_all(new, &[("note", &addr(old), "too old")]);
}

#[test]
fn a_dead_host_is_named_everywhere() {
    let Some(_turn) = share_turn(&["curl"]) else {
        return;
    };
    let lab = lab(3);
    let mut cluster = prepare(&lab);
    (0..3).for_each(|at| cluster.node_mut(at).set_env("DFNODE_PROXY", "off"));
    cluster.start_all();
    cluster.node_mut(2).kill();
    cluster.wait_for_members(2, PATIENCE);
    let (a, dead) = (&cluster.nodes()[0], addr(&cluster.nodes()[2]));
    for peer in a.json("peers").unwrap().as_array().unwrap() {
        assert!(peer["addrs"][0].is_string(), "{peer:#}");
    }
    let tells = |line: &str| line.contains("has stopped answering") && line.contains(&dead);
    wait_until("the log line", || a.log().lines().any(tells));
    expect(a, &[("note", "cluster", &format!("down or gone: {dead}"))]);
    expect_all(
        a,
        &[
            ("note", &topic(&cluster.nodes()[2]), "has been down"),
            ("note", "cluster", "is down"),
        ],
    );
    wait_until("the metric", || {
        page(a, "metrics").contains("dfnode_peers_down 1\n")
    });

    cluster.node_mut(2).start();
    expect(&cluster.nodes()[0], &[("ok", "cluster", "2 other members")]);
}

#[test]
fn a_failed_join_shows_in_readiness_and_metrics() {
    let Some(_turn) = share_turn(&["curl"]) else {
        return;
    };
    let lab = lab(2);
    let mut cluster = prepare(&lab);
    cluster.node_mut(1).start_and_wait();
    let lone = &cluster.nodes()[1];
    lone.wait_until_shown("status", r#""ready": true"#);
    let ready = page(lone, "readyz");
    assert!(
        ready.starts_with("HTTP/1.1 503") && ready.contains("cannot join"),
        "{ready}"
    );
    assert!(page(lone, "metrics").contains("dfnode_join_failed 1\n"));

    cluster.node_mut(0).start();
    let joined = &cluster.nodes()[1];
    wait_until("readiness", || {
        page(joined, "readyz").starts_with("HTTP/1.1 200")
    });
    assert!(page(joined, "metrics").contains("dfnode_join_failed 0\n"));
}
