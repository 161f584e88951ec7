//! A node that pauses costs no further reads of the source.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dfnode_gossip::Now;

use super::cluster::{Cluster, bytes, task};
use crate::file::ids::BlockIndex;
use crate::output::Output;
use crate::protocol::message::Extent;

const HOSTS: usize = 6;
/// Three pieces of 64 blocks each.
const FILE_BYTES: u64 = 12 << 20;
/// Each read delivers `BLOCKS_PER_TICK` blocks in this time.
const TICK: Duration = Duration::from_millis(100);
const BLOCKS_PER_TICK: usize = 16;

/// Six hosts that download the file together.
struct Crowd {
    cluster: Cluster,
    /// The blocks that each started read has yet to deliver, by lease id.
    rests: BTreeMap<u64, Range<u32>>,
    /// The blocks that the source was asked for, except in races after `may_race`.
    requested: usize,
    /// The links here are far slower than the source, so a zone that is still behind by then rightly races them.
    may_race: Option<Now>,
}

impl Crowd {
    fn start(zones: &[&str; HOSTS]) -> Self {
        let mut cluster = Cluster::in_zones(zones);
        cluster.file_bytes = FILE_BYTES;
        for node in cluster.by_rank() {
            cluster.want(node);
        }
        Self {
            cluster,
            rests: BTreeMap::new(),
            requested: 0,
            may_race: None,
        }
    }

    /// Advances the reads and transfers of all running nodes.
    fn tick(&mut self) {
        let cluster = &mut self.cluster;
        let running: Vec<usize> = (0..HOSTS)
            .filter(|node| !cluster.paused.contains(node))
            .collect();
        for (_, node, lease) in cluster.reads() {
            if !running.contains(&node) || cluster.is_stopped(node, lease.id) {
                continue;
            }
            let rest = self.rests.entry(lease.id).or_insert_with(|| {
                let run = if let Extent::Blocks { run, .. } = lease.extent {
                    run
                } else {
                    cluster.head(node);
                    0..cluster.blocks(node) / 3
                };
                let is_late = self.may_race.is_some_and(|at| cluster.now >= at);
                if !(is_late && cluster.nodes[node].is_race(&task(), lease.id)) {
                    self.requested += run.len();
                }
                run
            });
            let (now, tracker) = (cluster.now, &mut cluster.nodes[node]);
            for block in rest.by_ref().take(BLOCKS_PER_TICK) {
                tracker.handle_source_block(
                    now,
                    &task(),
                    lease.id,
                    BlockIndex(block),
                    bytes(block),
                );
            }
            if rest.start == rest.end {
                tracker.handle_source_end(now, &task(), lease.id, Ok(None));
            }
            cluster.settle();
        }
        let uploads = cluster.done.iter().filter_map(|(_, from, output)| {
            let Output::SendBlock { to, .. } = output else {
                return None;
            };
            let to = running.iter().find(|node| cluster.peer(**node) == *to)?;
            running.contains(from).then_some((*from, *to))
        });
        for (from, to) in uploads.collect::<Vec<_>>() {
            cluster.carry_oldest(from, to);
        }
        cluster.pass(TICK);
    }

    fn run(&mut self, ticks: u32) {
        (0..ticks).for_each(|_| self.tick());
    }

    fn is_done(&self) -> bool {
        (0..HOSTS).all(|node| self.cluster.completions(node) == 1)
    }
}

#[test]
fn a_pause_at_any_moment_costs_no_copy() {
    for (zones, ticks) in [(["a"; HOSTS], 15), (["a", "a", "a", "b", "b", "b"], 25)] {
        for (node, moment) in (0..HOSTS).flat_map(|node| [0, 1, 3, 5].map(|at| (node, at))) {
            let mut crowd = Crowd::start(&zones);
            crowd.run(moment);
            crowd.cluster.paused.insert(node);
            crowd.run(ticks);
            crowd.cluster.paused.clear();
            crowd.may_race = zones.contains(&"b").then(|| crowd.cluster.now + TICK * 30);
            let case = format!("{zones:?}, node {node}, {ticks} ticks from {moment}");
            let is_done = (0..200).any(|_| {
                crowd.tick();
                crowd.is_done()
            });
            assert!(is_done, "{case}");
            assert_eq!(crowd.requested, crowd.cluster.blocks(0) as usize, "{case}");
        }
    }
}

#[test]
fn a_reader_that_stays_paused_is_replaced() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    cluster.want(ranks[4]);
    cluster.want(ranks[5]);
    cluster.paused.insert(ranks[4]);
    cluster.pass(Duration::from_millis(2900));
    assert_eq!(cluster.reads().len(), 1);
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.reads().pop().map(|read| read.1), Some(ranks[5]));
}
