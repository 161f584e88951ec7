//! What the releases since 0.4.0 record about a share's name: labels, the owner key and `acknowledged.json`.

use std::fs;

use dfnode_tests::files::noise;
use dfnode_tests::releases::{FIFTH, Released, SIXTH};

use super::{SETTINGS, wait_for_each_other};
use crate::fixture::{Cluster, Node};

fn weights(step: u64) -> Vec<u8> {
    noise(step, 1_000_000)
}

#[test]
fn the_fifth_releases_checkpoints_outlast_an_upgrade() {
    expect_checkpoints(FIFTH);
}

#[test]
fn the_sixth_releases_checkpoints_outlast_an_upgrade() {
    expect_checkpoints(SIXTH);
}

fn expect_checkpoints(release: &str) {
    let Some(released) = Released::find(release) else {
        return;
    };
    // The trainer has room for two versions.
    let cluster = Cluster::prepare(&[&format!("{SETTINGS}\ncache-size = '4200K'"), SETTINGS]);
    let [trainer, replica] = cluster.each();
    let key = format!("--owner-key={}", trainer.path("owner"));
    let publish = |node: &Node, step: u64, flags: &[&str]| {
        fs::write(node.path("weights"), weights(step)).unwrap();
        let label = format!("--label=step-{step}");
        node.ok(&[
            &["share", "weights", "--name=run", "--copy", &key, &label],
            flags,
        ]
        .concat());
    };
    trainer.start_release(released.program());
    replica.start_release(released.program());
    wait_for_each_other(&cluster);
    for step in [1, 2] {
        publish(trainer, step, &["--replicas=1", "--wait"]);
    }

    // Without the replica, only `acknowledged.json` says that the first version may give way.
    replica.stop();
    trainer.upgrade();
    publish(trainer, 3, &[]);
    assert!(!trainer.ok(&["shares"]).contains("step-1"));
    assert!(trainer.get("dfnode://run@step-2") == weights(2));

    replica.start_release(released.program());
    replica.wait_for_line(&["shares"], &["run@step-3"]);
    assert!(replica.get("dfnode://run@step-3") == weights(3));
    publish(replica, 4, &[]);
    trainer.wait_for_line(&["shares"], &["run@step-4"]);
}
