//! Who owns the name of a share, and which versions it keeps.

use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, Node};

const NAME: &str = "dfnode://team/model";

/// Shares `content` under the name, and returns its address.
fn share(node: &Node, content: &str) -> String {
    std::fs::write(node.path(content), content).unwrap();
    node.ok(&["share", content, "--name", "team/model"])
        .trim()
        .to_owned()
}

/// Lets a host whose clock is a day behind claim the name before it joins. Returns the address of its share.
fn claim_from_the_past(node: &Node) -> String {
    node.set_clock(-86_400);
    node.cut_off();
    node.start();
    let address = share(node, "second");
    node.reconnect();
    address
}

#[test]
fn has_means_the_version_just_published() {
    let cluster = Cluster::start(&[""; 2]);
    let [owner, reader] = cluster.each();
    // A version sometimes spreads faster than a command starts.
    for step in 0..8 {
        let content = format!("step-{step}");
        share(owner, &content);
        assert!(!reader.has(NAME), "{content}");
        assert_eq!(reader.get(NAME), content.as_bytes());
        reader.wait_for_line(&["has", NAME], &["yes"]);
    }
}

#[test]
fn a_wrong_clock_takes_no_name() {
    let cluster = Cluster::prepare(&[""; 3]);
    let [owner, witness, late] = cluster.each();
    owner.start();
    share(owner, "alone");
    witness.start();
    owner.wait_for_hosts(2);
    let addresses = [share(owner, "first"), claim_from_the_past(late)];
    for node in &cluster.nodes {
        for address in &addresses {
            node.wait_for_line(&["shares"], &[address]);
        }
        assert_eq!(node.get(NAME), b"first");
    }
}

#[test]
fn two_claims_without_witnesses_are_disputed() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [owner, late] = cluster.each();
    cluster.start_first(1);
    let addresses = [share(owner, "first"), claim_from_the_past(late)];
    owner.wait_for_line(&["shares"], &[&addresses[1]]);
    let done = owner.run(&["get", NAME, "-o", "-"]);
    let names_both = addresses.iter().all(|it| done.stderr.contains(it));
    assert!(done.code == Some(1) && names_both, "{done:#?}");
    late.ok(&["unshare", NAME]);
    wait_until("the owner's version", || {
        owner.run(&["get", NAME, "-o", "-"]).stdout == "first"
    });
}

#[test]
fn a_jump_of_the_clock_ends_no_reservation() {
    let cluster = Cluster::start(&[""; 2]);
    let [owner, ahead] = cluster.each();
    ahead.wait_for_line(&["shares"], &[&share(owner, "first")]);
    ahead.set_clock(400 * 86_400);
    // Root may move the name, which stays its owner's.
    share(ahead, "second");
    let shown = ahead.json(&["shares", NAME]);
    assert!(
        shown[0]["owner"].as_str().unwrap().ends_with(owner.name()),
        "{shown}"
    );
}

#[test]
fn a_dropped_version_does_not_return() {
    let cluster = Cluster::start(&[""; 2]);
    let [owner, other] = cluster.each();
    let dropped = share(owner, "0");
    other.wait_for_line(&["shares"], &[&dropped]);
    owner.stop();
    let [.., newest] = ["1", "2", "3"].map(|content| share(other, content));
    other.ok(&["unshare", &newest]);
    let left = other.json(&["shares", NAME]);
    assert_eq!(left.as_array().unwrap().len(), 2, "{left}");
}

#[test]
fn a_label_means_its_version() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    for name in ["team/run", "run"] {
        for (content, label) in [("one", "a"), ("two", "b"), ("two", "c")] {
            std::fs::write(node.path("file"), content).unwrap();
            node.ok(&["share", "file", "--copy", "--name", name, "--label", label]);
        }
        let [first, second] = ["a", "b"].map(|label| format!("dfnode://{name}@{label}"));
        assert_eq!(node.get(&first), b"one");
        assert_eq!(node.get(&second), b"two");
        assert!(node.has(&first));
        node.ok(&["preheat", &second, "--wait"]);
        node.ok(&["unshare", &first]);
        let listed = node.ok(&["shares", name]);
        assert!(
            listed.contains("run@b (earlier)") && !listed.contains("run@a"),
            "{listed}"
        );
        std::fs::write(node.path("file"), "three").unwrap();
        node.ok(&["share", "file", "--copy", "--name", name, "--label", "b"]);
        node.ok(&["unshare", &second]);
        assert_eq!(node.get(&second), b"two");
    }
}

#[test]
fn an_owner_key_publishes_from_another_host() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [first, second] = cluster.each();
    // With an admin key, the node's own user is no operator.
    let admin = first.ok(&["access", "new-key", &first.path("admin")]);
    for node in &cluster.nodes {
        node.configure(&format!("admin-key = ['{}']", admin.trim()));
        std::fs::write(node.path("file"), node.name()).unwrap();
    }
    cluster.start_first(2);
    let key = format!("--owner-key={}", first.path("owner"));
    let line = ["share", "file", "--name=team/model", &key];
    second.wait_for_line(&["shares"], &[first.ok(&line).trim()]);
    std::fs::write(second.path("wrong"), "x".repeat(32)).unwrap();
    for flag in ["--copy", "--owner-key=wrong", "--owner-key=missing"] {
        let done = second.run(&["share", "file", "--name=team/model", flag]);
        assert!(done.stderr.contains("belongs to"), "{done:#?}");
    }
    first.wait_for_line(&["shares"], &[second.ok(&line).trim(), first.name()]);
    assert_eq!(first.get(NAME), second.name().as_bytes());
    let done = first.run(&["share", ".", "--name=team/model", &key]);
    assert!(done.stderr.contains("lies in what you share"), "{done:#?}");
}
