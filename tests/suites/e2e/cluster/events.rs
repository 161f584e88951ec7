//! Gossip tells all hosts of a large download, and a late host starts from that alone.

use std::time::{Duration, Instant};
use std::{fs, thread};

use dfnode_gossip::PeerId;
use dfnode_tests::checks::{ONE_COPY, expect_copies, output};
use dfnode_tests::cluster::{Cluster, Node};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Job, Lab, Shape, take_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use dfnode_tracker::{TaskId, best_coordinators};
use rustix::process::Signal;

/// The source needs about four seconds for it.
const LENGTH: usize = 20_000_000;

fn metric(node: &Node<'_>, series: &str) -> usize {
    let mut curl = node.host().command("curl");
    curl.args(["-sSf", "http://127.0.0.1:65002/metrics"]);
    let (page, name) = (Job::new(curl).run().stdout, format!("dfnode_{series} "));
    let value = page.lines().find_map(|line| line.strip_prefix(&name));
    value.unwrap().parse().unwrap()
}

fn wait_for_event(node: &Node<'_>, kind: &str) {
    let series = format!("gossip_events_heard_total{{kind=\"{kind}\"}}");
    wait_until(&series, || metric(node, &series) > 0);
}

fn pull(node: &Node<'_>, url: &str) -> Job {
    let mut curl = node.host().command("curl");
    curl.args(["-sSf", "-x", "127.0.0.1:65001", url, "-o"]);
    curl.arg(output(node));
    Job::new(curl)
}

#[test]
fn a_late_host_needs_no_coordinator() {
    let Some(_turn) = take_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(6, Shape::Mbit(1000), Shape::Mbit(40));
    let (origin, content) = (Origin::start(lab.source()), noise(97, LENGTH));
    let digest = format!("sha256:{}", sha256(&content));
    let name = format!("v2/app/blobs/{digest}");
    fs::create_dir_all(origin.file("v2/app/blobs")).unwrap();
    origin.publish(&name, &content);
    let (mut nodes, url) = (Cluster::start(&lab).into_nodes(), origin.url(&name));
    let id = |node: &Node<'_>| node.peer_id().parse::<PeerId>().unwrap();
    let task = TaskId::of_digest(&digest.parse().unwrap());
    let ranks = best_coordinators(&task, nodes.iter().map(id), nodes.len());
    nodes.sort_by_cached_key(|node| ranks.iter().position(|rank| *rank == id(node)));
    let [frozen @ .., reader, late, bystander] = &mut nodes[..] else {
        panic!("too few hosts");
    };

    thread::scope(|scope| {
        let [first, second] = [&*reader, &*late].map(|node| pull(node, &url));
        let first = scope.spawn(|| first.run());
        wait_for_event(late, "download-start");
        for rank in &mut *frozen {
            rank.process().signal(Signal::STOP);
        }
        let began = Instant::now();
        let second = scope.spawn(|| second.run());
        wait_until("a block from a peer", || {
            metric(late, "received_peer_bytes_total") > 0
        });
        let took = began.elapsed();
        let read = metric(reader, "received_source_bytes_total");
        for rank in &mut *frozen {
            rank.process().signal(Signal::CONT);
        }
        assert!(
            took < Duration::from_secs(1) && read < LENGTH,
            "{took:?}, {read} bytes"
        );
        for pull in [first, second] {
            pull.join().unwrap().expect_success("curl");
        }
    });

    for node in [&*reader, &*late] {
        assert_eq!(sha256_of(&output(node)), Some(sha256(&content)));
    }
    expect_copies(origin.copies(&name), LENGTH, ONE_COPY);
    for kind in ["download-start", "length", "progress"] {
        wait_for_event(bystander, kind);
    }
    Job::new(reader.command(&["rm", "--cluster", &url]))
        .run()
        .expect_success("rm");
    wait_for_event(bystander, "file-remove");
}
