//! Who may steer a cluster that has an admin key.

use std::fs;
use std::process::Command;

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::{Finished, Job};
use dfnode_tests::wait::wait_until;
use serde_json::json;

use crate::fixture::{Cluster, Node, REFUSED};

/// Makes a key. Returns its file and its public key.
fn new_key(node: &Node, name: &str) -> (String, String) {
    let file = node.path(name);
    let public = node.ok(&["access", "new-key", &file]).trim().to_owned();
    (file, public)
}

fn with_key(node: &Node, key: &str, args: &[&str]) -> String {
    node.ok(&[args, &["--access-key", key]].concat())
}

fn blocked(node: &Node) -> Vec<String> {
    let blocks = node.json(&["block"]);
    blocks
        .as_array()
        .unwrap()
        .iter()
        .map(|block| block["rule"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_member_without_a_role_changes_nothing() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [guarded, rogue] = cluster.each();
    let [cached, other] = ["cached", "other"].map(|name| cluster.source.publish(name, b"content"));
    let (admin, public) = new_key(guarded, "admin");
    // The second host's root has taken the key out of its file, so its own node lets him do everything.
    guarded.configure(&format!("admin-key = ['{public}']"));
    cluster.start_first(2);
    guarded.get(&cached);
    let attempts: [&[&str]; 6] = [
        &["rm", "--cluster", &cached],
        &["preheat", &other],
        &["pin", &other],
        &["config", "set", "--cluster", "total-limit=1K"],
        &["access", "grant", "me", "--role", "operator"],
        &["block", &cached],
    ];
    for attempt in &attempts[..5] {
        rogue.ok(attempt);
    }
    let block = rogue.run(attempts[5]);
    assert!(
        block.code == Some(1) && block.stderr.contains("1 of 2 hosts refuse the block"),
        "{block:#?}"
    );
    guarded.wait_for_line(
        &["audit"],
        &[&format!("REFUSED blocked {cached}: the key lacks the role")],
    );
    for attempt in attempts {
        let refused = guarded.run(attempt);
        assert!(
            refused.code != Some(0) && refused.stderr.contains("--access-key"),
            "{refused:#?}"
        );
        assert_eq!(
            refused.stderr.contains("or preheater"),
            matches!(attempt[0], "preheat" | "pin"),
            "{refused:#?}"
        );
    }
    assert!(guarded.has(&cached) && !guarded.has(&other));
    for list in [&["jobs"][..], &["block"], &["config", "list"]] {
        assert_eq!(guarded.json(list), json!([]));
    }
    assert_eq!(
        guarded.json(&["access", "list"]).as_array().unwrap().len(),
        1
    );

    wait_until("the signed removal", || {
        guarded.json(&["rm", "--cluster", &cached, "--access-key", &admin])["removed_on"] == 2
    });
    assert!(!guarded.has(&cached));
}

#[test]
fn old_and_revoked_signatures_do_nothing() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [first, second] = cluster.each();
    let [(admin, anchored), (alice, public), (next_admin, next)] =
        ["admin", "alice", "next"].map(|name| new_key(first, name));
    for node in &cluster.nodes {
        node.configure(&format!("admin-key = ['{anchored}']"));
    }
    cluster.start_first(2);
    with_key(
        first,
        &admin,
        &[
            "access",
            "grant",
            "alice",
            "--role",
            "operator",
            "--public-key",
            &public,
        ],
    );
    let token = with_key(
        first,
        &admin,
        &["access", "grant", "board", "--role", "viewer"],
    );
    assert_eq!(
        first
            .run(&["block", "a.test", "--access-key", token.trim()])
            .code,
        REFUSED
    );
    assert_eq!(
        first
            .run(&["access", "revoke", "board", "--access-key", &alice])
            .code,
        REFUSED
    );
    let renamed =
        format!("access grant bob --role viewer --public-key {public} --access-key {admin}");
    let renamed = first.run(&renamed.split(' ').collect::<Vec<_>>());
    assert!(renamed.stderr.contains("belongs to alice"), "{renamed:#?}");
    with_key(first, &alice, &["block", "kept.test"]);
    with_key(first, &alice, &["block", "ended.test"]);
    wait_until("the blocks", || blocked(second).len() == 2);

    // The second host misses the end of a block and the revocation, and signs once more.
    second.stop();
    with_key(first, &alice, &["unblock", "ended.test"]);
    with_key(first, &admin, &["access", "revoke", "alice"]);
    first.stop();
    second.start();
    second.wait_for_line(&["block"], &["ended.test"]);
    with_key(second, &alice, &["block", "late.test"]);
    first.start();
    wait_until("one record", || blocked(second) == ["kept.test"]);
    assert_eq!(blocked(first), ["kept.test"]);
    let refused = second.run(&["block", "late.test", "--access-key", &alice]);
    assert!(
        refused.code == REFUSED && refused.stderr.contains("is revoked"),
        "{refused:#?}"
    );
    let audit = second.ok(&["audit"]);
    assert!(
        audit.contains("revoked the key of alice") && !audit.contains(token.trim()),
        "{audit}"
    );

    // The admin's key is lost.
    fs::remove_file(&admin).unwrap();
    for node in &cluster.nodes {
        node.configure(&format!("admin-key = ['{next}']"));
        let reloaded = node.run(&["reload"]);
        assert!(reloaded.stderr.contains("access adopt"), "{reloaded:#?}");
    }
    assert!(blocked(second).is_empty() && second.ok(&["status"]).contains("dfnode access adopt"));
    with_key(first, &next_admin, &["access", "adopt"]);
    wait_until("the adopted block", || blocked(second) == ["kept.test"]);
    assert!(
        second
            .run(&["block", "late.test", "--access-key", &alice])
            .stderr
            .contains("is revoked")
    );
}

#[test]
fn a_preheater_only_preheats() {
    let cluster = Cluster::prepare(&[""; 2]);
    let [first, second] = cluster.each();
    let [(admin, anchored), (harbor, public)] = ["admin", "harbor"].map(|it| new_key(first, it));
    for node in &cluster.nodes {
        node.configure(&format!("admin-key = ['{anchored}']"));
    }
    cluster.start_first(2);
    let [own, other, pinned] =
        ["own", "other", "pinned"].map(|it| cluster.source.publish(it, b"content"));
    let grant = |role| {
        with_key(
            first,
            &admin,
            &[
                "access",
                "grant",
                "harbor",
                "--role",
                role,
                "--public-key",
                &public,
            ],
        )
    };
    grant("operator");
    with_key(first, &harbor, &["pin", &pinned, "--hosts", "all"]);
    grant("preheater");
    assert_eq!(first.json(&["jobs", &pinned])["pin"], true);
    let id = first.json(&["preheat", &other, "--access-key", &admin])["id"].to_string();

    with_key(first, &harbor, &["preheat", &own, "--wait"]);
    assert!(second.has(&own));
    let run = |args: &[&str]| second.run(&[args, &["--access-key", &harbor]].concat());
    for args in [
        &["pin", &own][..],
        &["unpin", &pinned],
        &["jobs", &id, "--cancel"],
        &["block", &own],
        &["rm", "--cluster", &own],
        &["config", "set", "--cluster", "max-age=1s"],
        &["access", "grant", "me", "--role", "operator"],
        &["jobs"],
        &["audit"],
        &["ls", "--all"],
    ] {
        let refused = run(args);
        assert!(
            refused.code == REFUSED && refused.stderr.contains("has the role preheater"),
            "{refused:#?}"
        );
    }
    for job in [&id, &other, &pinned] {
        let hidden = run(&["jobs", job]);
        assert!(hidden.stderr.contains("no such preheat"), "{hidden:#?}");
    }
    let bearer = format!("Bearer {}", fs::read_to_string(&harbor).unwrap().trim());
    let status = |path| second.api(path, &[("Authorization", &bearer)]).0;
    assert_eq!(
        ["/healthy", "/api/v1/cluster/content", "/api/v1/shares"].map(status),
        [200, 403, 403]
    );
    with_key(second, &admin, &["access", "revoke", "harbor"]);
    assert_eq!(run(&["preheat", &own]).code, REFUSED);
}

#[test]
fn blocks_adopted_ahead_stay_in_effect() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    node.ok(&["block", "kept.test"]);
    let (admin, public) = new_key(node, "admin");
    with_key(node, &admin, &["access", "adopt"]);
    node.configure(&format!("admin-key = ['{public}']"));
    node.ok(&["reload"]);
    assert_eq!(node.run(&["access", "adopt"]).code, REFUSED);
    assert_eq!(blocked(node), ["kept.test"]);
}

