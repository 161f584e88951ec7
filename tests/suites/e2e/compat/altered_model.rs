//! 2059bc71 takes three matching samples as proof that an unfinished download is right. No later node believes it.

use std::thread;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::lab::{Lab, Process, Shape, share_turn};
use dfnode_tests::releases::{Released, THIRD};
use dfnode_tests::wait::wait_until;

use super::hub::{self, ALTERED, Hub, LIAR};
use super::replace;

const FIRST_BYTES: [&str; 2] = ["--range", "0-6"];

/// Starts a download of the altered file, and returns it if `old` gives its bytes to a client of the honest repository.
///
/// It does not if a sample lies in the altered bytes or in the last block.
fn deceive(old: &Node<'_>, hub: &Hub, file: u64) -> Option<(u64, Process)> {
    let url = format!("hf://{LIAR}/{file}");
    let mut get = old.command(&["get", &url, "--endpoint", &hub.url, "-q", "-o", "-"]);
    let printed = old.host().dir().join(format!("altered-{file}"));
    let download = Process::start(&mut get, &printed);
    wait_until("the altered bytes", || {
        std::fs::read(&printed).unwrap().starts_with(ALTERED)
    });
    (hub::read(old, file, &FIRST_BYTES) == ALTERED).then_some((file, download))
}

/// Has each node read its file, as a whole and as a range, which no digest covers.
fn expect_right(reads: &[(&Node<'_>, u64)]) {
    thread::scope(|scope| {
        for &(node, file) in reads {
            for (args, length) in [(&FIRST_BYTES[..], ALTERED.len()), (&[], usize::MAX)] {
                scope.spawn(move || {
                    let mut right = hub::content(file);
                    right.truncate(length);
                    let is_right = hub::read(node, file, args) == right;
                    assert!(is_right, "wrong bytes of {file} {args:?}\n{}", node.log());
                });
            }
        }
    });
}

#[test]
fn an_old_members_proof_admits_no_altered_byte() {
    let Some((_turn, released)) = share_turn(&["curl"]).zip(Released::find(THIRD)) else {
        return;
    };
    let lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let hub = Hub::start(&lab);
    let mut cluster = Cluster::prepare(&lab, &hub.options());
    cluster.node_mut(0).set_program(released.program());
    cluster.start_all();
    let deceived = (0..20).filter_map(|file| deceive(&cluster.nodes()[0], &hub, file));
    let (files, downloads): (Vec<_>, Vec<_>) = deceived.take(3).unzip();
    assert_eq!(files.len(), 3, "the old member is not deceived");
    expect_right(&[(&cluster.nodes()[1], files[0])]);

    // The old member's index names the honest repository as an authority of the other two files.
    drop(downloads);
    replace(cluster.node_mut(0), dfnode_path().as_ref());
    let nodes = cluster.nodes();
    wait_until("the upgraded member's return", || {
        nodes.iter().all(|node| node.members() == Some(2))
    });
    expect_right(&[(&nodes[0], files[1]), (&nodes[1], files[2])]);
}
