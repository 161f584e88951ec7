//! Several blocks for one offer.

use std::time::Duration;

use super::cluster::{Cluster, task};
use super::coordinators::read_whole;
use super::sessions::pair;
use crate::file::ids::{BlockIndex, TaskId};
use crate::output::Output;
use crate::protocol::message::{Message, Want};

/// Makes so many other files busy on every node.
fn keep_busy(cluster: &mut Cluster, others: u8) {
    for node in &mut cluster.nodes {
        for other in 0..others {
            let other = TaskId::from_bytes([200 + other; 32]);
            node.slots.downloads.busy.note(cluster.now, other);
        }
    }
}

/// Carries 20 MB in blocks of 32 KiB from a holder to a taker, `blocks` every 5 ms. Returns how many requests each
/// accepted offer had.
fn runs_at(blocks: usize, others: u8) -> Vec<usize> {
    let mut cluster = Cluster::new(5);
    cluster.file_bytes = 20_000_000;
    let ranks = cluster.by_rank();
    let (holder, taker) = (ranks[3], ranks[4]);
    cluster.want(holder);
    read_whole(&mut cluster, holder);
    cluster.pass(Duration::from_secs(1));
    cluster.want(taker);
    let mut carried = 0;
    for _ in 0..1000 {
        keep_busy(&mut cluster, others);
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
    assert_eq!(runs_at(100, 0).into_iter().max(), Some(32));
}

#[test]
fn a_slow_link_carries_single_blocks() {
    for others in [0, 4] {
        assert_eq!(runs_at(2, others).into_iter().max(), Some(1));
    }
}

#[test]
fn other_busy_files_lengthen_runs() {
    let longest = [0, 4].map(|others| runs_at(3, others).into_iter().max());
    assert_eq!(longest, [Some(2), Some(14)]);
}

#[test]
fn a_busy_reader_signs_whole_runs() {
    let longest = [0, 4].map(|others| {
        let mut cluster = Cluster::new(5);
        cluster.file_bytes = 20_000_000;
        cluster.want(0);
        cluster.pass(Duration::from_millis(600));
        cluster.head(0);
        keep_busy(&mut cluster, others);
        for block in 0..400 {
            cluster.read_block(0, BlockIndex(block));
        }
        let batches = cluster.done.iter().filter_map(|(.., output)| {
            let Output::KeepBatch { batch, .. } = output else {
                return None;
            };
            Some(batch.digests.len())
        });
        batches.max()
    });
    assert_eq!(longest, [Some(8), Some(32)]);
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
