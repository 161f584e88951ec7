//! Lease sizes and overlapping leases.

use std::time::Duration;

use super::cluster::{Cluster, bytes, task};
use crate::TaskFailure;
use crate::file::ids::BlockIndex;
use crate::file::meta::SourceFailure;
use crate::protocol::message::{Extent, Message, Outcome};

/// Blocks of 256 KiB in a piece of 4 MiB.
const PIECE: u32 = 16;
const FILE_BYTES: u64 = 100_000_000;
/// Blocks of the file.
const BLOCKS: u32 = 382;
/// Just over the minimum interval between reports.
const MOMENT: Duration = Duration::from_millis(60);

fn cluster(nodes: u8) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    cluster.file_bytes = FILE_BYTES;
    cluster
}

/// The blocks that nodes were told to read, in order; none for a probe.
fn runs(cluster: &Cluster) -> Vec<(usize, std::ops::Range<u32>)> {
    let reads = cluster.reads().into_iter();
    reads
        .map(|(_, node, lease)| match lease.extent {
            Extent::Blocks { run, .. } => (node, run),
            Extent::Probe | Extent::Validate { .. } => (node, 0..0),
        })
        .collect()
}

/// Delivers `blocks` to the read with index `read`, one per `MOMENT`.
fn bring(cluster: &mut Cluster, read: usize, blocks: std::ops::Range<u32>) {
    for block in blocks {
        cluster.pass(MOMENT);
        let (_, node, lease) = cluster.reads().swap_remove(read);
        let (now, digest) = (cluster.now, bytes(block));
        let block = BlockIndex(block);
        cluster.nodes[node].handle_source_block(now, &task(), lease.id, block, digest);
        cluster.settle();
    }
}

fn end(cluster: &mut Cluster, read: usize) {
    let (_, node, lease) = cluster.reads().swap_remove(read);
    cluster.nodes[node].handle_source_end(cluster.now, &task(), lease.id, Ok(None));
    cluster.settle();
}

#[test]
fn a_single_reader_gets_all_of_the_rest() {
    let mut cluster = cluster(1);
    cluster.want(0);
    cluster.head(0);
    bring(&mut cluster, 0, 0..PIECE / 2 - 1);
    assert_eq!(runs(&cluster), [(0, 0..0)], "others may still come");
    bring(&mut cluster, 0, PIECE / 2 - 1..PIECE / 2);
    assert_eq!(runs(&cluster), [(0, 0..0), (0, PIECE..BLOCKS)]);
}

#[test]
fn slow_probes_do_not_delay_the_second_request() {
    let mut cluster = cluster(1);
    cluster.want(0);
    cluster.head(0);
    cluster.pass(Duration::from_millis(900));
    assert_eq!(runs(&cluster).len(), 1);
    cluster.pass(Duration::from_millis(400));
    assert_eq!(runs(&cluster), [(0, 0..0), (0, PIECE..BLOCKS)]);
}

#[test]
fn several_readers_get_shares() {
    let mut cluster = cluster(3);
    for node in 0..3 {
        cluster.want(node);
    }
    let prober = cluster.reads()[0].1;
    cluster.head(prober);
    let mut runs: Vec<_> = runs(&cluster).into_iter().map(|(_, run)| run).collect();
    runs.sort_by_key(|run| run.start);
    // 23 pieces are unread, and three readers want them: a twelfth is one piece.
    assert_eq!(runs, [0..0, 16..32, 32..48]);
}

/// A cluster in which a second node joins while the first has a lease on the whole file.
fn with_a_latecomer() -> Cluster {
    let mut cluster = cluster(2);
    cluster.want(0);
    cluster.head(0);
    bring(&mut cluster, 0, 0..PIECE);
    end(&mut cluster, 0);
    cluster.head(0);
    cluster.want(1);
    assert_eq!(cluster.reads().len(), 2, "the lease may yet end soon");
    cluster.pass(Duration::from_secs(1));
    cluster
}

#[test]
fn a_latecomer_takes_over_the_last_quarter() {
    let cluster = with_a_latecomer();
    // The last quarter of 16 to 382 begins in the piece at 288.
    let expected = [(0, 0..0), (0, PIECE..BLOCKS), (1, 288..BLOCKS)];
    assert_eq!(runs(&cluster), expected);
}

