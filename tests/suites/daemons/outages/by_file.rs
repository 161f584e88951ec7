//! A hub's answer counts for its own file. The hub says nothing about gates, unless a test makes it.

use std::fs;

use dfnode_tests::releases::{Released, SIXTH};
use dfnode_tests::wait::wait_until;
use serde_json::Value;

use super::kept::{SETTINGS, run, with_token};
use crate::fixture::{Cluster, Node, Permissions, Readers};
use crate::mixed;

const NAME: &str = "lab/clips";
const MODEL: &str = "hf://lab/clips";
const INDEX: &str = "index.csv";
const CLIPS: [&str; 2] = ["clips/1.mp4", "clips/2.mp4"];
const PIN: [&str; 4] = ["pin", MODEL, "--hosts=all", "--wait"];
const KEEP: [&str; 5] = ["pin", MODEL, "--hosts=all", "--wait", "--keep-access=1h"];

fn publish(cluster: &Cluster) {
    let files = [INDEX, CLIPS[0], CLIPS[1]].map(|it| (it, it.as_bytes()));
    cluster.source.hub.commit(NAME, &files);
    restrict(cluster, &CLIPS, None);
}

/// Lets only root and Ann read these `files`.
fn restrict(cluster: &Cluster, files: &[&'static str], gated: Option<bool>) {
    let readers = Readers::Tokens(vec!["root", "ann"]);
    let permissions = Permissions {
        gated,
        files: files.iter().map(|it| (*it, readers.clone())).collect(),
        ..Permissions::default()
    };
    cluster.source.hub.set_permissions(NAME, permissions);
}

fn gets(node: &Node, token: &str, file: &str) -> bool {
    let path = format!("/hf/{NAME}/resolve/main/{file}");
    with_token(token, |login| node.fetch(&path, login)).is_ok_and(|it| it == file.as_bytes())
}

/// Waits until an outage gives the token exactly these files on the last host. The hub answers between the tries.
fn expect_in_outage(cluster: &Cluster, token: &str, expected: &[&str]) {
    let (node, hub) = (cluster.nodes.last().unwrap(), &cluster.source.hub);
    wait_until(&format!("only {expected:?} for {token:?}"), || {
        node.ok(&["status"]);
        hub.fail_with(503);
        let mut got = vec![INDEX, CLIPS[0], CLIPS[1]];
        got.retain(|file| gets(node, token, file));
        hub.switch_on();
        got == expected
    });
}

#[test]
fn a_later_download_reopens_a_model() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    publish(&cluster);
    let get = |output: &str| run(node, "", &["get", MODEL, "-o", output]).code == Some(0);
    for round in ["first", "again"] {
        restrict(&cluster, &[], Some(false));
        assert!(get(round));
        wait_until("the model in an outage", || {
            hub.fail_with(402);
            let is_served = get(&format!("{round}-outage"));
            hub.switch_on();
            is_served
        });
        let private = Permissions {
            repository: Readers::Tokens(vec!["root"]),
            ..Permissions::default()
        };
        hub.set_permissions(NAME, private);
        assert!(!get("refused"));
    }
}

#[test]
fn a_pin_is_public_file_by_file() {
    let cluster = Cluster::start(&[SETTINGS; 2]);
    let [node, _] = cluster.each();
    publish(&cluster);
    run(node, "root", &PIN).expect_success("pin");
    expect_in_outage(&cluster, "", &[INDEX]);
    // A refusal that is no news does not take the open file away, even for a moment.
    assert_eq!(
        run(node, "", &["get", &format!("{MODEL}/{}", CLIPS[0])]).code,
        Some(3)
    );
    cluster.source.hub.fail_with(503);
    assert!(gets(node, "", INDEX));
    assert!(!gets(node, "", CLIPS[0]));
}

