//! Several blocks for one offer.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use super::sessions::pair;
use crate::ids::BlockIndex;
use crate::message::{Message, Want};
use crate::output::Output;

/// Carries 20 MB in blocks of 32 KiB from a holder to a taker, `blocks` every 5 ms. Returns how many requests each
/// accepted offer had.
fn runs_at(blocks: usize) -> Vec<usize> {
    let mut cluster = Cluster::new(5);
    cluster.file_bytes = 20_000_000;
    let ranks = cluster.by_rank();
    let (holder, taker) = (ranks[3], ranks[4]);
    cluster.want(holder);
    read_whole(&mut cluster, holder);
    cluster.want(taker);
    let mut carried = 0;
    for _ in 0..1000 {
        cluster.pass(Duration::from_millis(5));
        let arrivals = std::iter::from_fn(|| cluster.carry_oldest(holder, taker));
        carried += arrivals.take(blocks).count();
    }
    assert_eq!(cluster.completions(taker), 1);
    assert_eq!(cluster.nodes[taker].downloads(), 0);
    assert_eq!(cluster.nodes[holder].uploads(), 0);
    let wants: Vec<&Want> = wants(&cluster).collect();
    assert_eq!(wants.len(), carried, "each block is requested once");
    let runs = wants.chunk_by(|one, other| one.grant == other.grant);
    runs.map(<[_]>::len).collect()
}

fn wants(cluster: &Cluster) -> impl Iterator<Item = &Want> {
    cluster.sent.iter().filter_map(|(.., message)| {
        let Message::Want(want) = message else {
            return None;
        };
        Some(want)
    })
}

#[test]
fn a_fast_link_carries_runs() {
    assert_eq!(runs_at(100).into_iter().max(), Some(32));
}

#[test]
fn a_slow_link_carries_single_blocks() {
    assert_eq!(runs_at(2).into_iter().max(), Some(1));
}

#[test]
fn a_holder_sends_only_what_it_offered() {
    let (mut cluster, reader, taker) = pair();
    cluster.dead.insert(taker);
    let block = BlockIndex(1);
    cluster.read_block(reader, block);
    cluster.pass(Duration::from_millis(100));
    let digest = cluster.nodes[reader].digest(&task(), block);
    let beyond = Want {
        block,
        digest: digest.expect("a signed block").tag(),
        ..wants(&cluster).last().expect("the first block's").clone()
    };
    cluster.done.clear();
    let from = cluster.peer(taker);
    let told = cluster.nodes[reader].handle_message(cluster.now, from, Message::Want(beyond));
    told.expect("a sound message");
    cluster.settle();
    let mut outputs = cluster.done.iter();
    assert!(!outputs.any(|(.., output)| matches!(output, Output::SendBlock { .. })));
}