#[test]
fn initial_latency_does_not_mark_a_read_slow() {
    let mut cluster = cluster(2);
    cluster.file_bytes = 16_000_000;
    cluster.want(0);
    cluster.head(0);
    let piece = SMALL_FILES_PIECE;
    bring(&mut cluster, 0, 0..piece);
    end(&mut cluster, 0);
    cluster.head(0);
    bring(&mut cluster, 1, piece..piece + 1);
    cluster.want(1);
    cluster.pass(MOMENT);
    let rest = piece..cluster.blocks(0);
    assert_eq!(runs(&cluster), [(0, 0..0), (0, rest)]);
}

#[test]
fn a_latecomer_that_is_refused_costs_nothing() {
    let mut cluster = with_a_latecomer();
    cluster.fail_read(1, SourceFailure::Refused { status: 401 });
    bring(&mut cluster, 1, PIECE..BLOCKS);
    end(&mut cluster, 1);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.completions(0), 1);
    assert_eq!(cluster.reads().len(), 3, "the first one reads on");
}

#[test]
fn a_late_refusal_is_reported_with_its_status() {
    for (reader, status) in [(0, 401), (1, 401), (0, 403), (1, 403)] {
        let mut cluster = cluster(2);
        cluster.want(reader);
        cluster.head(reader);
        bring(&mut cluster, 0, 0..PIECE);
        end(&mut cluster, 0);
        let refusal = SourceFailure::Refused { status };
        cluster.fail_read(reader, refusal.clone());
        cluster.pass(Duration::from_secs(5));
        assert_eq!(cluster.failure(reader), Some(TaskFailure::Source(refusal)));
        let reads = cluster.reads().len();
        cluster.want(reader);
        cluster.pass(Duration::from_secs(1));
        assert!(cluster.reads().len() > reads, "a new token may read");
    }
}

#[test]
fn a_reader_stops_where_another_took_over() {
    let mut cluster = with_a_latecomer();
    cluster.head(1);
    bring(&mut cluster, 2, 288..BLOCKS);
    end(&mut cluster, 2);
    let lease = cluster.reads()[1].2.id;
    bring(&mut cluster, 1, PIECE..287);
    let limit = |cluster: &Cluster| cluster.nodes[0].read_ahead_limit(&task(), lease);
    assert!(!cluster.is_stopped(0, lease));
    assert_eq!(limit(&cluster), 288 * 256 * 1024);
    bring(&mut cluster, 1, 287..288);
    assert!(cluster.is_stopped(0, lease));
    assert_eq!(limit(&cluster), 0, "a stopped read requests nothing more");
    cluster.pass(Duration::from_secs(1));
    let later = &runs(&cluster)[3..];
    let is_new = |(_, run): &(usize, std::ops::Range<u32>)| run.end <= 288;
    assert!(later.iter().all(is_new), "read twice: {later:?}");
}

#[test]
fn stalled_reads_are_also_leased_to_others() {
    let mut cluster = cluster(5);
    for node in 0..5 {
        cluster.want(node);
    }
    cluster.pass(Duration::from_secs(9));
    assert_eq!(cluster.reads().len(), 1);
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.reads().len(), 2);
    cluster.pass(Duration::from_mins(1));
    assert_eq!(cluster.reads().len(), 2, "the source is slow for both");
    cluster.pass(Duration::from_mins(3));
    let readers: Vec<usize> = cluster.reads().iter().map(|read| read.1).collect();
    assert_eq!(readers.len(), 3, "no more than three wait for it");
    cluster.head(readers[1]);
    let reads = cluster.reads().into_iter();
    let stopped = reads.map(|(_, node, lease)| cluster.is_stopped(node, lease.id));
    let stopped: Vec<bool> = stopped.collect();
    assert_eq!(stopped[..3], [true, false, true], "the first answer counts");
}

/// Blocks of 32 KiB in a piece of a file of two pieces.
const SMALL_FILES_PIECE: u32 = 128;

/// Two hosts read a piece each. The first has finished, and the second has read `blocks` blocks.
fn one_waits_for_the_other(first: usize, blocks: u32) -> Cluster {
    let piece = SMALL_FILES_PIECE;
    let mut cluster = cluster(2);
    cluster.file_bytes = 2 * u64::from(piece) * (32 << 10);
    let second = 1 - first;
    cluster.want(first);
    cluster.want(second);
    cluster.head(first);
    assert_eq!(runs(&cluster), [(first, 0..0), (second, piece..2 * piece)]);
    cluster.head(second);
    bring(&mut cluster, 1, piece..piece + blocks);
    bring(&mut cluster, 0, 0..piece);
    end(&mut cluster, 0);
    cluster
}

