//! Pins that keep access to a gated or private model. [`super::access`] has the checker.

use std::collections::BTreeMap;
use std::{fs, thread};

use dfnode_tests::lab::{Finished, Job};
use dfnode_tests::releases::{FIFTH, Released, THIRD};
use dfnode_tests::wait::wait_until;
use serde_json::json;

use super::{commit, expect_files};
use crate::apply::file;
use crate::fixture::{Cluster, Node};
use crate::mixed;

pub(super) const SETTINGS: &str = "drain-timeout = '0s'";
pub(super) const NAME: &str = "team/listed-but-gated";
pub(super) const MODEL: &str = "hf://team/listed-but-gated";
pub(super) const TOKEN: &str = "hf_owners_token";
pub(super) const PIN: [&str; 5] = ["pin", MODEL, "--hosts=all", "--keep-access=7d", "--wait"];

pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// Runs a command with a token, which may be empty.
pub(super) fn run(node: &Node, token: &str, args: &[&str]) -> Finished {
    let mut command = node.command(args);
    command.env("HF_TOKEN", token);
    Job::new(command).run()
}

pub(super) fn with_token<T>(token: &str, ask: impl FnOnce(&[(&str, &str)]) -> T) -> T {
    let login = format!("Bearer {token}");
    ask(&[("authorization", login.as_str())][..usize::from(!token.is_empty())])
}

pub(super) fn load(node: &Node, model: &str, token: &str) -> Result<Files, u16> {
    with_token(token, |login| node.load_model(model, login))
}

/// Checks that the proxy sends no file, and does not tell which files there are.
#[track_caller]
pub(super) fn expect_nothing(node: &Node, model: &str, token: &str) {
    let mut paths = vec![
        format!("/hf/{model}/resolve/main/config.json"),
        format!("/hf/{model}/resolve/main/onnx/weights"),
        format!("/hf/{model}/resolve/main/absent"),
    ];
    // The hub itself lists a gated model to anybody.
    if model != NAME {
        paths.push(format!("/hf/api/models/{model}/revision/main"));
        paths.push(format!("/hf/api/models/{model}/tree/main"));
    }
    for path in paths {
        let response = with_token(token, |login| node.ask_proxy("GET", &path, login));
        let is_silent = model == NAME || !response.headers().contains_key("x-repo-commit");
        assert!(
            response.status().as_u16() >= 400 && is_silent,
            "{path} for {token:?} on {}: {:?}",
            node.name(),
            response.map(drop)
        );
    }
}

fn gated(cluster: &Cluster) -> Files {
    cluster.source.hub.make_private(NAME, TOKEN);
    commit(cluster, NAME, 1).1
}

#[test]
fn access_outlasts_restarts_and_reaches_new_hosts() {
    let cluster = Cluster::prepare(&[SETTINGS; 3]);
    cluster.start_first(2);
    let ([first, second, late], files) = (cluster.each(), gated(&cluster));
    let done = run(first, TOKEN, &PIN);
    let said = &done.expect_success("pin").stderr;
    assert!(said.contains("keeping access for 7days"), "{said}");
    assert!(!said.contains("outage"), "{said}");
    cluster.source.stop();
    for node in [first, second] {
        node.stop();
        let notes = fs::read_to_string(node.data().join("notes")).unwrap();
        assert!(!notes.contains(TOKEN) && !node.log().contains(TOKEN));
    }
    cluster.start_first(3);
    late.wait_for_line(&["jobs"], &["ready", "3/3"]);
    thread::scope(|scope| {
        // These take their time, because `get` tries the hub again.
        for token in ["", "another"] {
            scope.spawn(move || {
                let done = run(late, token, &["get", MODEL, "-o", &format!("no-{token}")]);
                let said = format!("{}{}", done.stdout, done.stderr);
                assert!(done.code != Some(0) && !said.contains("weights"), "{said}");
            });
        }
        for node in [first, late] {
            run(node, TOKEN, &["get", MODEL, "-o", "model"]).expect_success("get");
            expect_files(node, "model", &files);
            assert!(load(node, NAME, TOKEN).unwrap() == files);
            let path = format!("/hf/{NAME}/resolve/main/optional.json");
            assert_eq!(with_token(TOKEN, |it| node.fetch(&path, it)), Err(404));
            expect_nothing(node, NAME, "");
            expect_nothing(node, NAME, "another");
        }
    });
}

#[test]
fn a_wished_pin_keeps_only_its_own_files() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], files) = (cluster.each(), gated(&cluster));
    let done = run(node, TOKEN, &["pin", MODEL, "--hosts=all", "--wait"]);
    let said = &done.expect_success("pin").stderr;
    assert!(said.contains("see --keep-access"), "{said}");
    let pin = json!({"name": MODEL, "hosts": 1, "include": ["*.json"], "keepAccess": "1h"});
    let wishes = file(node, "team", json!({"pins": [pin]}));
    run(node, TOKEN, &["apply", &wishes]).expect_success("apply");
    node.wait_for_line(&["jobs"], &["ready", "*.json"]);
    cluster.source.hub.switch_off();
    let fetch = |name| {
        let path = format!("/hf/{NAME}/resolve/main/{name}");
        with_token(TOKEN, |login| node.fetch(&path, login))
    };
    assert_eq!(fetch("config.json").as_ref(), Ok(&files["config.json"]));
    assert_eq!(fetch("onnx/weights"), Err(502));
}

