//! `dfnode block` with a real registry.

use dfnode_tests::cluster::Node;
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::registries::{self, Registries, curl};
use dfnode_tests::wait::wait_until;

use super::{REFUSED, has, ok, prepare, run, start};

/// The status and body of a response of a node's proxy.
fn through_proxy(node: &Node<'_>, args: &[&str]) -> String {
    let mut command = curl(node.host());
    command.args(["-w", " %{http_code}", "-H", "Accept: application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"]).args(args);
    Job::new(command).run().stdout
}

#[test]
fn a_blocked_digest_is_refused_under_any_tag() {
    const IMAGE: &str = "registry.test/test/one";
    let Some(_turn) = share_turn(&registries::PROGRAMS) else {
        return;
    };
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let image = registries
        .storage()
        .image("test/one", registries.storage().layers(1, &[100_000]));
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 1);
    let node = &cluster.nodes()[0];
    ok(node, &["preheat", IMAGE, "--wait"]);
    let get = |path: &str| {
        through_proxy(
            node,
            &[&format!(
                "http://127.0.0.1:65001/v2/test/one/{path}?ns=registry.test"
            )],
        )
    };
    let layer = &image.layers[0].blob.digest;
    ok(node, &["block", layer]);
    wait_until("the layer's removal", || !has(node, IMAGE));
    assert!(
        get(&format!("blobs/{layer}")).ends_with(" 403")
            && get("manifests/latest").ends_with(" 200")
    );
    ok(node, &["block", &format!("{IMAGE}@{}", image.top.digest)]);
    assert!(get("manifests/latest").ends_with(" 403"));
    assert_eq!(run(node, &["preheat", IMAGE]).code, REFUSED);
}
