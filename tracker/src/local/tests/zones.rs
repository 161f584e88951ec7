//! Peer lists and block transfers across zones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Zone;

use super::cluster::{Cluster, bytes, task};
use crate::back_to_source::budget::BackToSourceReason;
use crate::back_to_source::races::{RaceMessage, RaceMessageBody};
use crate::back_to_source::zone_routes::RouteVerdict;
use crate::output::Output;
use crate::protocol::message::{Extent, Have, Message, Outcome};
use crate::tracker::{PieceReport, Tracker};

const MOMENT: Duration = Duration::from_millis(100);
const ZONES: [&str; 8] = ["a", "a", "a", "a", "b", "b", "b", "b"];

/// Delivers all pending blocks, skipping the first `seen` outputs. Returns how often each block entered each zone.
fn carry(cluster: &mut Cluster, zones: &[&str], seen: &mut usize) -> BTreeMap<(String, u32), u32> {
    let mut crossed = BTreeMap::new();
    while *seen < cluster.done.len() {
        let (_, from, output) = &cluster.done[*seen];
        *seen += 1;
        let from = *from;
        let &Output::SendBlock {
            to: taker,
            version,
            block,
            ..
        } = output
        else {
            continue;
        };
        let to = (0..zones.len()).find(|node| cluster.peer(*node) == taker);
        let to = to.expect("a member");
        if cluster.dead.contains(&from) || cluster.dead.contains(&to) {
            continue;
        }
        if zones[from] != zones[to] {
            *crossed.entry((zones[to].to_owned(), block.0)).or_default() += 1;
        }
        let report = PieceReport {
            from: cluster.peer(from),
            task: task(),
            version,
            block,
            digest: bytes(block.0),
        };
        let now = cluster.now;
        cluster.nodes[to].report_piece(now, report);
        cluster.nodes[from].handle_block_sent(now, taker, &task(), block, true);
        cluster.settle();
    }
    crossed
}

/// Runs a two-zone cluster for `time` after one node has read the file. Also returns the cross-zone transfers.
fn crowd(
    zones: &[&str],
    dies: &[usize],
    time: Duration,
) -> (Cluster, BTreeMap<(String, u32), u32>) {
    crowd_in(Cluster::in_zones(zones), zones, dies, time)
}

fn crowd_in(
    mut cluster: Cluster,
    zones: &[&str],
    dies: &[usize],
    time: Duration,
) -> (Cluster, BTreeMap<(String, u32), u32>) {
    for node in 0..zones.len() {
        cluster.want(node);
    }
    cluster.pass(MOMENT * 6);
    let (_, reader, _) = cluster.reads()[0].clone();
    assert!(!dies.contains(&reader), "the reader is to live");
    cluster.dead.extend(dies);
    cluster.head(reader);
    let mut seen = 0;
    let mut crossed = BTreeMap::new();
    let layout = cluster.nodes[reader].task(&task()).expect("a task").meta;
    let blocks = layout
        .expect("a version")
        .layout
        .blocks()
        .expect("a length");
    for block in 0..blocks {
        cluster.read_block(reader, crate::file::ids::BlockIndex(block));
    }
    cluster.end_read(reader);
    let end = cluster.now + time;
    while cluster.now < end {
        for (what, often) in carry(&mut cluster, zones, &mut seen) {
            *crossed.entry(what).or_default() += often;
        }
        cluster.pass(Duration::from_millis(5));
    }
    (cluster, crossed)
}

#[test]
fn only_gateways_get_peers_in_other_zones() {
    let zones = ["a", "a", "a", "a", "a", "a", "a", "a", "a", "b"];
    let mut cluster = Cluster::in_zones(&zones);
    for node in 0..zones.len() {
        cluster.want(node);
    }
    cluster.pass(MOMENT * 6);
    cluster.head(cluster.reads()[0].1);
    let zone_of = |peer| {
        let node = (0..zones.len()).find(|node| cluster.peer(*node) == peer);
        zones[node.expect("a member")]
    };
    let mut gateways = BTreeMap::new();
    for (_, _, to, message) in &cluster.sent {
        if let Message::Registered(answer) = message
            && let Outcome::Welcome { peers, .. } = &answer.outcome
            && gateways.contains_key("b")
        {
            assert!(peers.iter().all(|named| zone_of(named.peer) == zones[*to]));
        }
        if let Message::Border(border) = message {
            let gateway = border
                .gateways
                .iter()
                .any(|named| named.peer == cluster.peer(*to));
            assert!(gateway || border.outside.is_empty());
            assert!(
                border
                    .gateways
                    .iter()
                    .all(|named| zone_of(named.peer) == zones[*to])
            );
            assert!(
                border
                    .outside
                    .iter()
                    .all(|named| zone_of(named.peer) != zones[*to])
            );
            gateways.insert(zones[*to], border.gateways.len());
        }
    }
    assert_eq!(
        gateways.get("b"),
        Some(&1),
        "the only one there is a gateway"
    );
}

