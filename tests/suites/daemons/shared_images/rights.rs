//! Nobody can slip an image in, and its name opens nothing else.

use std::fs;

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::releases::{Released, SIXTH};
use dfnode_tests::wait::wait_until;
use serde_json::json;

use super::archive::{Archive, digest_of, printed_digest, try_share};
use super::{IMAGE, at_mirror, top_layer};
use crate::fixture::{Cluster, Node, REFUSED, REGISTRY};
use crate::mixed;

const ANN: u32 = 4001;
/// The name of the image's share.
const NAME: &str = "dfnode.invalid/team/app/1";

fn is_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip_unless_ci("needs root, to ask as other users");
    }
    is_root
}

/// Has a user of a release publish a folder under the image's name. Returns its digest.
fn publish(old: &Node, uid: u32, layer: &str, flags: &[&str]) -> String {
    let mut archive = Archive::default();
    let manifest = archive.manifest("amd64", &[layer.as_bytes()]);
    let digest = manifest["digest"].as_str().unwrap();
    archive.unpack(old, layer);
    let args = ["share", layer, "--name", NAME, "--label", &digest[7..]];
    let done = old.run_as(uid, &[&args[..], flags].concat());
    done.expect_success("share");
    digest.to_owned()
}

#[test]
fn only_root_and_operators_publish() {
    if !is_root() {
        return;
    }
    let cluster = Cluster::start(&["", ""]);
    let [a, b] = cluster.each();
    fs::write(a.path("image.tar"), Archive::of(&[b"layer"]).tar()).unwrap();
    let share = ["share", "--image", IMAGE, "image.tar"];
    let with_role = |role: &str| {
        let token = a.ok(&["access", "grant", role, "--role", role]);
        let file = a.path(role);
        fs::write(&file, token).unwrap();
        fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        std::os::unix::fs::chown(&file, Some(ANN), None).unwrap();
        a.run_as(ANN, &[&share[..], &["--access-key", role]].concat())
    };
    for done in [a.run_as(ANN, &share), with_role("viewer")] {
        assert!(
            done.code == REFUSED && done.stderr.contains("sudo"),
            "{done:#?}"
        );
    }
    let named = a.run_as(ANN, &["share", "image.tar", "--name", NAME]);
    assert!(named.stderr.contains("use --image"), "{named:#?}");
    assert_eq!(a.json(&["shares"]), json!([]));

    with_role("operator").expect_success("share");
    assert_eq!(top_layer(b, "1").unwrap(), b"layer");
    // The right was the key's, and not the user's.
    assert_eq!(a.run_as(ANN, &["unshare", IMAGE]).code, REFUSED);
}

#[test]
fn a_users_version_from_an_older_host_is_no_image() {
    let Some(released) = Released::find(SIXTH).filter(|_| is_root()) else {
        return;
    };
    let cluster = mixed::start(&released, "drain-timeout = '0s'");
    let ([new, old], real) = (cluster.each(), Archive::of(&[b"real"]).tar());
    let forged = publish(old, ANN, "forged", &[]);
    new.wait_for_line(&["shares"], &["user 4001"]);
    assert!(!new.ok(&["shares"]).contains("dfnode.invalid"));
    for reference in ["1", &forged] {
        assert_eq!(top_layer(new, reference), Err(404));
    }
    assert!(!new.has(IMAGE) && !new.ok(&["ls", "--all"]).contains(IMAGE));
    let refused = try_share(new, IMAGE, &real, &[]);
    let remedy = format!("dfnode unshare {IMAGE}");
    assert!(
        refused.code == REFUSED && refused.stderr.contains(&remedy),
        "{refused:#?}"
    );
    new.ok(&["unshare", IMAGE]);

    // An owner key lets the user move root's name, and still not publish an image.
    let flags = ["--owner-key", "owner.key"];
    publish(old, 0, "first", &flags);
    wait_until("root's version", || new.ok(&["shares"]).contains(IMAGE));
    let digest = printed_digest(&try_share(new, IMAGE, &real, &["--replicas=0"]));
    std::os::unix::fs::chown(old.path("owner.key"), Some(ANN), None).unwrap();
    publish(old, ANN, "forged", &flags);
    let count = || new.json(&["shares"]).as_array().unwrap().len();
    wait_until("the user's version", || count() == 3);
    for reference in ["1", &digest] {
        assert_eq!(top_layer(new, reference).unwrap(), b"real");
    }
    assert!(!new.ok(&["shares"]).contains(&forged[7..]));
}

#[test]
fn an_older_host_keeps_a_replica() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = Cluster::prepare(&["drain-timeout = '0s'"; 3]);
    let [a, b, old] = cluster.each();
    cluster.start_first(2);
    old.start_release(released.program());
    a.wait_for_hosts(3);
    Archive::of(&[b"layer"]).share(a, IMAGE);
    assert!(old.has(&format!("dfnode://{NAME}")));
    assert_eq!(old.json(&["status"])["health"], "ok");
    assert_eq!(top_layer(b, "1").unwrap(), b"layer");
    let digest = Archive::of(&[b"bad"]).share(a, "team/bad:1");
    a.ok(&["block", &digest]);
    let refused = old.run(&["get", "dfnode://dfnode.invalid/team/bad/1", "-o", "bad"]);
    assert!(refused.stderr.contains("blocked"), "{refused:#?}");
    old.upgrade();
    a.kill();
    b.kill();
    assert_eq!(top_layer(old, "1").unwrap(), b"layer");
}

#[test]
fn the_name_shadows_nothing_and_opens_no_private_layer() {
    let cluster = Cluster::start(&[""]);
    let ([a], registry) = (cluster.each(), &cluster.source.registry);
    registry.push("team/app:1", &[b"private"]);
    registry.make_private("team/app", "a:b");
    let theirs = format!("{REGISTRY}/team/app:1");
    Archive::of(&[b"shared"]).share(a, IMAGE);
    Archive::of(&[b"other"]).share(a, "team/other:1");
    let mirror = format!("http://{REGISTRY}");
    for headers in [
        &[][..],
        &[("x-dfnode-mirror", &*mirror)],
        &[("x-dragonfly-registry", &mirror)],
    ] {
        let path = at_mirror(&format!("blobs/{}", digest_of(b"other")));
        assert_eq!(a.fetch(&path, headers), Err(404));
        assert_eq!(a.pull(IMAGE, headers).unwrap(), [b"shared"]);
    }
    let pushed = a.ask_proxy(
        "POST",
        "http://dfnode.invalid/v2/team/app/blobs/uploads/",
        &[],
    );
    assert_eq!(pushed.status(), 405);
    assert_eq!(
        a.ask_proxy("CONNECT", "dfnode.invalid:443", &[]).status(),
        403
    );
    assert_eq!(cluster.source.requests_of(a), 0);

    let pulled = a.pull(&theirs, &[("authorization", "Basic YTpi")]);
    assert_eq!(pulled.unwrap(), [b"private"]);
    let path = at_mirror(&format!("blobs/{}", digest_of(b"private")));
    assert_eq!(a.fetch(&path, &[]), Err(404));
}
