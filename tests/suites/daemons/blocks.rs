//! `dfnode block`.

use dfnode_tests::files::noise;
use dfnode_tests::servers::counting::Resource;
use dfnode_tests::wait::wait_until;

use crate::fixture::{Cluster, REFUSED};

#[test]
fn a_block_removes_interrupts_and_refuses() {
    let cluster = Cluster::start(&[""; 2]);
    let [first, second] = cluster.each();
    let leak = cluster.source.publish("leak", b"secret");
    let slow = Resource::file(&noise(1, 30_000_000)).slowly(100_000);
    let slow = cluster.source.put("slow", &slow);
    first.ok(&["pin", &leak, "--hosts", "all", "--wait"]);
    first.ok(&["block", &leak, "--reason", "it holds a password"]);
    wait_until("the removal, in spite of the pin", || {
        first.tasks() + second.tasks() == 0
    });
    let refused = second.run(&["get", &format!("{leak}?again"), "-o", "got"]);
    assert!(
        refused.code == REFUSED && refused.stderr.contains("it holds a password"),
        "{refused:#?}"
    );
    let (status, body) = second.through_proxy(&leak, &[]);
    assert!(
        status == 403 && body.ends_with("it holds a password\n"),
        "{status} {body}"
    );
    second.wait_for_line(&["jobs", &leak], &["refuses it"]);
    second.ok(&["unblock", &leak]);
    second.get(&leak);

    let mut slow = second.spawn(&["get", &slow, "-o", "got"]);
    wait_until("the slow download", || {
        second.figure("downloads") == 1 && second.tasks() == 2
    });
    first.ok(&["block", "source.test"]);
    assert_eq!(slow.wait().code(), REFUSED, "{}", slow.log());
    wait_until("the removal of the source's files", || {
        first.tasks() + second.tasks() == 0
    });
}

#[test]
fn a_pin_keeps_the_files_that_are_not_blocked() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [bad, good] = ["bad", "good"].map(|it| cluster.source.publish(it, it.as_bytes()));
    node.ok(&["pin", &bad, &good, "--hosts", "all", "--wait"]);
    node.ok(&["block", &bad]);
    wait_until("the removal of one file", || node.tasks() == 1);
    node.run(&["rm", "--all"]);
    assert!(node.has(&good));
    node.stop();
    node.start();
    node.run(&["rm", "--all"]);
    assert!(node.has(&good));
}

#[test]
fn a_blocked_tag_covers_digest_and_layers() {
    let cluster = Cluster::start(&[""; 2]);
    let ([first, second], registry) = (cluster.each(), &cluster.source.registry);
    let bad = registry.push("team/app:bad", &[b"base", b"bad"]);
    let good = registry.push("team/app:good", &[b"base", b"good"]).by_tag;
    second.pull(&good, &[]).unwrap();
    let before = second.tasks();
    second.ok(&["pin", &bad.by_tag, "--hosts", second.name(), "--wait"]);
    let said = first.ok(&["block", &bad.by_tag]);
    for words in [
        &bad.by_digest,
        "kept 1 file that",
        "falls back to the registry",
    ] {
        assert!(said.contains(words), "{said}");
    }
    wait_until("the layers' removal", || second.tasks() == before);
    assert!(second.has(&good));
    for name in [&bad.by_tag, &bad.by_digest] {
        assert_eq!(second.pull(name, &[]), Err(403));
    }
    first.ok(&["unblock", &format!("docker://{}", bad.by_tag)]);
    second.pull(&bad.by_digest, &[]).unwrap();

    first.ok(&["block", &bad.by_digest]);
    let tag = "/v2/team/app/manifests/bad?ns=registry.test";
    assert_eq!(second.ask_proxy("HEAD", tag, &[]).status(), 403);
    assert_eq!(second.fetch(tag, &[("if-none-match", "\"old\"")]), Err(403));
    wait_until("the layers' removal", || second.tasks() == before);
}

#[test]
fn a_tag_that_nobody_pulled_covers_its_digest() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let image = cluster.source.registry.push("team/app:bad", &[b"bad"]);
    node.ok(&["block", &image.by_tag]);
    assert_eq!(node.pull(&image.by_digest, &[]), Err(403));
}

#[test]
fn names_and_web_urls_block_each_other() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let commit = cluster.source.hub.commit("team/model", &[("a", b"{}")]);
    let object = cluster.source.store.put("bucket/key", b"secret");
    let (at_hub, at_store) = (
        "http://hub.test/team/model/resolve/main/a",
        "http://store.test/bucket/key",
    );
    let by_commit = format!("hf://team/model@{commit}");
    let of_model = [
        "hf://Team/model",
        "hf://model",
        "hf://team/model@main",
        &by_commit,
        at_hub,
        "hub.test.",
    ];
    for (name, web, rules) in [
        ("hf://team/model/a", at_hub, &of_model[..]),
        (&object, at_store, &[&object, at_store, "store.test:80"]),
    ] {
        for rule in rules {
            node.get(name);
            node.ok(&["block", rule]);
            wait_until(rule, || node.tasks() == 0);
            assert_eq!(
                node.run(&["get", name, "-o", "got"]).code,
                REFUSED,
                "{rule}"
            );
            for header in [
                ("accept", "*/*"),
                ("if-none-match", "\"old\""),
                ("range", "bytes=0-0,1-1"),
            ] {
                assert_eq!(node.fetch(web, &[header]), Err(403), "{rule} {header:?}");
            }
            node.ok(&["unblock", rule]);
        }
    }
}

#[test]
fn blocks_are_listed_by_the_names_that_end_them() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    for name in [
        "registry.test/team/app:1",
        "registry.test:5000",
        "http://source.test/file",
    ] {
        node.ok(&["block", name]);
        let listed = node.ok(&["block"]);
        assert!(listed.contains(&format!("\n{name} ")), "{listed}");
        node.ok(&["unblock", name]);
    }
}

#[test]
fn bare_digits_are_no_host() {
    let cluster = Cluster::start(&[""]);
    let done = cluster.nodes[0].run(&["block", &"ab".repeat(32)]);
    assert!(
        done.code == Some(2) && done.stderr.contains("sha256:HEX"),
        "{done:#?}"
    );
}
