//! Sources that are busy for a moment, or that the operator spares.

use std::fs;
use std::path::Path;

use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Process};
use dfnode_tests::wait::wait_until;

use crate::fixture::Cluster;

#[test]
fn one_slow_down_does_not_fail_a_cached_private_object() {
    let cluster = Cluster::start(&[""]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put_for("bucket/a", b"secret", &["ann", "ben"]);
    for (user, is_reader) in [("ann", true), ("ben", true), ("eve", false)] {
        store.fail_once_with(503);
        let mut command = node.command(&["get", "s3://bucket/a", "-o", user]);
        command.env("AWS_ACCESS_KEY_ID", user);
        command.env("AWS_SECRET_ACCESS_KEY", "dummy");
        let done = Job::new(command).run();
        let got = fs::read(node.path(user)).ok();
        assert_eq!(got, is_reader.then(|| b"secret".to_vec()), "{done:#?}");
    }
}

#[test]
fn a_table_caps_the_connections_to_its_source() {
    let cluster = Cluster::start(&["[source.spared]\nurl = 's3://spared'\nconnections = 1"]);
    let ([node], store) = (cluster.each(), &cluster.source.store);
    store.put("spared/long", &noise(1, 1_000_000));
    store.put("spared/short", b"short");
    store.put("other/short", b"short");
    store.stall_after(100_000);
    let mut long = node.command(&["get", "s3://spared/long"]);
    let long = Process::start(&mut long, Path::new(&node.path("long.log")));
    wait_until("the long response", || store.has_stalled());
    store.take_counts();
    let mut short = node.command(&["get", "s3://spared/short", "-o", "first"]);
    let _short = Process::start(&mut short, Path::new(&node.path("short.log")));
    node.wait_for_line(&["tasks"], &["spared/short", "a limit"]);
    assert_eq!(store.take_counts().files, 0);
    node.ok(&["get", "s3://other/short", "-o", "other"]);
    drop(long);
    node.ok(&["get", "s3://spared/short"]);
}
