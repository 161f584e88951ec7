//! What `get` says about the age of a version.

use dfnode_tests::lab::Finished;
use dfnode_tests::wait::wait_until;

use crate::fixture::Cluster;

#[test]
fn get_tells_the_age_of_an_earlier_check() {
    let cluster = Cluster::start(&["max-age = '1h'"; 2]);
    let [first, second] = cluster.each();
    let [one, other] = ["one", "other"].map(|name| cluster.source.publish(name, b"text"));
    let tells = |done: Finished| {
        done.expect_success("get")
            .stderr
            .contains("last checked with the source")
    };
    let both = ["get", &one, &other, "-o", "both"];
    assert!(!tells(first.run(&both)));
    wait_until("the age of unchanged files", || tells(first.run(&both)));
    wait_until("the age of a peer's check", || {
        tells(second.run(&["get", &one, "-o", "got"]))
    });
    assert!(!tells(second.run(&[
        "get",
        &one,
        "-o",
        "got",
        "--max-age=0"
    ])));
}

#[test]
fn a_new_release_is_checked_by_its_own_sums() {
    const OLD: &str = "cba06b5736faf67e54b07b561eae94395e774c517a7d910a54369e1263ccfbd4";
    const NEW: &str = "11507a0e2f5e69d5dfa40a62a1bd7b6ee57e6bcd85c67c9b8431b36fff21c437";
    let cluster = Cluster::start(&["max-age = '1h'"]);
    let [node] = cluster.each();
    for (content, digest) in [("old", OLD), ("new", NEW)] {
        let url = cluster.source.publish("app", content.as_bytes());
        let sums = format!("{digest}  app\n");
        cluster.source.publish("SHA256SUMS", sums.as_bytes());
        node.ok(&["get", &url, "-o", "app", "--digest-from=SHA256SUMS"]);
        assert_eq!(std::fs::read_to_string(node.path("app")).unwrap(), content);
    }
}

#[test]
fn a_requests_headers_can_only_lower_max_age() {
    let cluster = Cluster::start(&["max-age = '1h'"]);
    let [node] = cluster.each();
    let publish = |text: &str| cluster.source.publish("latest", text.as_bytes());
    let url = publish("first");
    let get = |header: &str| node.ok(&["get", &url, "-o", "-", "-H", header]);
    node.get(&url);
    publish("second");
    assert_eq!(get("Cache-Control: max-age=600, no-transform"), "first");
    wait_until("the end of the header's max-age", || {
        get("Cache-Control: max-age=1") == "second"
    });
    std::fs::write(node.path("headers"), "Cache-Control: no-cache").unwrap();
    for header in [
        "Cache-Control: no-cache",
        "cache-control: max-age=600, No-Store",
        "Cache-Control: max-age=0",
        "Cache-Control: max-age=soon",
        "Pragma: no-cache",
        "@headers",
    ] {
        publish(header);
        assert_eq!(get(header), header);
    }
    node.ok(&["get", &url, "--no-source", "-H", "Pragma: no-cache"]);
    node.configure("max-age = '0s'");
    node.ok(&["reload"]);
    publish("last");
    assert_eq!(get("Cache-Control: max-age=600"), "last");
}
