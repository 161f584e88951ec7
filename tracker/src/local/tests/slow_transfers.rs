//! Transfers that a limit or a slow link delays still end, and starve nobody.

use std::num::NonZeroU64;
use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use crate::file::ids::BlockIndex;
use crate::file::layout::MIN_BLOCK_BYTES;
use crate::local::LinkState;
use crate::output::Output;
use crate::protocol::message::Message;

const FIRST: BlockIndex = BlockIndex(0);

/// A reader that sends the first block to a taker, over a link that both know.
fn pair() -> (Cluster, usize, usize) {
    let (mut cluster, reader, taker) = super::sessions::pair();
    for (node, other) in [(reader, taker), (taker, reader)] {
        let peer = cluster.peer(other);
        cluster.nodes[node].handle_link(cluster.now, peer, LinkState::Up);
    }
    (cluster, reader, taker)
}

fn cancels(cluster: &Cluster) -> usize {
    let sent = cluster.sent.iter();
    sent.filter(|(.., message)| matches!(message, Message::Cancel(_)))
        .count()
}

#[test]
fn a_block_waits_until_it_is_paid() {
    let (mut cluster, reader, taker) = pair();
    let (from, to) = (cluster.peer(reader), cluster.peer(taker));
    cluster.nodes[taker].set_limit(cluster.now, &task(), Some(1000), true);
    assert!(cluster.nodes[taker].hold_if_unpaid(&from, &task(), FIRST));
    cluster.nodes[reader].handle_block_sent(cluster.now, to, &task(), FIRST, true);
    cluster.read_block(reader, BlockIndex(1));
    cluster.pass(Duration::from_secs(8));
    assert_eq!(
        (cancels(&cluster), cluster.nodes[taker].downloads()),
        (0, 1)
    );
    cluster.nodes[taker].handle_paid(cluster.now, &task(), MIN_BLOCK_BYTES.into());
    cluster.settle();
    assert!(!cluster.nodes[taker].hold_if_unpaid(&from, &task(), FIRST));
    assert_eq!(cluster.nodes[taker].downloads(), 2);
}

#[test]
fn a_repeated_request_is_paid_once() {
    let (mut cluster, _, taker) = pair();
    cluster.nodes[taker].set_limit(cluster.now, &task(), Some(1000), true);
    cluster.nodes[taker].handle_paid(cluster.now, &task(), MIN_BLOCK_BYTES.into());
    cluster.pass(Duration::from_secs(1));
    assert_eq!(
        (cancels(&cluster), cluster.nodes[taker].downloads()),
        (1, 1)
    );
    assert_eq!(cluster.nodes[taker].unpaid_bytes(&task()), 0);
}

#[test]
fn a_slow_holder_gets_more_time() {
    let (mut cluster, ..) = pair();
    cluster.pass(Duration::from_secs(3));
    cluster.done.clear();
    cluster.pass(Duration::from_secs(6));
    let stops =
        |output: &Output| matches!(output, Output::StopSend { .. } | Output::StopReceive { .. });
    assert!(!cluster.done.iter().any(|(.., output)| stops(output)));
}

#[test]
fn timeouts_follow_the_round_trip() {
    let (mut cluster, reader, taker) = pair();
    for (node, other) in [(reader, taker), (taker, reader)] {
        let peer = cluster.peer(other);
        cluster.nodes[node].set_round_trip(&peer, Duration::from_secs(1));
    }
    cluster.loses = Message::needs_link;
    for transfers in [1, 0] {
        cluster.pass(Duration::from_secs(3));
        assert_eq!(cluster.nodes[reader].uploads(), transfers);
        assert_eq!(cluster.nodes[taker].downloads(), transfers);
    }
}

#[test]
fn a_limited_holder_serves_a_second_receiver() {
    let mut cluster = Cluster::new(3);
    cluster.want(0);
    read_whole(&mut cluster, 0);
    cluster.nodes[0].set_upload_limit(NonZeroU64::new(10_000));
    for taker in [1, 2] {
        cluster.want(taker);
        cluster.pass(Duration::from_millis(100));
        assert_eq!(cluster.nodes[taker].downloads(), 1);
    }
}

#[test]
fn a_long_transfer_survives_a_gap() {
    let (mut cluster, reader, taker) = pair();
    let (from, to) = (cluster.peer(reader), cluster.peer(taker));
    cluster.loses = Message::needs_link;
    for _ in 0..80 {
        cluster.nodes[taker].handle_flow(cluster.now, &from, &task(), FIRST);
        cluster.nodes[reader].handle_taken(cluster.now, &to);
        cluster.pass(Duration::from_millis(100));
    }
    cluster.pass(Duration::from_millis(1500));
    assert_eq!(cluster.nodes[reader].uploads(), 1);
    assert_eq!(cluster.nodes[taker].downloads(), 1);
}

#[test]
fn short_deltas_are_not_raced() {
    for (saved, is_raced) in [(16_000, true), (32_000, false)] {
        let mut cluster = Cluster::new(3);
        cluster.file_bytes = 4_000_000;
        cluster.want(0);
        read_whole(&mut cluster, 0);
        cluster.want(1);
        // At this rate the file takes over twelve seconds.
        for _ in 0..60 {
            cluster.pass(Duration::from_millis(100));
            if cluster.carry_oldest(0, 1).is_some() {
                cluster.nodes[1].note_delta(cluster.now, &task(), saved);
            }
        }
        assert_eq!(cluster.nodes[1].poll_race_message().is_some(), is_raced);
    }
}
