//! A training loop with default settings, on disks of ten times a checkpoint's size.

use std::fs;

use dfnode_tests::disks::Disk;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Lab, Process, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::full;
use dfnode_tests::wait::wait_until;

use super::{ok, prepare, start};

#[test]
fn no_checkpoint_is_refused_on_small_disks() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let (steps, mebibytes) = if full() { (50, 70) } else { (6, 9) };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let mut cluster = prepare(&lab, |_| String::new());
    let mut disks = Vec::new();
    for node in cluster.nodes() {
        disks.push(Disk::small(node.data(), 10 * mebibytes));
    }
    start(&mut cluster, 3);
    // The trainer's files and the watchers' outputs are on the caches' disks.
    let nodes = cluster.nodes();
    let folders = [0, 1, 2].map(|host| nodes[host].data().join("model").display().to_string());
    let watchers = [1, 2].map(|host| {
        let mut watch =
            nodes[host].command(&["get", "dfnode://run", "--watch", "-o", &folders[host]]);
        Process::start(&mut watch, &nodes[host].host().dir().join("watch.log"))
    });
    fs::create_dir(&folders[0]).unwrap();
    for step in 0..steps {
        let weights = noise(step, mebibytes << 20);
        fs::write(format!("{}/weights", folders[0]), &weights).unwrap();
        let address = ok(
            &nodes[0],
            &[
                "share",
                &folders[0],
                "--name=run",
                "--copy",
                "--replicas=2",
                "--wait",
            ],
        );
        for (watcher, folder) in watchers.iter().zip(&folders[1..]) {
            wait_until("the watcher's line", || {
                watcher.log().contains(&format!("as version {address}"))
            });
            assert!(fs::read(format!("{folder}/weights")).unwrap() == weights);
        }
    }
    let origin = Origin::start(lab.source());
    origin.publish("model", &noise(99, (4 * mebibytes) << 20));
    ok(
        &nodes[0],
        &["pin", &origin.url("model"), "--hosts=3", "--wait"],
    );
}
