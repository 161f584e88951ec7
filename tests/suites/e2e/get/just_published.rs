//! A file that was published a second ago costs one copy, although a validator made from its time is still weak.

use std::fs::File;
use std::time::{Duration, SystemTime};

use dfnode_tests::checks::{ONE_COPY, expect_copies, expect_right, output};
use dfnode_tests::cluster::Cluster;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Lab, Shape, run_all, take_turn};
use dfnode_tests::servers::origin::Origin;

/// Three pieces, so that several hosts could read the source.
const LENGTH: usize = 10_000_000;

#[test]
fn six_hosts_read_a_new_release_once() {
    let Some(_turn) = take_turn(&["nginx"]) else {
        return;
    };
    let lab = Lab::new(6, Shape::Mbit(100), Shape::Mbit(100));
    let origin = Origin::start(lab.source());
    let cluster = Cluster::start(&lab);
    for (seed, folder) in (61..).zip(["", "date-alone/", "like-s3/"]) {
        let (name, content) = (format!("release-{seed}"), noise(seed, LENGTH));
        origin.publish(&name, &content);
        let file = File::open(origin.file(&name)).unwrap();
        let a_second_ago = SystemTime::now() - Duration::from_secs(1);
        file.set_modified(a_second_ago).unwrap();

        let path = format!("{folder}{name}");
        let (nodes, url) = (cluster.nodes(), origin.url(&path));
        let jobs = nodes.iter().map(|node| node.get(&url, &output(node)));
        for (node, done) in nodes.iter().zip(run_all(jobs.collect())) {
            expect_right(node, &done, &sha256(&content));
        }

        let copies = origin.copies(&path);
        eprintln!("/{path}: {copies:?}");
        assert!(copies.body_bytes >= LENGTH as u64, "the log misses reads");
        expect_copies(copies, LENGTH, ONE_COPY);
    }
}
