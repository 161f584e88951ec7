//! No message quotes a secret that stands in the wrong place.

use std::fs;

use dfnode_tests::lab::Job;

use crate::fixture::{Cluster, Node};

const SECRET: &str = "5ec2e7a15ec2e7a15ec2e7a15ec2e7a1";

/// Runs a command with a variable, and with `SECRET` in the place of each `%`.
fn expect_hidden(node: &Node, words: &str, variable: Option<&str>) {
    let mut command = node.command(&[]);
    command.args(words.replace('%', SECRET).split(' '));
    command.env("DFNODE_DATA", node.data());
    command.envs(variable.map(|name| (name, format!("dfnode_secret_{SECRET}"))));
    let done = Job::new(command).run();
    assert!(
        !done.stdout.contains(SECRET) && !done.stderr.contains(SECRET),
        "{done:#?}"
    );
}

#[test]
fn no_setting_shows_a_secret() {
    let cluster = Cluster::prepare(&[""]);
    let [node] = cluster.each();
    for text in [
        "%",
        "cluster-key = 'dfnode-cluster-key-1:%'",
        "cluster-key = '%'",
        "admin-key = '%'",
        "parent = ['https://source.test']\nparent-token-file = '%'",
        "status-cert = '-----BEGIN PRIVATE KEY----- %'",
        "proxy = 'http://me:%@source.test'",
        "[source.a]\nurl = 's3://b'\nusers = ['*']\ncredentials = 'KEY=%'",
    ] {
        fs::write(node.path("wrong"), text.replace('%', SECRET)).unwrap();
        expect_hidden(node, "config check --config wrong", None);
        expect_hidden(node, "config print --config wrong", None);
    }
}

#[test]
fn no_flag_or_variable_shows_a_secret() {
    let cluster = Cluster::prepare(&[""]);
    let [node] = cluster.each();
    for words in [
        "key show --cluster-key %",
        "access show-key %",
        "config check --admin-key dfnode_secret_%",
        "config check --upstream-proxy http://me:%@source.test:x",
        "config set join=dfnode-cluster-key-1:%",
        "get me:%@source.test/f",
        "get http://source.test:x/f?sig=%",
        "get http://source.test/f -H Authorization: %",
        "get http://source.test/f --cert file:%",
    ] {
        expect_hidden(node, words, None);
    }
    for words in ["run --help", "config print"] {
        expect_hidden(node, words, Some("DFNODE_ADMIN_KEY"));
    }
}