#[test]
fn a_denied_repository_ends_the_access() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    for (index, path) in ["", "/config.json"].into_iter().enumerate() {
        let name = format!("team/private-{index}");
        let (model, files) = (format!("hf://{name}"), commit(&cluster, &name, 1).1);
        hub.switch_on();
        hub.make_private(&name, TOKEN);
        run(node, TOKEN, &[&["pin", &model], &PIN[2..]].concat()).expect_success("pin");
        let absent = run(node, TOKEN, &["get", &format!("{model}/absent")]);
        assert_eq!(absent.code, Some(4));
        hub.switch_off();
        assert!(load(node, &name, TOKEN).unwrap() == files);
        hub.switch_on();
        hub.remove(&name);
        let denied = run(
            node,
            TOKEN,
            &["get", &format!("{model}{path}"), "-o", "out"],
        );
        assert_eq!(denied.code, Some(4));
        hub.switch_off();
        expect_nothing(node, &name, TOKEN);
    }
}

#[test]
fn a_denied_repository_ends_a_remembered_authorization() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    for (index, path) in ["", "/absent"].into_iter().enumerate() {
        let name = format!("team/private-{index}");
        let (model, id) = (format!("hf://{name}"), commit(&cluster, &name, 1).0);
        hub.make_private(&name, TOKEN);
        run(node, TOKEN, &["get", &model]).expect_success("get");
        hub.remove(&name);
        for url in [
            format!("{model}{path}"),
            format!("{model}@{id}/onnx/weights"),
        ] {
            let denied = run(node, TOKEN, &["get", &url, "-o", "out"]);
            assert_eq!(denied.code, Some(4), "{url}");
        }
    }
}

#[test]
fn other_failures_leave_the_access() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], files, source) = (cluster.each(), gated(&cluster), &cluster.source);
    commit(&cluster, "team/other", 2);
    source.hub.make_private("team/other", "another");
    run(node, TOKEN, &PIN).expect_success("pin");
    let fetch = |path: &str| with_token(TOKEN, |login| node.fetch(path, login));
    assert_eq!(fetch("/hf/team/other/resolve/main/config.json"), Err(401));
    let optional = format!("/hf/{NAME}/resolve/main/optional.json");
    assert_eq!(fetch(&optional), Err(404));
    source.hub.fail_with(404);
    assert!(load(node, NAME, TOKEN).unwrap() == files);
    let absent = with_token(TOKEN, |login| node.ask_proxy("HEAD", &optional, login));
    assert_eq!(absent.headers()["x-error-code"], "EntryNotFound");
    // Another spelling can end the access, but never has it.
    source.hub.fail_with(503);
    expect_nothing(node, &NAME.to_uppercase(), TOKEN);
}

#[test]
fn a_refusal_outlasts_a_crash_and_a_full_disk() {
    for is_full in [false, true] {
        let cluster = Cluster::start(&[SETTINGS]);
        let ([node], hub) = (cluster.each(), &cluster.source.hub);
        gated(&cluster);
        run(node, TOKEN, &PIN).expect_success("pin");
        node.stop();
        cluster.start_first(1);
        node.wait_for_line(&["jobs"], &["ready"]);
        hub.make_private(NAME, "another");
        node.fill_disk(is_full);
        assert_eq!(load(node, NAME, TOKEN).err(), Some(401));
        node.kill();
        assert_eq!(
            node.log().contains("cannot save a source's refusal"),
            is_full
        );
        node.fill_disk(false);
        hub.fail_with(503);
        cluster.start_first(1);
        node.wait_for_line(&["jobs"], &["ready"]);
        expect_nothing(node, NAME, TOKEN);
    }
}

#[test]
fn a_token_that_came_under_tls_stays_under_tls() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    gated(&cluster);
    run(node, TOKEN, &PIN).expect_success("pin");
    // No request with the token is under way after this.
    node.stop();
    cluster.start_first(1);
    node.wait_for_line(&["jobs"], &["ready"]);
    hub.make_private(NAME, "another");
    let (before, login) = (
        hub.logins_in_the_clear(),
        format!("Authorization: Bearer {TOKEN}"),
    );
    let unknown = "https://hub.test/team/unknown/resolve/main/a";
    assert_eq!(run(node, "", &["get", unknown, "-H", &login]).code, Some(4));
    assert!(before > 0);
    assert_eq!(hub.logins_in_the_clear(), before);
    hub.fail_with(503);
    expect_nothing(node, NAME, TOKEN);
}

#[test]
fn an_absent_file_costs_one_request() {
    let cluster = Cluster::start(&[SETTINGS]);
    let ([node], source) = (cluster.each(), &cluster.source);
    gated(&cluster);
    run(node, TOKEN, &PIN).expect_success("pin");
    // Requests in the background may fall into any one try.
    wait_until("a try with one request", || {
        let before = source.requests_of(node);
        let absent = run(node, TOKEN, &["get", &format!("{MODEL}/absent")]);
        assert_eq!(absent.code, Some(4));
        source.requests_of(node) == before + 1
    });
}

#[test]
fn releases_hold_such_a_pin_and_serve_nobody() {
    for released in [THIRD, FIFTH].into_iter().filter_map(Released::find) {
        let cluster = mixed::start(&released, SETTINGS);
        let ([new, old], files) = (cluster.each(), gated(&cluster));
        run(new, TOKEN, &PIN).expect_success("pin");
        old.wait_for_line(&["jobs"], &["ready", "2/2"]);
        cluster.source.hub.fail_with(503);
        for token in ["", TOKEN] {
            expect_nothing(old, NAME, token);
        }
        new.stop();
        old.upgrade();
        wait_until("the model after the upgrade", || {
            load(old, NAME, TOKEN).as_ref() == Ok(&files)
        });
    }
}
