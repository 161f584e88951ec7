//! `dfnode share` on a real link, and between real users.

use std::fs;
use std::path::Path;

use dfnode_tests::cluster::Node;
use dfnode_tests::files::{noise, retrained, tree};
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::shared_host::{DAEMON, SharedHost};
use dfnode_tests::wait::wait_until;

use super::{REFUSED, ok, prepare, run, start};

const NAME: &str = "dfnode://team/model";
/// Long enough for a part of its own.
const LARGE: usize = 9_000_000;
const NOT_FOUND: Option<i32> = Some(4);
const NO_COPY: Option<i32> = Some(10);

fn path(node: &Node<'_>, name: &str) -> String {
    node.host().dir().join(name).display().to_string()
}

fn share(node: &Node<'_>, args: &[&str]) -> String {
    let done = run(node, &[&["share"], args].concat());
    let printed = &done.expect_success("share").stdout;
    assert!(!done.stderr.contains("warning"), "{done:#?}");
    let [address] = printed.lines().collect::<Vec<_>>()[..] else {
        panic!("{printed}")
    };
    address.to_owned()
}

#[test]
fn a_names_next_version_travels_as_its_difference() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let [sharer, other] = cluster.nodes() else {
        unreachable!("two hosts")
    };
    let (folder, output) = (path(sharer, "in"), path(other, "out"));
    fs::create_dir(&folder).unwrap();
    let mut weights = noise(1, LARGE + 2_000_000);
    let (get, preheat) = (["get", NAME, "-o", &output], ["preheat", NAME, "--wait"]);
    for (step, way) in ["first", "get", "preheat", "replica"]
        .into_iter()
        .enumerate()
    {
        weights = retrained(&weights, step as u64);
        let (large, small) = weights.split_at(LARGE);
        for (name, bytes) in [("large", large), ("small", small)] {
            fs::write(path(sharer, "next"), bytes).unwrap();
            fs::rename(path(sharer, "next"), format!("{folder}/{name}")).unwrap();
        }
        let before = other.host().counters();
        let replicas = if way == "replica" { "1" } else { "0" };
        share(
            sharer,
            &[
                &folder,
                "--name",
                "team/model",
                "--replicas",
                replicas,
                "--wait",
            ],
        );
        if way == "preheat" {
            ok(sharer, &preheat);
        }
        ok(other, &get);
        assert_eq!(tree(Path::new(&output)), tree(Path::new(&folder)));
        let received = other.host().counters().since(before).received_bytes;
        assert_eq!(received < 1_500_000, way != "first", "{way}: {received}");
    }
}

#[test]
fn users_share_and_move_only_their_own() {
    let Some(_turn) = share_turn(&["useradd"]) else {
        return;
    };
    let host = SharedHost::new();
    let _daemon = host.start("root", "dfnode run --no-mdns", DAEMON);
    wait_until("steering", || {
        host.run("bob", "dfnode shares").code == Some(0)
    });
    host.ask("alice", "umask 077; echo one > model; echo private > diary");
    host.ask(
        "bob",
        "echo two > model; mkdir links; ln -s /home/alice/diary links/diary",
    );
    for attempt in ["/home/alice/diary", "links", "links --follow-links"] {
        let done = host.run("bob", &format!("dfnode share {attempt}"));
        assert_eq!((done.code, &*done.stdout), (Some(2), ""), "{done:#?}");
    }
    // Root ends its own share of equal content, and not the user's.
    let own = host.ask("alice", "dfnode share model");
    host.ask("root", "dfnode unshare $(dfnode share /home/alice/model)");
    host.ask("alice", &format!("dfnode unshare {own}"));
    host.ask("alice", "dfnode share model --name team/model");
    // On a slow machine it expires before the command ends.
    host.run("alice", "dfnode share model --name lapsed --ttl 1");
    wait_until("the name's expiry", || {
        host.run("bob", "dfnode shares lapsed").code == Some(4)
    });
    for attempt in [
        "share model --name team/model",
        "unshare team/model",
        "share model --name lapsed",
        "unshare lapsed",
    ] {
        let done = host.run("bob", &format!("dfnode {attempt}"));
        assert!(
            done.code == REFUSED && done.stderr.contains("belongs to user"),
            "{done:#?}"
        );
    }
    host.ask("alice", "dfnode unshare lapsed");
    host.ask(
        "bob",
        "dfnode share model --name lapsed && dfnode unshare lapsed",
    );
    let read = format!("dfnode get -o - {NAME}");
    assert_eq!(host.ask("bob", &read), "one");
    host.ask("root", "dfnode share /home/bob/model --name team/model");
    assert_eq!(host.ask("bob", &read), "two");
    host.ask("alice", "dfnode share model --name team/model");
    assert_eq!(host.ask("bob", &read), "one");

    let secret = host.ask("alice", "dfnode share diary --secret");
    let (bare, key) = secret.split_once("?key=").unwrap();
    assert_eq!(host.ask("alice", &format!("dfnode has '{secret}'")), "yes");
    assert_eq!(
        host.ask("alice", &format!("dfnode get -o - '{secret}'")),
        "private"
    );
    let shown = "dfnode shares --json; dfnode tasks --json; dfnode status --json";
    assert!(!host.ask("bob", shown).contains(bare));
    assert!(
        !host
            .ask("root", &format!("{shown}; dfnode audit"))
            .contains(key)
    );
    assert_eq!(
        host.run("bob", &format!("dfnode get -o - {bare}")).code,
        NO_COPY
    );
    assert_eq!(
        host.run("bob", &format!("dfnode unshare {bare}")).code,
        NOT_FOUND
    );
    assert_eq!(
        host.ask("bob", &format!("dfnode get -o - '{secret}'")),
        "private"
    );
}
