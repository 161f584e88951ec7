//! Whether a folder comes in one version depends on what its listing says, and not on the kind of its store.

use std::fs;

use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

/// Runs a command for an `oss://` URL at the store. Spaces separate its arguments.
fn run(node: &Node, line: &str) {
    let line = format!("{line} --anonymous --endpoint http://store.test/");
    node.ok(&line.split(' ').collect::<Vec<_>>());
}

fn publish(cluster: &Cluster, bucket: &str, content: &[u8]) {
    for name in ["a", "b"] {
        cluster
            .source
            .store
            .put(&format!("{bucket}/data/{name}"), content);
    }
}

fn contents(node: &Node) -> [String; 2] {
    ["all/a", "all/b"].map(|path| fs::read_to_string(node.path(path)).unwrap())
}

#[test]
fn another_stores_folder_comes_in_one_version() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    // A bucket with a dot in its name is addressed by the path.
    publish(&cluster, "my.bucket", b"old");
    run(node, "pin oss://my.bucket/data/ --hosts 1 --wait");
    publish(&cluster, "my.bucket", b"new");
    run(node, "get oss://my.bucket/data/a -o one --max-age 0");
    cluster.source.store.break_listings();
    run(node, "get oss://my.bucket/data/ -o all");
    assert_eq!(contents(node), ["old", "old"]);
}

#[test]
fn an_exact_listing_gives_its_empty_files() {
    let cluster = Cluster::start(&[""; 2]);
    let [holder, other] = cluster.each();
    // This store's tags are no MD5.
    cluster.source.store.put("bucket/data/a", b"text");
    cluster.source.store.put("bucket/data/b", b"");
    holder.ok(&[
        "pin",
        "s3://bucket/data/",
        "--hosts",
        holder.name(),
        "--wait",
    ]);
    other.wait_for_line(&["jobs"], &["ready"]);
    cluster.source.store.fail_with(503);
    other.ok(&["get", "s3://bucket/data/", "-o", "all"]);
    assert_eq!(contents(other), ["text", ""]);
}

#[test]
fn a_listing_with_other_tags_gives_the_newest_files() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    publish(&cluster, "odd", b"old");
    node.ok(&["pin", "s3://odd/data/", "--hosts", "1", "--wait"]);
    publish(&cluster, "odd", b"new");
    let get = ["get", "s3://odd/data/", "-o", "all"];
    node.ok(&get);
    cluster.source.store.fail_with(503);
    node.ok(&get);
    assert_eq!(contents(node), ["new", "new"]);
}

#[test]
fn ls_calls_only_the_listed_version_pinned() {
    let cluster = Cluster::start(&[""; 2]);
    let [holder, other] = cluster.each();
    let url = cluster.source.store.put("bucket/data/a", b"old");
    holder.ok(&[
        "pin",
        "s3://bucket/data/",
        "--hosts",
        holder.name(),
        "--wait",
    ]);
    other.wait_for_line(&["jobs"], &["ready"]);
    cluster.source.store.put("bucket/data/a", b"newer");
    for (node, bytes, is_pinned) in [(holder, 3, true), (other, 5, false)] {
        node.ok(&["get", &url, "-o", "one", "--max-age", "0"]);
        wait_until("the file's row", || {
            let list = node.json(&["ls"]);
            let row = &list["content"][0];
            row["bytes"] == bytes && row["is_pinned"] == is_pinned
        });
    }
}

#[test]
fn a_pin_warns_of_a_folder_that_redirects() {
    let cluster = Cluster::start(&[""]);
    let ([node], source) = (cluster.each(), &cluster.source);
    source.publish("v1/a", b"text");
    let mut page = Resource::file(b"<a href='a'>a</a>");
    page.headers.push(("content-type", "text/html".to_owned()));
    let target = source.put("v1/", &page);
    let moved = source.put("latest/", &Resource::redirect("/v1/", ("x-any", "1")));
    for (url, warns) in [(&target, false), (&moved, true)] {
        let done = node.run(&["pin", "-r", url, "--hosts", "1"]);
        done.expect_success(url);
        assert_eq!(done.stderr.contains("pin the target"), warns, "{done:#?}");
    }
}
