//! Blocks, pins and removals in a cluster with a released node.

use dfnode_tests::releases::{FIFTH, FOURTH, Released, SIXTH, THIRD};
use dfnode_tests::wait::wait_until;
use serde_json::json;

use crate::apply::file;
use crate::fixture::{Cluster, Node, REFUSED};

const SETTINGS: &str = "drain-timeout = '0s'";

/// Starts a host of this build, and one of a release.
pub(crate) fn start(released: &Released, settings: &str) -> Cluster {
    let cluster = Cluster::prepare(&[settings; 2]);
    let [new, old] = cluster.each();
    new.start();
    old.start_release(released.program());
    new.wait_for_hosts(2);
    old.wait_for_hosts(2);
    cluster
}

#[test]
fn releases_obey_removals_and_every_owners_block() {
    for released in [THIRD, FOURTH, FIFTH, SIXTH]
        .into_iter()
        .filter_map(Released::find)
    {
        let cluster = start(&released, SETTINGS);
        let [new, old] = cluster.each();
        let url = cluster.source.publish("file", b"content");
        for (asking, other) in [(new, old), (old, new)] {
            other.get(&url);
            other.wait_until_idle();
            asking.ok(&["rm", "--cluster", &url]);
            assert!(!other.has(&url));
        }

        let is_blocked = |node: &Node| node.run(&["get", &url, "-o", "-"]).code == REFUSED;
        for owner in ["web", "security"] {
            new.ok(&[
                "apply",
                &file(
                    new,
                    owner,
                    json!({"blocks": [{"name": url, "reason": owner}]}),
                ),
            ]);
        }
        new.ok(&["apply", &file(new, "web", json!({}))]);
        old.wait_for_line(&["block"], &[&url, "security"]);
        wait_until("the block", || is_blocked(old) && is_blocked(new));
        old.ok(&["unblock", &url]);
        wait_until("its end", || !is_blocked(old) && !is_blocked(new));
    }
}

#[test]
fn nothing_is_guessed_of_unrecorded_queries() {
    let Some(released) = Released::find(THIRD) else {
        return;
    };
    let cluster = start(&released, SETTINGS);
    let [new, old] = cluster.each();
    let url = cluster.source.publish("download", b"content");
    let [first, second] = [1, 2].map(|id| format!("{url}?id={id}"));
    old.ok(&["pin", &first, "--hosts", "all", "--wait"]);
    let refused = new.run(&["unpin", &second]);
    assert!(
        refused.code == Some(4) && refused.stderr.contains("only pin"),
        "{refused:#?}"
    );
    new.ok(&["unpin", &url]);

    let url = cluster.source.publish("export", b"content");
    for node in [new, old] {
        node.get(&format!("{url}?id=1"));
        node.get(&format!("{url}?id=2"));
    }
    new.wait_for_line(&["ls", "--all"], &[&url, "some or all: host-1"]);
}
