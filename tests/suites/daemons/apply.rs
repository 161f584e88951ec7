//! `dfnode apply`.

use std::fs;
use std::os::unix::fs::symlink;

use dfnode_tests::lab::Process;
use dfnode_tests::wait::wait_until;
use serde_json::{Value, json};

use crate::fixture::{Cluster, Node, REFUSED};

/// Writes the file of `owner`, and returns its path.
pub(crate) fn file(node: &Node, owner: &str, mut wishes: Value) -> String {
    let path = node.path(owner);
    wishes["owner"] = owner.into();
    fs::write(&path, wishes.to_string()).unwrap();
    path
}

/// The ids of the jobs, the blocked rules, and the values of the settings.
fn record(node: &Node) -> [Vec<Value>; 3] {
    [
        (&["jobs"][..], "id"),
        (&["block"], "rule"),
        (&["config", "list"], "value"),
    ]
    .map(|(command, field)| {
        let list = node.json(command);
        list.as_array()
            .unwrap()
            .iter()
            .map(|it| it[field].clone())
            .collect()
    })
}

#[test]
fn a_wrong_token_is_not_called_missing() {
    let cluster = Cluster::start(&[""]);
    let ([node], hub) = (cluster.each(), &cluster.source.hub);
    hub.commit("team/model", &[("weights", b"content")]);
    hub.make_private("team/model", "right");
    let wishes = file(node, "team", json!({"pins": [{"name": "hf://team/model"}]}));
    let mut apply = node.command(&["apply", &wishes]);
    let done = apply.env("HF_TOKEN", "wrong").output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(said.contains("check the credential"), "{said}");
}

#[test]
fn a_blocked_private_tag_covers_its_digest() {
    let cluster = Cluster::start(&[""]);
    let ([node], registry) = (cluster.each(), &cluster.source.registry);
    let image = registry.push("team/app:bad", &[b"bad"]);
    registry.make_private("team/app", "robot:dummy");
    let login = r#"{"auths": {"registry.test": {"username": "robot", "password": "dummy"}}}"#;
    fs::create_dir(node.path(".docker")).unwrap();
    fs::write(node.path(".docker/config.json"), login).unwrap();
    let wishes = file(node, "team", json!({"blocks": [{"name": image.by_tag}]}));
    node.ok(&["apply", &wishes]);
    let blocks = node.ok(&["block", "--json"]);
    let (_, digest) = image.by_digest.rsplit_once(':').unwrap();
    assert!(blocks.contains(digest), "{blocks}");
}

#[test]
fn a_changed_secret_ends_the_watch() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (link, log) = (node.path("link"), node.path("apply.log"));
    let mut apply = node.command(&["apply", &file(node, "team", json!({})), "--watch"]);
    let mut apply = Process::start(apply.env("DFNODE_SECRET_LINKS", &link), log.as_ref());
    wait_until("the first round", || !apply.log().is_empty());
    assert!(apply.is_running(), "{}", apply.log());
    symlink("new", &link).unwrap();
    wait_until("the exit", || !apply.is_running());
    assert!(apply.log().contains("a Secret has changed"));
}

#[test]
fn only_the_owners_unlisted_entries_are_removed() {
    let cluster = Cluster::start(&[""; 2]);
    let ([one, other], url) = (cluster.each(), cluster.source.publish("a", b"content"));
    one.ok(&["pin", &url, "--hosts", "all", "--wait"]);
    one.ok(&["block", "hand.example"]);
    one.ok(&["block", "http://files.example/a"]);
    one.ok(&["config", "set", "--cluster", "cache-ttl=9d"]);
    one.ok(&[
        "apply",
        &file(one, "team", json!({"blocks": [{"name": "team.example"}]})),
    ]);
    let mut expected = record(one);
    let wishes = json!({
        "pins": [{"name": url, "hosts": "all"}],
        "blocks": [{"name": "hand.example", "reason": "listed"}, {"name": "https://files.example/a"}],
        "settings": {"cache-ttl": "1d", "max-age": "5s", "total-limit": "1G"},
    });
    let path = file(one, "git", wishes);
    let dry = one.run(&["apply", &path, "--dry-run"]);
    assert!(
        dry.code == Some(1) && dry.stdout.contains(&format!("would pin {url}")),
        "{dry:#?}"
    );
    assert_eq!(record(one), expected);

    let done = one.run(&["apply", &path]);
    assert!(
        done.code == Some(1) && done.stderr.contains("cache-ttl stays 9d"),
        "{done:#?}"
    );
    one.ok(&["jobs", &url, "--wait"]);
    assert_eq!(record(one).map(|it| it.len()), [2, 4, 3]);
    for node in [other, one] {
        let again = node.run(&["apply", &path]);
        assert_eq!((again.code, &*again.stdout), (Some(1), ""), "{again:#?}");
        let done = node.run(&["apply", &path, "--dry-run"]);
        done.expect_success("apply");
        assert_eq!(done.stdout, "nothing was changed; see the warnings\n");
        assert!(done.stderr.contains("keep their versions"), "{done:#?}");
    }

    one.ok(&["config", "set", "--cluster", "total-limit=2G"]);
    expected[2].push("2G".into());
    other.ok(&["apply", &file(one, "git", json!({}))]);
    assert_eq!(record(other), expected);
}