#[test]
fn another_host_finishes_a_slow_readers_piece() {
    let first = 0;
    let mut cluster = one_waits_for_the_other(first, 1);
    cluster.pass(Duration::from_secs(1));
    let next = SMALL_FILES_PIECE + 1;
    assert_eq!(runs(&cluster)[2..], [(first, next..2 * SMALL_FILES_PIECE)]);
    bring(&mut cluster, 1, next..next + 2);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(runs(&cluster).len(), 3, "the help takes a moment to begin");
    cluster.head(first);
    bring(&mut cluster, 2, next..next + 5);
    let slow = cluster.reads()[1].2.id;
    assert!(cluster.is_stopped(1 - first, slow), "it was overtaken");
}

#[test]
fn a_silent_read_stops_when_a_neighbour_has_its_blocks() {
    let first = cluster(2).by_rank()[0];
    let mut cluster = one_waits_for_the_other(first, 1);
    let (second, silent) = (1 - first, cluster.reads()[1].2.id);
    // The coordinator does not end it, as when it has forgotten the lease while the host was cut off.
    cluster.loses = |message| matches!(message, Message::Registered(it) if matches!(it.outcome, Outcome::LeaseGone { .. }));
    cluster.pass(Duration::from_secs(2));
    assert!(!cluster.is_stopped(second, silent), "nobody has its blocks");
    cluster.head(first);
    bring(
        &mut cluster,
        2,
        SMALL_FILES_PIECE + 1..2 * SMALL_FILES_PIECE,
    );
    cluster.pass(Duration::from_secs(1));
    assert!(cluster.is_stopped(second, silent));
}

#[test]
fn a_comparably_fast_reader_keeps_its_lease() {
    let mut cluster = one_waits_for_the_other(0, SMALL_FILES_PIECE / 2);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.reads().len(), 2);
}

#[test]
fn a_node_alone_waits_with_one_request() {
    let mut cluster = cluster(1);
    cluster.want(0);
    cluster.pass(Duration::from_secs(200));
    assert_eq!(cluster.reads().len(), 1);
    assert_eq!(cluster.failure(0), None);
}

#[test]
fn no_byte_for_five_minutes_ends_a_download() {
    let what = || SourceFailure::Transient {
        what: "no byte came".to_owned(),
    };
    let mut cluster = cluster(1);
    cluster.want(0);
    cluster.pass(Duration::from_mins(5));
    cluster.fail_read(0, what());
    assert!(cluster.failure(0).is_some());
}

#[test]
fn a_source_that_sends_data_is_retried() {
    let mut cluster = cluster(1);
    cluster.want(0);
    cluster.head(0);
    for bytes in 1..20 {
        let (_, node, lease) = cluster.reads().pop().expect("a read");
        let (now, task) = (cluster.now, task());
        cluster.nodes[node].handle_source_bytes(now, &task, lease.id, bytes * 1000);
        let what = "reset".to_owned();
        cluster.fail_read(0, SourceFailure::Transient { what });
        assert_eq!(cluster.failure(0), None, "after {bytes} failures");
        cluster.pass(Duration::from_secs(3));
    }
}

#[test]
fn a_reader_with_expired_credentials_uses_peers() {
    let mut cluster = with_a_latecomer();
    let (_, _, lease) = cluster.reads().swap_remove(1);
    let refused = Err(SourceFailure::Refused { status: 401 });
    cluster.nodes[0].handle_source_end(cluster.now, &task(), lease.id, refused);
    cluster.settle();
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.failure(0), None);
    let (_, reader, lease) = cluster.reads().pop().expect("a read of the rest");
    assert_eq!(reader, 1, "the other one reads {lease:?}");
}

#[test]
fn a_refusal_counts_until_the_next_caller() {
    let mut cluster = cluster(1);
    cluster.want(0);
    cluster.head(0);
    bring(&mut cluster, 0, 0..PIECE);
    end(&mut cluster, 0);
    cluster.fail_read(0, SourceFailure::Refused { status: 401 });
    let reads = cluster.reads().len();
    cluster.want(0);
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.reads().len(), reads + 1, "it has a fresh token");
}
