//! `dfnode block`.

use dfnode_tests::checks::output;
use dfnode_tests::cluster::Node;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn};
use dfnode_tests::registries::{self, Registries, curl};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;

use super::{REFUSED, has, json, ok, prepare, run, start};

fn tasks(node: &Node<'_>) -> usize {
    json(node, &["tasks"]).as_array().unwrap().len()
}

/// The status and body of a response of a node's proxy.
fn through_proxy(node: &Node<'_>, args: &[&str]) -> String {
    let mut command = curl(node.host());
    command.args(["-w", " %{http_code}", "-H", "Accept: application/vnd.oci.image.manifest.v1+json, application/vnd.docker.distribution.manifest.v2+json"]).args(args);
    Job::new(command).run().stdout
}

#[test]
fn a_block_removes_interrupts_and_refuses() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start_limited(lab.source(), Some(100_000));
    origin.publish("leak", b"secret");
    origin.publish("slow", &noise(1, 30_000_000));
    let mut cluster = prepare(&lab, |_| String::new());
    start(&mut cluster, 2);
    let ([first, second], leak) = (cluster.nodes(), origin.url("leak")) else {
        unreachable!()
    };
    ok(first, &["pin", &leak, "--hosts", "all", "--wait"]);
    ok(first, &["block", &leak, "--reason", "it holds a password"]);
    wait_until("the removal, in spite of the pin", || {
        tasks(first) + tasks(second) == 0
    });
    let refused = second.get(&format!("{leak}?again"), &output(second)).run();
    assert!(
        refused.code == REFUSED && refused.stderr.contains("it holds a password"),
        "{refused:#?}"
    );
    let answer = through_proxy(second, &["--proxy", "http://127.0.0.1:65001", &leak]);
    assert!(answer.ends_with("it holds a password\n 403"), "{answer}");
    second.wait_until_printed(&["jobs", &leak], "refuses it");
    ok(second, &["unblock", &leak]);
    second
        .get(&leak, &output(second))
        .run()
        .expect_success("get");

    let log = lab.dir().join("slow.log");
    let mut slow = Process::start(
        &mut second.get_command(&origin.url("slow"), &output(second)),
        &log,
    );
    wait_until("the slow download", || {
        second.status().unwrap()["downloads"] == 1 && tasks(second) == 2
    });
    ok(first, &["block", "source.test"]);
    assert_eq!(slow.wait().code(), REFUSED, "{}", slow.log());
    wait_until("the removal of the source's files", || {
        tasks(first) + tasks(second) == 0
    });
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
