//! The source's latest answer for a file outranks every listing, pack and copy.

use std::fs;

use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use super::folder::{Folder, URL, get_as, name, url_of};
use super::{SAME_READERS, SOURCE_REFUSED};
use crate::fixture::{Cluster, Node, REFUSED_AGENT};

const KEY: &str = "data/set/a";
const OBJECT: &str = "s3://data/set/a";

/// Whether a caller without credentials gets a file from the cluster alone.
fn is_public(node: &Node, url: &str) -> bool {
    get_as(
        node,
        None,
        &[url, "-o", "-", "--no-source", "--max-age", "0"],
    )
    .code
        == Some(0)
}

fn wait_for_answers(node: &Node, count: usize) {
    wait_until("the news", || {
        let text = fs::read_to_string(node.data().join("answers")).unwrap_or_default();
        text.matches("anybody").count() >= count
    });
}

fn restart(cluster: &Cluster) {
    cluster.nodes.iter().for_each(Node::stop);
    cluster.start_first(cluster.nodes.len());
}

#[test]
fn no_pack_or_neighbour_undoes_a_refusal() {
    let cluster = Cluster::start(&[SAME_READERS]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    let (ann, key) = (Some("ann"), format!("data/set/{}", name(100)));
    folder.get(a, ann, "out");
    get_as(a, ann, &[URL, "-o", "most", "--exclude", &name(101)]).expect_success("get");
    folder.store.set_readers(&key, &["bob"]);
    let done = get_as(a, ann, &[&url_of(100), "-o", "one", "--max-age", "0"]);
    assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
    for output in ["again", "restarted"] {
        get_as(a, ann, &[URL, "-o", output]);
        assert_eq!(folder.missing(a, output), [name(100)]);
        restart(&cluster);
    }
    folder.store.set_readers(&key, &["ann"]);
    folder.get(a, ann, "allowed");
}

#[test]
fn max_age_zero_asks_for_each_file() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for node in [a, b] {
        folder.get(node, None, "out");
    }
    folder
        .store
        .set_readers(&format!("data/set/{}", name(5)), &["ann"]);
    folder.store.take_counts();
    get_as(a, None, &[URL, "-o", "asked", "--max-age", "0"]);
    assert_eq!(folder.missing(a, "asked"), [name(5)]);
    wait_for_answers(b, 1);
    for node in [a, b] {
        get_as(node, None, &[URL, "-o", "again"]);
        assert_eq!(folder.missing(node, "again"), [name(5)]);
    }
    assert_eq!(folder.store.take_counts().files, 0);
}

#[test]
fn a_daemons_max_age_zero_asks_too() {
    let cluster = Cluster::start(&["max-age = '0s'"]);
    let ([node], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(node, None, "out");
    folder
        .store
        .set_readers(&format!("data/set/{}", name(5)), &["ann"]);
    get_as(node, None, &[URL, "-o", "asked"]);
    assert_eq!(folder.missing(node, "asked"), [name(5)]);
}

#[test]
fn a_keys_answer_undoes_no_anonymous_refusal() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], file) = (cluster.each(), Resource::file(b"text"));
    let url = cluster.source.put("file", &file);
    a.get(&url);
    cluster.source.put("file", &file.only_for("Bearer a"));
    let get = ["get", &url, "-o", "-"];
    assert_eq!(
        b.run(&[&get[..], &["--source-only"]].concat()).code,
        SOURCE_REFUSED
    );
    b.ok(&[&get[..], &["--max-age=0", "-H", "Authorization: Bearer a"]].concat());
    cluster.source.set_reachable(false);
    let done = b.run(&get);
    assert!(done.code != Some(0) && done.stdout.is_empty(), "{done:#?}");
}

#[test]
fn a_host_that_was_down_learns_of_refusals() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], store) = (cluster.each(), &cluster.source.store);
    store.put(KEY, b"text");
    for node in [a, b] {
        node.get(OBJECT);
    }
    b.stop();
    store.set_readers(KEY, &["ann"]);
    let done = get_as(a, None, &[OBJECT, "-o", "-", "--max-age", "0"]);
    assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
    b.start();
    wait_for_answers(b, 1);
    restart(&cluster);
    get_as(b, Some("ann"), &[OBJECT, "-o", "-"]).expect_success("get");
    assert!(!is_public(a, OBJECT) && !is_public(b, OBJECT));
    store.set_readers(KEY, &[]);
    a.get(OBJECT);
    wait_until("the file's return", || is_public(b, OBJECT));
}

#[test]
fn an_answer_to_a_key_keeps_nothing_public() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], store) = (cluster.each(), &cluster.source.store);
    for node in [a, b] {
        let key = format!("data/{}", node.name());
        let url = store.put(&key, b"text");
        a.get(&url);
        restart(&cluster);
        store.set_readers(&key, &["ann"]);
        get_as(a, Some("ann"), &[&url, "-o", "-"]).expect_success("get");
        assert_eq!(get_as(node, None, &[&url, "-o", "-"]).code, SOURCE_REFUSED);
    }
}