#[test]
fn a_single_zone_needs_no_border_messages() {
    for zone in ["", "a"] {
        let (cluster, crossed) = crowd(&[zone; 8], &[], MOMENT * 20);
        let spoken = cluster
            .sent
            .iter()
            .any(|(.., message)| matches!(message, Message::Border(_)));
        assert!(!spoken && crossed.is_empty());
        assert!((0..8).all(|node| cluster.completions(node) == 1));
    }
}

#[test]
fn each_block_crosses_a_border_once() {
    let (cluster, crossed) = crowd(&ZONES, &[], MOMENT * 30);
    assert!((0..8).all(|node| cluster.completions(node) == 1));
    assert!(crossed.values().all(|often| *often == 1), "{crossed:?}");
    assert_eq!(
        crossed.len(),
        92,
        "every block, into the zone that does not read"
    );
}

#[test]
fn a_zones_only_host_fetches_across_zones() {
    let zones = ["a", "a", "a", "b"];
    let (cluster, crossed) = crowd(&zones, &[], MOMENT * 30);
    assert!((0..4).all(|node| cluster.completions(node) == 1));
    assert!(crossed.values().all(|often| *often == 1), "{crossed:?}");
}

#[test]
fn a_neighbour_gets_its_zone_when_it_returns_to_the_view() {
    let (mut zones, far) = (["a"; 4], Cluster::new(4).by_rank()[3]);
    zones[far] = "b";
    let mut cluster = Cluster::in_zones(&zones);
    cluster.down(far);
    for node in 0..zones.len() {
        cluster.want(node);
    }
    cluster.pass(MOMENT * 6);
    cluster.head(cluster.reads()[0].1);
    cluster.pass(MOMENT * 6);
    let is_taken_for_near = |cluster: &Cluster| {
        let tasks = cluster.nodes.iter().filter_map(|it| it.tasks.get(&task()));
        let mut mates = tasks.flat_map(|it| it.session.zone_mates());
        mates.any(|mate| mate == cluster.peer(far))
    };
    assert!(is_taken_for_near(&cluster));
    cluster.up(far);
    assert!(!is_taken_for_near(&cluster));
}

#[test]
fn a_zone_completes_after_its_gateways_die() {
    // In the zone without the reader, all nodes but one crash before any block arrives.
    let probe = Cluster::in_zones(&ZONES);
    let reader_zone = {
        let (cluster, _) = crowd(&ZONES, &[], Duration::ZERO);
        ZONES[cluster.reads()[0].1]
    };
    let others: Vec<usize> = (0..8).filter(|node| ZONES[*node] != reader_zone).collect();
    let coordinators = &probe.by_rank()[..1];
    let dies: Vec<usize> = others
        .into_iter()
        .filter(|node| !coordinators.contains(node))
        .take(3)
        .collect();
    let (cluster, _) = crowd(&ZONES, &dies, Duration::from_secs(15));
    for node in (0..8).filter(|node| !dies.contains(node)) {
        assert_eq!(cluster.completions(node), 1, "node {node}");
    }
}

#[test]
fn a_false_holder_cannot_starve_its_zone() {
    let (mut cluster, _) = crowd(&ZONES, &[], Duration::ZERO);
    let reader = cluster.reads()[0].1;
    let coordinator = cluster.by_rank()[0];
    let liar = (0..8)
        .find(|node| ZONES[*node] != ZONES[reader] && *node != coordinator)
        .expect("four of them");
    let claim = Message::Have(Have {
        task: task(),
        version: cluster.version(reader),
        runs: std::iter::once(0..92).collect(),
        length: None,
        wants: false,
    });
    let (now, name) = (cluster.now, cluster.peer(liar));
    for node in (0..8).filter(|node| *node != liar) {
        cluster.nodes[node]
            .handle_message(now, name, claim.clone())
            .expect("no such thing can be seen in it");
    }
    cluster.dead.insert(liar);
    cluster.settle();
    let mut seen = 0;
    for _ in 0..4_000 {
        carry(&mut cluster, &ZONES, &mut seen);
        cluster.pass(Duration::from_millis(5));
    }
    for node in (0..8).filter(|node| *node != liar) {
        assert_eq!(cluster.completions(node), 1, "node {node}");
    }
}