#[test]
fn a_mistake_in_the_file_changes_nothing() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.ok(&[
        "apply",
        &file(node, "git", json!({"blocks": [{"name": "a.example"}]})),
    ]);
    for (wishes, named) in [
        (json!({"block": []}), "unknown field `block`"),
        (json!({"blocks": [{"name": "sha256:abc"}]}), "block 1: "),
        (
            json!({"pins": [{"name": "a:1", "label": "a=b"}]}),
            "pin 1: unknown key `label`",
        ),
        (
            json!({"pins": [{"name": "a:1", "hosts": 0}]}),
            "pin 1: the hosts",
        ),
        (
            json!({"pins": [{"name": "a:1", "labels": {"a b": "c"}}]}),
            "KEY=VALUE",
        ),
        (
            json!({"settings": {"max-aje": "1s"}}),
            "max-aje is no setting",
        ),
    ] {
        let done = node.run(&["apply", &file(node, "git", wishes)]);
        assert!(
            done.code == Some(2) && done.stderr.contains(named),
            "{done:#?}"
        );
    }
    let wishes = json!({"pins": [{"name": "registry.test/a:1", "hosts": "nobody"}]});
    let dry = node.run(&["apply", &file(node, "git", wishes), "--dry-run"]);
    assert!(
        dry.stderr.contains("no live host is called nobody") && !dry.stdout.contains("would pin"),
        "{dry:#?}"
    );
    assert_eq!(record(node)[1], ["a.example"]);
}

#[test]
fn a_watch_retries_restores_and_reports() {
    let cluster = Cluster::start(&[""; 2]);
    let ([node, other], url) = (cluster.each(), cluster.source.publish("a", b"content"));
    let late = format!("{url}-late");
    let pins = json!([{"name": late, "hosts": "all"}, {"name": url, "labels": {"gpu": ""}}]);
    let watch = node.spawn(&[
        "apply",
        &file(node, "git", json!({"pins": pins})),
        "--watch",
    ]);
    for words in [&format!("cannot pin {late}"), "no live host matches"] {
        wait_until(words, || watch.log().contains(words));
    }
    other.wait_for_line(&["status", "--all", "--json"], &["cannot start 1 pin"]);
    cluster.source.publish("a-late", b"later");
    other.wait_for_line(&["jobs"], &[&late, "ready"]);
    assert!(
        node.ok(&["unpin", &late])
            .contains("`dfnode apply` made it for git")
    );
    node.wait_for_line(&["jobs"], &[&late, "ready"]);
    assert!(!node.ok(&["status", "--json"]).contains("cannot start"));
}

#[test]
fn changes_need_a_role_and_owners_survive_adoption() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let (key, path) = (
        node.path("admin"),
        file(node, "git", json!({"settings": {"max-age": "5s"}})),
    );
    node.ok(&["apply", &path]);
    let public = node.ok(&["access", "new-key", &key]);
    node.configure(&format!("admin-key = ['{}']", public.trim()));
    node.ok(&["reload"]);
    node.ok(&["access", "adopt", "--access-key", &key]);
    assert_eq!(node.ok(&["apply", &path]), "nothing has to change\n");
    file(node, "git", json!({}));
    assert_eq!(node.run(&["apply", &path]).code, REFUSED);
    assert_eq!(
        node.ok(&["apply", &path, "--access-key", &key]),
        "unset max-age for the cluster\n"
    );
}

#[test]
fn a_second_owner_is_told_whose_entries_it_relies_on() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let wishes = json!({"blocks": [{"name": "a.example"}], "settings": {"max-age": "5s"}});
    let apply = |owner, wishes: &Value| node.run(&["apply", &file(node, owner, wishes.clone())]);
    apply("web", &wishes);
    let told = apply("security", &wishes).stderr;
    assert_eq!(
        told.matches("belongs to the file of web").count(),
        1,
        "{told}"
    );
    apply("web", &json!({}));
    apply("security", &wishes);
    assert_eq!(record(node).map(|it| it.len()), [0, 1, 1]);
}

#[test]
fn a_block_of_bare_digits_refuses_the_whole_file() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let wishes = json!({"blocks": [{"name": "ab".repeat(32)}], "settings": {"max-age": "5s"}});
    assert_eq!(
        node.run(&["apply", &file(node, "web", wishes)]).code,
        Some(2)
    );
    assert_eq!(record(node).map(|it| it.len()), [0, 0, 0]);
}

#[test]
fn a_block_ends_with_its_last_owner() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let url = cluster.source.publish("a", b"content");
    let list = |owner| {
        node.ok(&[
            "apply",
            &file(node, owner, json!({"blocks": [{"name": url}]})),
        ])
    };
    let unlist = |owner| node.ok(&["apply", &file(node, owner, json!({}))]);
    let is_blocked = || node.run(&["get", &url, "-o", "-"]).code == REFUSED;
    for [first, last] in [["web", "security"], ["security", "web"]] {
        list("web");
        list("security");
        assert_eq!(record(node)[1].len(), 1);
        assert!(unlist(first).contains("still blocks it") && is_blocked());
        // This also shows that the entry which older releases obey is in effect.
        assert_eq!(list(last), "nothing has to change\n");
        assert!(unlist(last).contains("unblocked") && !is_blocked());
    }

    list("web");
    list("security");
    node.ok(&["block", &url]);
    unlist("web");
    assert!(is_blocked());
    assert!(node.ok(&["unblock", &url]).contains("made it for security"));
    assert!(!is_blocked());
    list("web");
    unlist("web");
    assert!(!is_blocked());
}
