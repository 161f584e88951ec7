//! Who may steer a cluster that has an admin key.

use std::fs;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use serde_json::json;

use super::{REFUSED, configure, has, json, ok, prepare, run, start, stop};

/// Makes a key. Returns its file and its public key.
pub(super) fn new_key(lab: &Lab, name: &str) -> (String, String) {
    let file = lab.dir().join(name).display().to_string();
    let mut command = dfnode_tests::cluster::dfnode(&lab.hosts()[0]);
    command.args(["access", "new-key", &file]);
    let public = Job::new(command)
        .run()
        .expect_success("new-key")
        .stdout
        .trim()
        .to_owned();
    (file, public)
}

fn with_key(node: &Node<'_>, key: &str, args: &[&str]) -> String {
    ok(node, &[args, &["--access-key", key]].concat())
}

fn blocked(node: &Node<'_>) -> Vec<String> {
    let blocks = json(node, &["block"]);
    blocks
        .as_array()
        .unwrap()
        .iter()
        .map(|block| block["rule"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_member_without_a_role_changes_nothing() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let [cached, other] = ["cached", "other"].map(|name| {
        origin.publish(name, b"content");
        origin.url(name)
    });
    let (admin, public) = new_key(&lab, "admin");
    // The second host's root has taken the key out of its file, so its own node lets him do everything.
    let mut cluster = prepare(&lab, |index| {
        if index == 0 {
            format!("admin-key = ['{public}']")
        } else {
            String::new()
        }
    });
    start(&mut cluster, 2);
    let [guarded, rogue] = cluster.nodes() else {
        unreachable!()
    };
    guarded
        .get(&cached, &output(guarded))
        .run()
        .expect_success("get");
    let attempts: [&[&str]; 6] = [
        &["rm", "--cluster", &cached],
        &["preheat", &other],
        &["pin", &other],
        &["config", "set", "--cluster", "total-limit=1K"],
        &["access", "grant", "me", "--role", "operator"],
        &["block", &cached],
    ];
    for attempt in attempts {
        ok(rogue, attempt);
    }
    guarded.wait_until_printed(
        &["audit"],
        &format!("REFUSED blocked {cached}: the key lacks the role"),
    );
    for attempt in attempts {
        let refused = run(guarded, attempt);
        assert!(
            refused.code != Some(0) && refused.stderr.contains("--access-key"),
            "{refused:#?}"
        );
    }
    assert!(has(guarded, &cached) && !has(guarded, &other));
    for list in [&["jobs"][..], &["block"], &["config", "list"]] {
        assert_eq!(json(guarded, list), json!([]));
    }
    assert_eq!(
        json(guarded, &["access", "list"]).as_array().unwrap().len(),
        1
    );

    wait_until("the signed removal", || {
        with_key(guarded, &admin, &["rm", "--cluster", &cached]).contains("removed on 2 of 2")
    });
    assert!(!has(guarded, &cached));
}

#[test]
fn old_and_revoked_signatures_do_nothing() {
    let Some(_turn) = share_turn(&[]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let [(admin, anchored), (alice, public), (next_admin, next)] =
        ["admin", "alice", "next"].map(|name| new_key(&lab, name));
    let mut cluster = prepare(&lab, |_| format!("admin-key = ['{anchored}']"));
    start(&mut cluster, 2);
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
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
        run(first, &["block", "a.test", "--access-key", token.trim()]).code,
        REFUSED
    );
    assert_eq!(
        run(
            first,
            &["access", "revoke", "board", "--access-key", &alice]
        )
        .code,
        REFUSED
    );
    let renamed =
        format!("access grant bob --role viewer --public-key {public} --access-key {admin}");
    let renamed = run(first, &renamed.split(' ').collect::<Vec<_>>());
    assert!(renamed.stderr.contains("belongs to alice"), "{renamed:#?}");
    with_key(first, &alice, &["block", "kept.test"]);
    with_key(first, &alice, &["block", "ended.test"]);
    wait_until("the blocks", || blocked(second).len() == 2);

    // The second host misses the end of a block and the revocation, and signs once more.
    stop(cluster.node_mut(1));
    with_key(&cluster.nodes()[0], &alice, &["unblock", "ended.test"]);
    with_key(&cluster.nodes()[0], &admin, &["access", "revoke", "alice"]);
    stop(cluster.node_mut(0));
    cluster.node_mut(1).start();
    cluster.nodes()[1].wait_until_printed(&["block"], "ended.test");
    with_key(&cluster.nodes()[1], &alice, &["block", "late.test"]);
    cluster.node_mut(0).start();
    let [first, second] = cluster.nodes() else {
        unreachable!()
    };
    wait_until("one record", || blocked(second) == ["kept.test"]);
    assert_eq!(blocked(first), ["kept.test"]);
    let refused = run(second, &["block", "late.test", "--access-key", &alice]);
    assert!(
        refused.code == REFUSED && refused.stderr.contains("is revoked"),
        "{refused:#?}"
    );
    let audit = ok(second, &["audit"]);
    assert!(
        audit.contains("revoked the key of alice") && !audit.contains(token.trim()),
        "{audit}"
    );

    // The admin's key is lost.
    fs::remove_file(&admin).unwrap();
    for node in cluster.nodes() {
        configure(node, &format!("admin-key = ['{next}']"));
        let reloaded = run(node, &["reload"]);
        assert!(reloaded.stderr.contains("access adopt"), "{reloaded:#?}");
    }
    assert!(blocked(second).is_empty() && ok(second, &["status"]).contains("dfnode access adopt"));
    with_key(first, &next_admin, &["access", "adopt"]);
    wait_until("the adopted block", || blocked(second) == ["kept.test"]);
    assert!(
        run(second, &["block", "late.test", "--access-key", &alice])
            .stderr
            .contains("is revoked")
    );
}