#[test]
fn a_new_admin_is_told_what_there_is_to_adopt() {
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    let [kept, ended] = ["kept", "ended"].map(|name| cluster.source.publish(name, b"text"));
    for url in [&kept, &ended] {
        node.ok(&["pin", url, "--hosts", "1", "--wait"]);
    }
    node.ok(&["unpin", &ended]);
    node.ok(&["preheat", &ended, "--wait"]);
    for command in ["block", "unblock"] {
        node.ok(&[command, "ended.test"]);
    }
    let (_, public) = new_key(node, "admin");
    node.configure(&format!("admin-key = ['{public}']"));
    node.run(&["reload"]);
    node.wait_for_line(&["status"], &["keeps the files of pin"]);
    let said = node.ok(&["status"]);
    assert!(
        said.contains(" 1 of the cluster's pins") && !said.contains("unpin"),
        "{said}"
    );
}

/// Runs a command as a user without a role.
fn as_nobody(node: &Node, args: &[&str]) -> Finished {
    // The capability lets that user reach the program and the socket.
    let mut command = Command::new("setpriv");
    command.args([
        "--reuid=65534",
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ]);
    command.arg(dfnode_path()).args(args);
    command.arg("--data").arg(node.data());
    Job::new(command).run()
}

#[test]
fn a_name_is_private_until_its_source_answers() {
    if !rustix::process::geteuid().is_root() {
        return skip_unless_ci("needs root, to run a command as another user");
    }
    let cluster = Cluster::start(&["", ""]);
    let ([node, other], store) = (cluster.each(), &cluster.source.store);
    let open = cluster.source.publish("base", b"base");
    let late = "http://store.test/data/merger";
    store.put("data/merger", &vec![1; 2_000_000]);
    store.fail_with(503);
    let id = node.json(&["pin", &open, late])["id"].to_string();
    other.wait_for_line(&["jobs", "--json"], &["merger"]);
    for host in [node, other] {
        for view in ["jobs", "tasks", "ls", "why", "status", "audit"] {
            let seen = as_nobody(host, &[view, "--json"]);
            assert!(!format!("{seen:?}").contains("merger"), "{seen:#?}");
        }
        assert_eq!(as_nobody(host, &["jobs", &id]).code, REFUSED);
    }
    store.stall_after(1_000_000);
    wait_until("the pin's publication", || {
        as_nobody(other, &["jobs", "--json"]).stdout.contains(late)
    });
}