#[test]
fn only_its_own_grant_undoes_a_files_refusal() {
    let cluster = Cluster::start(&[SETTINGS]);
    let [node] = cluster.each();
    publish(&cluster);
    restrict(&cluster, &[], Some(false));
    run(node, "", &PIN).expect_success("pin");
    restrict(&cluster, &CLIPS[1..], Some(false));
    let refused = run(node, "", &["get", MODEL, "--max-age=0", "-o", "first"]);
    assert_eq!(refused.code, Some(3));
    expect_in_outage(&cluster, "", &[INDEX, CLIPS[0]]);
    node.stop();
    cluster.start_first(1);
    assert_eq!(run(node, "", &["get", MODEL, "-o", "second"]).code, Some(3));
    restrict(&cluster, &[], Some(false));
    assert!(gets(node, "", CLIPS[1]));
    expect_in_outage(&cluster, "", &[INDEX, CLIPS[0], CLIPS[1]]);
}

#[test]
fn a_refusal_counts_in_any_spelling() {
    for way in [
        "get hf://LAB/CLIPS/clips/1.mp4",
        "get hf://lab/clips/clips/1.mp4 --source-only",
        "get http://hub.test/lab/clips/resolve/main/clips/1.mp4",
    ] {
        let cluster = Cluster::start(&[SETTINGS]);
        let [node] = cluster.each();
        publish(&cluster);
        restrict(&cluster, &[], None);
        run(node, "", &PIN).expect_success("pin");
        restrict(&cluster, &CLIPS, None);
        let words: Vec<_> = way.split(' ').collect();
        assert_eq!(run(node, "", &words).code, Some(3), "{way}");
        cluster.source.hub.fail_with(503);
        assert!(!gets(node, "", CLIPS[0]), "{way}");
    }
}

#[test]
fn a_file_that_is_already_there_earns_its_access() {
    let cluster = Cluster::start(&[SETTINGS; 2]);
    let [node, _] = cluster.each();
    publish(&cluster);
    run(node, "root", &KEEP).expect_success("pin");
    fs::create_dir_all(node.path("out/clips")).unwrap();
    fs::write(node.path(&format!("out/{}", CLIPS[0])), CLIPS[0]).unwrap();
    run(
        node,
        "ann",
        &["get", MODEL, "--include", CLIPS[0], "-o", "out"],
    )
    .expect_success("get");
    wait_until("the question for her file", || {
        let answers = cluster.source.hub.answers(NAME);
        answers
            .iter()
            .any(|it| it.token == "ann" && it.file.is_some())
    });
    expect_in_outage(&cluster, "ann", &[INDEX, CLIPS[0]]);
}

#[test]
fn a_grant_covers_no_later_version() {
    let cluster = Cluster::start(&[SETTINGS]);
    let [node] = cluster.each();
    let first = [(CLIPS[0], &b"a draft"[..]), (CLIPS[1], CLIPS[1].as_bytes())];
    cluster.source.hub.commit(NAME, &first);
    restrict(&cluster, &CLIPS, None);
    run(node, "root", &KEEP).expect_success("pin");
    run(node, "ann", &["get", MODEL, "-o", "out"]).expect_success("get");
    expect_in_outage(&cluster, "ann", &CLIPS[1..]);
    publish(&cluster);
    run(node, "root", &KEEP).expect_success("pin");
    expect_in_outage(&cluster, "root", &[INDEX, CLIPS[0], CLIPS[1]]);
    expect_in_outage(&cluster, "ann", &[INDEX, CLIPS[1]]);
}

#[test]
fn a_whole_pins_grant_follows_its_unchanged_files() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    let [changed, same] = CLIPS.map(|it| (it, it.as_bytes()));
    hub.commit(NAME, &[(CLIPS[0], b"a draft"), same]);
    restrict(&cluster, &CLIPS, None);
    run(node, "ann", &KEEP).expect_success("pin");
    // A full book drops the grants of single files, and a large pin has none.
    node.stop();
    let book = node.data().join("notes");
    let mut notes: Vec<Value> = serde_json::from_slice(&fs::read(&book).unwrap()).unwrap();
    let single = notes.extract_if(.., |it| it["text"].as_str().unwrap().starts_with('~'));
    assert_eq!(single.count(), CLIPS.len());
    fs::write(book, serde_json::to_vec(&notes).unwrap()).unwrap();
    cluster.start_first(1);
    hub.commit(NAME, &[("about.md", b"new"), changed, same]);
    run(node, "root", &KEEP).expect_success("pin");
    expect_in_outage(&cluster, "ann", &CLIPS[1..]);
    publish(&cluster);
    run(node, "root", &KEEP).expect_success("pin");
    expect_in_outage(&cluster, "ann", &[INDEX, CLIPS[1]]);
}

