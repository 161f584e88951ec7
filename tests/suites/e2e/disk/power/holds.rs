//! Power cuts straight after a share or a pin was acknowledged.

use std::fs;
use std::time::Duration;

use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Job, Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::rounds;

use super::SEED;
use super::mount::{self, Disk};

fn ok(node: &Node<'_>, args: &[&str]) {
    Job::new(node.command(args))
        .run()
        .expect_success(&args.join(" "));
}

#[test]
fn acknowledged_content_survives_power_cuts() {
    let Some(_turn) = share_turn(&["nginx"]) else {
        return;
    };
    mount::make_device();
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let disk = Disk::mount(&lab.hosts()[1].dir().join("data"), SEED);
    let mut cluster = Cluster::prepare(&lab, &Options::default());
    cluster.start_all();
    let mut kept = Vec::new();
    for cut in 0..rounds(4, 25) {
        cluster.wait_for_members(2, Duration::from_mins(1));
        // Only a hold has a small file synced.
        let content = noise(cut, if cut % 8 < 4 { 50_000 } else { 700_000 });
        let name = format!("file{cut}");
        let (path, mut url) = (lab.dir().join(&name), format!("dfnode://{name}"));
        fs::write(&path, &content).unwrap();
        let (other, victim) = (&cluster.nodes()[0], &cluster.nodes()[1]);
        let share = |node: &Node<'_>, flags: &[&str]| {
            ok(
                node,
                &[&["share", path.to_str().unwrap(), "--name", &name], flags].concat(),
            );
        };
        match cut % 4 {
            0 => share(other, &["--replicas", "1", "--wait"]),
            1 => share(victim, &["--copy"]),
            2 => share(victim, &[]),
            _ => {
                origin.publish(&name, &content);
                url = origin.url(&name);
                ok(victim, &["pin", &url, "--hosts", "2", "--wait"]);
            }
        }
        cluster.node_mut(1).kill();
        disk.lose_power();
        // Neither the other host nor the user's file may make up for a loss.
        cluster.node_mut(0).kill();
        if cut % 4 != 2 {
            fs::write(&path, "other").unwrap();
        }
        cluster.node_mut(1).start_and_wait();
        expect_kept(&cluster.nodes()[1], &url, &content);
        kept.push((url, content));
        cluster.node_mut(0).start_and_wait();
    }
    for (url, content) in kept {
        expect_kept(&cluster.nodes()[1], &url, &content);
    }
}

fn expect_kept(node: &Node<'_>, url: &str, content: &[u8]) {
    let finished = node.get_with(url, &output(node), &["--no-source"]).run();
    expect_right(node, &finished, &sha256(content));
    let log = node.log();
    assert!(!log.contains("damaged"), "{log}");
}
