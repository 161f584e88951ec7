//! systemd restarts the service while real clients download.

use std::thread;

use dfnode_tests::engines::{Client, Engines, Way};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Shape, share_turn};
use dfnode_tests::sizes::skips_long_form;
use dfnode_tests::stores::{ENDPOINT, Kind, Store, has_tools, tool};

use super::Scene;
use super::systemd::Systemd;

const RESTARTS: u64 = 10;
/// Engines request only a few layers at a time, so they ask for the last ones during the drain.
const LAYERS: [usize; 8] = [100_000; 8];
/// No client finishes on this link before all have begun.
const SLOW: Shape = Shape::Mbit(1);

#[test]
fn ten_restarts_break_no_download() {
    if skips_long_form() || !has_tools() {
        return;
    }
    let Some(_turn) = share_turn(&Scene::programs(&["dpkg-deb", "python3"])) else {
        return;
    };
    let scene = Scene::on_link(SLOW, &["deb"]);
    let hub = Store::start(&scene.lab, Kind::StandIn("hf"));
    let host = Systemd::boot(&scene);
    host.sh(&format!(
        "echo DFNODE_HUB_UPSTREAM={ENDPOINT} >/etc/default/dfnode
         dpkg -i /packages/dfnode_*.deb; dfnode ca install"
    ));
    let mut engines = Engines::new(&scene.lab.hosts()[0], Way::Proxy);
    engines.docker();
    for round in 0..RESTARTS {
        restart_during_downloads(&scene, &host, &hub, &mut engines, round);
    }
    // A client's retry would hide a 503 or a response that was cut.
    let of_docker = scene.lab.hosts()[0].dir().join("docker/dockerd.log");
    let complaints = host.sh(&format!(
        "journalctl -t dfnode | cat - /clients.log '{}' >/all.log
         grep -iE 'retrying|trying to resume|service unavailable|drain-timeout' /all.log || true",
        of_docker.display()
    ));
    assert_eq!(complaints, "");
}

fn restart_during_downloads(
    scene: &Scene,
    host: &Systemd,
    hub: &Store<'_>,
    engines: &mut Engines<'_>,
    round: u64,
) {
    let storage = scene.registries.storage();
    let [for_podman, for_docker] = [("podman", 100), ("docker", 200)].map(|(name, seed)| {
        storage.image(
            &format!("test/{name}{round}"),
            storage.layers(seed + round, &LAYERS),
        )
    });
    let (first, second) = (noise(round, 4_000_000), format!("round {round}"));
    hub.put(&[("a.bin", &first[..]), ("b.txt", second.as_bytes())]);
    let podman = format!(
        "HTTPS_PROXY=http://127.0.0.1:65001 podman pull -q registry.test/test/podman{round} 2>>/clients.log"
    );
    let hf = format!(
        "HF_ENDPOINT=http://127.0.0.1:65001/hf '{}' download owner/model{round} --max-workers 1 \
             --local-dir /model{round} >>/clients.log 2>&1
         cat /model{round}/b.txt",
        tool("hub-0.36/bin/hf").display()
    );
    let docker = format!("registry.test/test/docker{round}");
    let run = host.property("InvocationID");
    scene.lab.reshape(0, SLOW);
    thread::scope(|scope| {
        // Python takes longest to start.
        let hf = scope.spawn(|| host.sh(&hf));
        host.wait_until(&format!("dfnode tasks --json | grep /model{round}"));
        let podman = scope.spawn(|| host.sh(&podman));
        let docker = scope.spawn(|| engines.pull(Client::Docker, &docker, None));
        for name in ["podman", "docker"] {
            host.wait_until(&format!("dfnode tasks --json | grep /{name}{round}"));
        }
        host.sh("systemctl restart --no-block dfnode");
        host.wait_until("curl -s 127.0.0.1:65002/readyz | grep stopping");
        assert!(!podman.is_finished() && !hf.is_finished() && !docker.is_finished());
        scene.lab.reshape(0, Shape::Mbit(20));
        assert_eq!(podman.join().unwrap(), for_podman.config.hex());
        assert_eq!(docker.join().unwrap().unwrap(), for_docker.id());
        assert_eq!(hf.join().unwrap(), second);
    });
    host.wait_until("systemctl is-active dfnode");
    assert_ne!(host.property("InvocationID"), run);
}