#[test]
fn a_users_refused_look_is_not_logged() {
    if !rustix::process::geteuid().is_root() {
        return skip_unless_ci("needs root, to run a command as another user");
    }
    let cluster = Cluster::start(&[""]);
    let [node] = cluster.each();
    for (args, is_logged) in [(&["audit"][..], false), (&["block", "a.test"], true)] {
        assert_eq!(as_nobody(node, args).code, REFUSED);
        assert_eq!(node.log().contains("refused: "), is_logged, "{args:?}");
    }
}

/// Starts one host, on which bob is an operator and has blocked `files.example`. Returns the admin's key and bob's public one.
fn start_with_bob(cluster: &Cluster, is_admin_too: bool) -> (String, String) {
    let [node] = cluster.each();
    let [(admin, anchored), (bob, public)] = ["admin", "bob"].map(|name| new_key(node, name));
    let second = if is_admin_too { &public } else { &anchored };
    node.configure(&format!("admin-key = ['{anchored}', '{second}']"));
    cluster.start_first(1);
    let grant = [
        "access",
        "grant",
        "bob",
        "--role",
        "operator",
        "--public-key",
        &public,
    ];
    with_key(node, &admin, &grant);
    with_key(node, &bob, &["block", "files.example"]);
    (admin, public)
}

#[test]
fn an_admin_key_is_not_called_revoked_or_lowered() {
    let cluster = Cluster::prepare(&[""]);
    let (admin, public) = start_with_bob(&cluster, true);
    let lower = [
        "access",
        "grant",
        "bob",
        "--role",
        "viewer",
        "--public-key",
        &public,
        "--access-key",
        &admin,
    ];
    let done = cluster.nodes[0].run(&lower);
    assert!(
        done.code == Some(0) && done.stdout.contains("keeps all rights"),
        "{done:#?}"
    );
    let done = cluster.nodes[0].run(&["access", "revoke", "bob", "--access-key", &admin]);
    assert!(
        done.code == Some(2) && done.stderr.contains("admin-key"),
        "{done:#?}"
    );
}

#[test]
fn the_admin_is_told_what_becomes_of_a_keys_entries() {
    for (command, expected) in [
        ("revoke bob --discard", "discarded"),
        (
            "grant bob --role viewer --public-key KEY",
            "kept in your name",
        ),
    ] {
        let cluster = Cluster::prepare(&[""]);
        let ([node], (admin, public)) = (cluster.each(), start_with_bob(&cluster, false));
        let command = format!("access {}", command.replace("KEY", &public));
        let said = with_key(node, &admin, &command.split(' ').collect::<Vec<_>>());
        let line = format!("{expected}: blocked the host files.example");
        assert!(said.contains(&line), "{said}");
        assert_eq!(blocked(node).is_empty(), expected == "discarded");
    }
}
