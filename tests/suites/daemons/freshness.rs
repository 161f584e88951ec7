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
