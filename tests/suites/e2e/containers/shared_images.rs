//! Real engines save an image, and others pull and run it, in a lab that has neither a registry nor DNS.

use std::fs;
use std::time::Duration;

use dfnode_tests::cluster::Node;
use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::Authority;

/// A test machine may forbid the default limits.
const FLAGS: &str = "--rm --network host --ulimit nofile=1024:1024 --ulimit nproc=1024:1024";
/// Builds the image `app` in each engine.
const BUILD: &str = r"
    mkdir files; cp --parents /usr/bin/echo $(ldd /usr/bin/echo | grep -o '/[^ ]*') files
    tar -c -C files . | docker import - app
    docker save app | podman load
    podman save localhost/app | ctr images import -";
/// How each repository is shared.
const WAYS: [(&str, &str); 5] = [
    (
        "docker",
        "docker save app | gzip | dfnode share --image docker -",
    ),
    ("podman", "podman save app | dfnode share --image podman -"),
    (
        "oci",
        "podman save --format oci-archive app | dfnode share --image oci -",
    ),
    (
        "folder",
        "podman save --format oci-dir -o folder app; dfnode share --image folder folder",
    ),
    (
        "ctr",
        "ctr images export - localhost/app:latest | dfnode share --image ctr -",
    ),
];

/// Runs a script with the host's node and engines, and returns its output.
fn run(node: &Node<'_>, script: &str) -> String {
    let dir = node.host().dir().display();
    let script = format!(
        "cd {dir}; export DFNODE_DATA={} DOCKER_HOST=unix://{dir}/docker/docker.sock
        export CONTAINERD_ADDRESS={dir}/containerd/containerd.sock
        dfnode() {{ {} \"$@\"; }}\n{script}",
        node.data().display(),
        node.program().display()
    );
    let mut shell = engines::command(node.host(), Way::Native, "bash");
    shell.args(["-eo", "pipefail", "-c", &script]);
    let done = Job::new(shell).within(Duration::from_mins(3)).run();
    done.expect_success(&script).stdout.clone()
}

#[test]
fn engines_run_an_image_whose_host_is_gone() {
    let Some(_turn) = share_turn(&engines::PROGRAMS) else {
        return;
    };
    let mut lab = Lab::new(5, Shape::Unshaped, Shape::Unshaped);
    let unused = Authority::create(&lab.dir().join("certificates"));
    lab.add_private_root(&unused.pem(), &[]);
    let mut cluster = proxy_nodes::start(&lab, &[]);
    let mut builder = Engines::new(&lab.hosts()[4], Way::Native);
    builder.docker();
    builder.start_containerd();
    run(&cluster.nodes()[4], BUILD);
    for (name, script) in WAYS {
        let printed = run(&cluster.nodes()[4], script);
        let expected = format!("dfnode.invalid/{name}:latest@sha256:");
        assert!(printed.starts_with(&expected), "{printed}");
    }
    cluster.node_mut(4).kill();
    drop(builder);
    fs::remove_dir_all(cluster.nodes()[4].data()).unwrap();
    for index in 0..4 {
        cluster.node_mut(index).kill();
    }
    for index in 0..4 {
        cluster.node_mut(index).start();
    }
    for node in &cluster.nodes()[..4] {
        dfnode_tests::wait::wait_until("the others", || node.members() == Some(4));
    }

    let clients = [
        (Client::Docker, Way::Proxy),
        (Client::Podman, Way::Proxy),
        (Client::Ctr, Way::Mirror),
        (Client::Cri, Way::Mirror),
    ];
    for (node, (client, way)) in cluster.nodes().iter().zip(clients) {
        let mut engines = Engines::new(node.host(), way);
        for (name, _) in WAYS {
            let image = format!("dfnode.invalid/{name}");
            engines.pull(client, &image, None).unwrap();
            let start = match client {
                Client::Docker => format!("docker run {FLAGS} {image}"),
                Client::Podman => format!("podman run {FLAGS} {image}"),
                Client::Ctr => format!("ctr run --rm {image}:latest {name}"),
                Client::Cri | Client::Skopeo | Client::Buildah => continue,
            };
            let printed = run(node, &format!("{start} /usr/bin/echo hello"));
            assert_eq!(printed, "hello\n", "{start}");
        }
    }
}
