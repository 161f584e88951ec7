//! Gossip events tell of large downloads, and let a late host start without a coordinator.

use std::time::Duration;

use dfnode_gossip::{Event, EventKind, Subject};

use super::cluster::{Cluster, task};
use crate::announcements::MIN_ANNOUNCED_BYTES;
use crate::protocol::gossip_events::FileLengthEvent;
use crate::{BlockIndex, BlockSet, Digest, Meta, Output, Progress, SourceHead, VersionId};

const DIGEST: Digest = Digest::Sha256([7; 32]);
const OURS: &str = "https://ours.example:443";
const SOON: Duration = Duration::from_millis(100);

fn version_at(authority: &str) -> VersionId {
    VersionId::of_content(&DIGEST, authority)
}

fn published(cluster: &Cluster) -> Vec<Event> {
    let event = |(_, node, output): &(_, usize, Output)| {
        let Output::Publish {
            subject,
            kind,
            body,
        } = output.clone()
        else {
            return None;
        };
        Some(Event {
            origin: cluster.peer(*node),
            subject,
            kind,
            clock: 1,
            body,
        })
    };
    cluster.done.iter().filter_map(event).collect()
}

/// The kind of each event, and the quarters that it tells.
fn told(cluster: &Cluster) -> Vec<(EventKind, Option<u8>)> {
    let quarters = |event: &Event| Progress::decode(&event.body).map(|it| it.quarters);
    published(cluster)
        .iter()
        .map(|it| (it.kind, quarters(it)))
        .collect()
}

/// A reader has the first block of a file of `bytes`. Returns it and a host that has not asked yet.
fn begun(bytes: u64) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(5);
    let ranks = cluster.by_rank();
    cluster.file_bytes = bytes;
    cluster.want_named(ranks[3], Some(version_at(OURS)));
    cluster.head_of(ranks[3], Some((DIGEST, OURS)));
    cluster.read_block(ranks[3], BlockIndex(0));
    cluster.pass(SOON);
    (cluster, ranks[3], ranks[4])
}

/// Whether a late host gets a block while all ranks are frozen, if `edit` decides what it hears.
fn starts_unaided(named: Option<VersionId>, edit: fn(&mut Vec<Event>)) -> bool {
    let (mut cluster, reader, late) = begun(MIN_ANNOUNCED_BYTES);
    let mut events = published(&cluster);
    edit(&mut events);
    for event in events {
        cluster.nodes[late].handle_event(cluster.now, &event);
    }
    cluster.paused.extend(cluster.by_rank().into_iter().take(3));
    cluster.want_named(late, named);
    cluster.pass(Duration::from_millis(900));
    assert!(cluster.reads().iter().all(|(_, node, _)| *node == reader));
    let has_version = cluster.nodes[late].task(&task()).unwrap().meta.is_some();
    assert_eq!(cluster.carry_a_block(reader, late), has_version);
    has_version
}

#[test]
fn events_replace_a_frozen_coordinator() {
    assert!(starts_unaided(Some(version_at(OURS)), |_| {}));
    assert!(!starts_unaided(Some(version_at(OURS)), Vec::clear));
}

#[test]
fn events_give_no_version_to_other_callers() {
    assert!(!starts_unaided(None, |_| {}), "it may be outdated");
    let guest = version_at("https://theirs.example:443");
    assert!(!starts_unaided(Some(guest), |_| {}));
}

#[test]
fn a_contradicted_length_waits_for_the_coordinator() {
    assert!(!starts_unaided(Some(version_at(OURS)), |events| {
        let length = events.iter_mut().find(|it| it.kind == EventKind::Length);
        let (version, bytes) = (version_at(OURS), 1 << 30);
        length.unwrap().body = FileLengthEvent { version, bytes }.encode();
    }));
}

#[test]
fn a_large_download_tells_start_length_and_quarters() {
    let (mut cluster, reader, _) = begun(MIN_ANNOUNCED_BYTES);
    for block in 1..cluster.blocks(reader) {
        cluster.read_block(reader, BlockIndex(block));
        cluster.pass(Duration::from_millis(5));
    }
    cluster.pass(SOON);
    let first = [
        (EventKind::Length, None),
        (EventKind::DownloadStart, Some(0)),
    ];
    let quarters = [1, 2, 3, 4].map(|it| (EventKind::Progress, Some(it)));
    assert_eq!(told(&cluster), [&first[..], &quarters].concat());
    cluster.nodes[reader].forget(cluster.now, &task());
    cluster.settle();
    let withdrawn = cluster
        .done
        .iter()
        .filter(|(.., it)| matches!(it, Output::Withdraw { .. }));
    assert_eq!(withdrawn.count(), 3);
}

#[test]
fn a_smaller_download_tells_nothing() {
    assert_eq!(told(&begun(MIN_ANNOUNCED_BYTES - 1).0), []);
}

#[test]
fn a_crowd_has_only_two_announcers() {
    let (mut cluster, ..) = begun(MIN_ANNOUNCED_BYTES);
    for node in 0..5 {
        cluster.want_named(node, Some(version_at(OURS)));
    }
    cluster.pass(SOON);
    let starts = told(&cluster)
        .into_iter()
        .filter(|(kind, _)| *kind == EventKind::DownloadStart);
    assert_eq!(starts.count(), 2);
}

#[test]
fn heard_events_use_up_the_budget() {
    let is_told = |bytes| {
        let mut cluster = Cluster::new(2);
        cluster.file_bytes = bytes;
        cluster.pass(Duration::from_secs(3));
        for number in 0..110 {
            let event = Event {
                origin: cluster.peer(1),
                subject: Subject::from_bytes([number; 32]),
                kind: EventKind::DownloadStart,
                clock: 1,
                body: bytes::Bytes::new(),
            };
            cluster.nodes[0].handle_event(cluster.now, &event);
        }
        cluster.want(0);
        cluster.head(0);
        cluster.pass(SOON);
        !told(&cluster).is_empty()
    };
    assert_eq!([MIN_ANNOUNCED_BYTES, 1 << 30].map(is_told), [false, true]);
}

#[test]
fn a_restarted_holder_tells_what_it_has_recovered() {
    let mut cluster = Cluster::unready(1);
    let meta = Meta::of(&SourceHead::of_file(MIN_ANNOUNCED_BYTES), [0; 32]).unwrap();
    let all = BlockSet::all(meta.layout.blocks().unwrap());
    cluster.nodes[0].restore(cluster.now, task(), meta, all, Vec::new());
    cluster.nodes[0].set_ready(cluster.now);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(told(&cluster), [(EventKind::Recover, Some(4))]);
}