#[test]
fn a_version_that_was_tried_counts_once_pinned() {
    let cluster = Cluster::start(&[SETTINGS]);
    let [node] = cluster.each();
    cluster.source.hub.commit(NAME, &[(CLIPS[0], b"a draft")]);
    restrict(&cluster, &CLIPS, None);
    run(node, "root", &KEEP).expect_success("pin");
    publish(&cluster);
    run(node, "ann", &["get", MODEL, "-o", "out"]).expect_success("get");
    run(node, "root", &KEEP).expect_success("pin");
    expect_in_outage(&cluster, "ann", &[INDEX, CLIPS[0], CLIPS[1]]);
}

#[test]
fn a_tokens_refused_listing_closes_a_pin() {
    let cluster = Cluster::start(&[SETTINGS]);
    let [node] = cluster.each();
    publish(&cluster);
    restrict(&cluster, &[], None);
    run(node, "", &PIN).expect_success("pin");
    let private = Permissions {
        repository: Readers::Tokens(vec!["root"]),
        ..Permissions::default()
    };
    cluster.source.hub.set_permissions(NAME, private);
    assert_eq!(run(node, "eve", &["get", MODEL]).code, Some(4));
    expect_in_outage(&cluster, "", &[]);
}

#[test]
fn a_returning_host_keeps_the_refusal_it_finds() {
    let cluster = Cluster::start(&[SETTINGS; 2]);
    let [first, second] = cluster.each();
    publish(&cluster);
    restrict(&cluster, &[], None);
    run(first, "", &PIN).expect_success("pin");
    second.stop();
    restrict(&cluster, &CLIPS, None);
    assert_eq!(run(first, "", &["get", MODEL]).code, Some(3));
    second.start();
    second.wait_for_hosts(2);
    expect_in_outage(&cluster, "", &[INDEX]);
    first.stop();
    cluster.source.hub.fail_with(503);
    assert!(!gets(second, "", CLIPS[0]));
}

#[test]
fn same_readers_extends_a_grant_within_its_folder() {
    let setting = format!("same-readers = ['{MODEL}/clips/?endpoint=http://hub.test']");
    let cluster = Cluster::start(&[&setting]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    publish(&cluster);
    run(node, "root", &["get", MODEL, "-o", "root"]).expect_success("get");
    run(node, "ann", &["get", MODEL, "-o", "ann"]).expect_success("get");
    let answers = hub.answers(NAME).into_iter();
    assert_eq!(
        answers
            .filter(|it| it.token == "ann" && it.file.is_some())
            .count(),
        2
    );
    run(
        node,
        "eve",
        &["get", MODEL, "--include", INDEX, "-o", "eve"],
    )
    .expect_success("get");
    assert_eq!(run(node, "eve", &["get", MODEL, "-o", "eve"]).code, Some(3));
    assert!(
        CLIPS
            .iter()
            .all(|it| !fs::exists(node.path(&format!("eve/{it}"))).unwrap())
    );
}

#[test]
fn a_released_pin_is_checked_once_its_hub_answers() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = mixed::start(&released, SETTINGS);
    let [new, old] = cluster.each();
    publish(&cluster);
    run(old, "root", &PIN).expect_success("pin");
    // That release takes the index for the whole pin.
    expect_in_outage(&cluster, "", &[INDEX, CLIPS[0], CLIPS[1]]);
    old.upgrade();
    expect_in_outage(&cluster, "", &[INDEX]);
    new.wait_for_hosts(2);
    cluster.source.hub.fail_with(503);
    assert!(!gets(new, "", CLIPS[0]));
}