#[test]
fn a_refusal_covers_copies_with_a_tag() {
    let cluster = Cluster::start(&[""]);
    let ([a], store) = (cluster.each(), &cluster.source.store);
    let tagged = ["get", OBJECT, "-o", "-", "--tag", "mine"];
    store.put(KEY, b"text");
    a.ok(&tagged);
    store.set_readers(KEY, &["ann"]);
    assert_eq!(a.run(&tagged[..4]).code, SOURCE_REFUSED);
    assert_eq!(a.run(&tagged).code, SOURCE_REFUSED);
    store.set_readers(KEY, &[]);
    a.ok(&tagged);
    store.fail_with(500);
    a.ok(&tagged);
}

#[test]
fn an_earlier_key_spoils_no_public_pin() {
    let cluster = Cluster::start(&[""; 4]);
    let ([a, b, c, d], store) = (cluster.each(), &cluster.source.store);
    store.put(KEY, b"text");
    for node in [b, c] {
        get_as(node, Some("ann"), &[OBJECT, "-o", "-"]).expect_success("get");
    }
    assert!(!is_public(b, OBJECT));
    a.ok(&["pin", URL, "--hosts", b.name(), "--wait"]);
    for node in [b, c, d] {
        node.wait_for_line(&["jobs"], &["ready"]);
        wait_for_answers(node, 1);
    }
    store.fail_with(500);
    restart(&cluster);
    a.stop();
    for node in [d, c, b] {
        node.ok(&["get", URL, "-o", "out"]);
        assert_eq!(fs::read(node.path("out/a")).unwrap(), b"text");
    }
}

#[test]
fn only_a_public_response_makes_a_copy_public() {
    let cluster = Cluster::start(&[""]);
    let ([a], source) = (cluster.each(), &cluster.source);
    let marked = |name, value: &str| Resource {
        headers: vec![(name, value.to_owned())],
        ..Resource::file(b"text")
    };
    source.publish("target", b"text");
    for (name, resource, header) in [
        ("public", Resource::file(b"text"), "User-Agent: x"),
        ("cookie", Resource::file(b"text"), "Cookie: a=b"),
        (
            "refused",
            Resource::file(b"text").only_for("Bearer a"),
            "Accept: */*",
        ),
        (
            "no-store",
            marked("cache-control", "no-store"),
            "Accept: */*",
        ),
        ("private", marked("cache-control", "private"), "Accept: */*"),
        ("vary", marked("vary", "authorization"), "Accept: */*"),
        ("agent", marked("vary", "user-agent"), "User-Agent: x"),
        (
            "hop",
            Resource::redirect("/target", ("cache-control", "private")),
            "Accept: */*",
        ),
    ] {
        let url = source.put(name, &resource);
        a.ok(&["get", &url, "-o", "-", "-H", "Authorization: Bearer a"]);
        a.run(&["get", &url, "-o", "-", "-H", header]);
        assert_eq!(is_public(a, &url), name == "public", "{name}");
    }
}

#[test]
fn any_kind_of_file_returns_after_a_refusal() {
    let cluster = Cluster::start(&[""]);
    let ([a], source) = (cluster.each(), &cluster.source);
    for (name, value) in [
        ("vary", "user-agent"),
        ("cache-control", "no-store"),
        ("x-stream", "1"),
    ] {
        let mut file = if name == "x-stream" {
            Resource::stream(b"text")
        } else {
            Resource::file(b"text")
        };
        file.headers.push((name, value.to_owned()));
        let url = source.put(name, &file);
        let get = ["get", &url, "-o", "-", "-H", "User-Agent: x"];
        a.ok(&get);
        source.put(name, &file.clone().only_for("Bearer a"));
        assert_eq!(
            a.run(&["get", &url, "-o", "-", "--max-age", "0"]).code,
            SOURCE_REFUSED
        );
        assert_eq!(a.run(&get).code, SOURCE_REFUSED, "{name}");
        source.put(name, &file);
        assert_eq!([a.ok(&get), a.ok(&get)], ["text"; 2], "{name}");
    }
}

#[test]
fn no_early_or_personal_refusal_spoils_a_pin() {
    let cluster = Cluster::start(&["", ""]);
    let [a, b] = cluster.each();
    let url = crate::fixture::url("file");
    assert_ne!(b.run(&["get", &url, "-o", "-"]).code, Some(0));
    cluster.source.publish("file", b"text");
    a.ok(&["pin", &url, "--hosts", a.name(), "--wait"]);
    b.wait_for_line(&["jobs"], &["ready"]);
    let agent = format!("User-Agent: {REFUSED_AGENT}");
    let done = b.run(&["get", &url, "-o", "-", "--max-age", "0", "-H", &agent]);
    assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
    cluster.source.set_reachable(false);
    assert_eq!(b.get(&url), b"text");
}
