//! The cluster gets the layers that a real containerd holds.

use std::thread;

use dfnode_tests::cluster::Node;
use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::lab::{Host, Job, Lab, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, ALICE, Registries};
use dfnode_tests::wait::wait_until;

const IMAGE: &str = "token.test/private/old";
const BLOBS: &str = "/var/lib/containerd/io.containerd.content.v1.content/blobs/sha256";
const PROOF_BYTES: u64 = 3 * 4096;

fn sh(host: &Host, script: &str) -> String {
    let mut command = host.command("sh");
    command.args(["-ec", script]);
    let done = Job::new(command).run();
    done.expect_success(script);
    done.stdout
}

/// The node leaves a file alone for its first minute, unless it has a copy.
fn age_layers(host: &Host) {
    sh(host, &format!("touch -d '1 hour ago' {BLOBS}/*"));
}

fn cache_bytes(node: &Node<'_>) -> u64 {
    node.status().unwrap()["cache_bytes"].as_u64().unwrap()
}

fn holds_a_layer_open(node: &mut Node<'_>) -> bool {
    let files = std::fs::read_dir(format!(
        "/proc/{}/fd",
        node.process().pid().as_raw_nonzero()
    ))
    .unwrap();
    let mut paths = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
    paths.any(|path| path.to_string_lossy().contains(BLOBS))
}

#[test]
fn an_image_from_before_dfnode_costs_no_layer() {
    let Some(_turn) = share_turn(&[&engines::PROGRAMS[..], &registries::PROGRAMS].concat()) else {
        return;
    };
    let mut lab = Lab::new(6, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let image = storage.image("private/old", storage.layers(31, &[6_000_000, 1_000_000]));
    let (first, others) = lab.hosts().split_first().unwrap();
    let mut old = Engines::new(first, Way::Native);
    old.pull(Client::Ctr, IMAGE, Some(ALICE)).unwrap();
    registries.forget();

    let mut cluster =
        proxy_nodes::prepare(&lab, &[("DFNODE_CONTAINERD_ROOT", "/var/lib/containerd")]);
    cluster.start_all();
    // The layers are offered after the inventories that new members get.
    age_layers(first);
    let doctor = ["doctor", "--skip", "docker,podman,containerd"];
    cluster.nodes()[0].wait_until_printed(&doctor, "the node offers 2 layers");
    let page = sh(first, "curl -s 127.0.0.1:65002/api/v1/tasks");
    assert!(page.starts_with('[') && !page.contains("sha256"), "{page}");
    thread::scope(|scope| {
        for host in others {
            let image = &image;
            scope.spawn(move || {
                let mut engines = Engines::new(host, Way::Mirror);
                assert_eq!(
                    engines.pull(Client::Cri, IMAGE, Some(ALICE)).unwrap(),
                    image.id()
                );
                age_layers(host);
            });
        }
    });
    let requests = registries.requests();
    for layer in &image.layers {
        let of_layer = requests
            .iter()
            .filter(|one| one.path.contains(layer.blob.hex()));
        let given = of_layer.filter(|one| matches!(one.status, 200 | 206));
        let sent: u64 = given.map(|one| one.body_bytes).sum();
        eprintln!(
            "the registry sent {sent} of a layer's {} bytes",
            layer.blob.bytes
        );
        // Each host asks for one byte to authorize its client, and for a proof.
        assert_eq!(sent, 5 * (1 + PROOF_BYTES));
    }
    let url = format!(
        "127.0.0.1:65001/v2/private/old/blobs/{}?ns=token.test",
        image.layers[0].blob.digest
    );
    assert_eq!(
        sh(
            first,
            &format!("curl -so /dev/null -w '%{{http_code}}' '{url}'")
        ),
        "401"
    );

    for node in cluster.nodes() {
        wait_until("no layer is kept twice", || cache_bytes(node) < 100_000);
    }
    assert!(holds_a_layer_open(cluster.node_mut(0)));
    old.remove_images();
    wait_until("the deleted layers are closed", || {
        !holds_a_layer_open(cluster.node_mut(0))
    });
}

#[test]
fn a_pulled_layer_is_kept_once_and_outlives_its_image() {
    let Some(_turn) = share_turn(&[&engines::PROGRAMS[..], &registries::PROGRAMS].concat()) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let image = storage.image("private/old", storage.layers(32, &[6_000_000, 1_000_000]));
    let mut cluster =
        proxy_nodes::start(&lab, &[("DFNODE_CONTAINERD_ROOT", "/var/lib/containerd")]);
    let [mut first, mut second] = [0, 1].map(|it| Engines::new(&lab.hosts()[it], Way::Mirror));
    first.pull(Client::Ctr, IMAGE, Some(ALICE)).unwrap();
    // The scan for older layers would not take these before the wait has run out.
    let postpone = format!("touch -d '30 seconds' {BLOBS}/*");
    sh(&lab.hosts()[0], &postpone);
    let node = cluster.node_mut(0);
    wait_until("no layer is kept twice", || cache_bytes(node) < 100_000);
    wait_until("the layers' final names", || holds_a_layer_open(node));

    first.remove_images();
    wait_until("the deleted layers are closed", || {
        !holds_a_layer_open(node)
    });
    registries.forget();
    let pulled = second.pull(Client::Cri, IMAGE, Some(ALICE));
    assert_eq!(pulled.unwrap(), image.id());
    assert!(registries.blob_bytes(&image) < image.wire_bytes() / 100);
}