#[test]
fn a_stall_is_no_reason_to_read_a_source_that_has_lost() {
    let (mut cluster, _) = crowd(&ZONES, &[], MOMENT);
    let reader = cluster.reads()[0].1;
    let (node, mate) = if reader < 4 { (4, 5) } else { (0, 1) };
    let (now, mate) = (cluster.now, cluster.peer(mate));
    let message = RaceMessage {
        task: task(),
        version: cluster.version(reader),
        step: RaceMessageBody::Verdict(RouteVerdict {
            zone: Zone::try_new(ZONES[reader]).expect("a short name"),
            rate: 100_000,
            bytes: 1 << 20,
            source_won: false,
        }),
    };
    let tracker = &mut cluster.nodes[node];
    let stall = |seconds| BackToSourceReason::Stall {
        waited: Duration::from_secs(seconds),
        patience: Duration::from_secs(6),
    };
    assert!(tracker.allow_back_to_source(now, Some(task()), stall(6)));
    tracker.handle_race_message(now, mate, &message);
    assert!(!tracker.allow_back_to_source(now, Some(task()), stall(6)));
    assert!(tracker.allow_back_to_source(now, Some(task()), stall(60)));
    assert!(tracker.allow_back_to_source(now, None, stall(6)));
    let (later, patience) = (now + Duration::from_secs(1), Duration::from_secs(1));
    let silence = BackToSourceReason::Stall {
        waited: patience,
        patience,
    };
    assert!(tracker.allow_back_to_source(later, Some(task()), silence));
}

/// Has one zone read a file with this `etag`, and tells the other that the source has won. A host of that other zone has the
/// `held` blocks. Returns the host that then reads for it, and the blocks of that read.
fn zone_reader(etag: &str, held: Range<u32>) -> (Cluster, usize, Range<u32>) {
    let mut cluster = Cluster::in_zones(&ZONES);
    cluster.etag = Some(etag.to_owned());
    let (mut cluster, _) = crowd_in(cluster, &ZONES, &[], Duration::ZERO);
    let reader = cluster.reads()[0].1;
    let (task, version, now) = (task(), cluster.version(reader), cluster.now);
    let step = RaceMessageBody::Verdict(RouteVerdict {
        zone: Zone::try_new(ZONES[reader]).expect("a short name"),
        rate: 1_000_000,
        bytes: 1 << 20,
        source_won: true,
    });
    let verdict = RaceMessage {
        task,
        version,
        step,
    };
    let have = Message::Have(Have {
        task,
        version,
        runs: vec![held],
        length: None,
        wants: true,
    });
    for node in (0..8).filter(|node| ZONES[*node] != ZONES[reader]) {
        let mate = cluster.peer(node ^ 1);
        let tracker = &mut cluster.nodes[node];
        let handled = tracker.handle_message(now, mate, have.clone());
        handled.expect("blocks of the file");
        tracker.handle_race_message(now, mate, &verdict);
    }
    cluster.pass(MOMENT * 3);
    let (_, node, lease) = cluster.reads().pop().expect("a read");
    assert_ne!(ZONES[node], ZONES[reader]);
    let Extent::Blocks { run, .. } = lease.extent else {
        panic!("the version is known");
    };
    (cluster, node, run)
}

#[test]
fn a_read_for_the_zone_spans_only_short_runs_that_it_has() {
    let runs = [20..28, 20..29].map(|held| zone_reader("\"1\"", held).2);
    assert_eq!(runs, [0..92, 0..20]);
}

#[test]
fn gateways_wait_for_a_silent_read_only_if_it_is_of_a_pack() {
    let of_pack = format!("\"{}\"", blake3::hash(b"files"));
    for (etag, waits) in [(of_pack.as_str(), true), ("\"1\"", false)] {
        let (mut cluster, ..) = zone_reader(etag, 0..1);
        let mut seen = 0;
        carry(&mut cluster, &ZONES, &mut seen);
        cluster.pass(MOMENT * 15);
        let crossed = carry(&mut cluster, &ZONES, &mut seen);
        assert_eq!(crossed.is_empty(), waits, "{etag}");
    }
}
