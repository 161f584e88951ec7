//! Simulation results.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::scenario::Scenario;

/// A scenario and its report.
#[derive(Debug, Clone)]
pub struct CrowdRun {
    /// The scenario that ran.
    pub scenario: Scenario,
    /// Its results.
    pub report: Report,
}

/// One node's result.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Outcome {
    /// Seconds from its own start to its last block, if it finished.
    pub seconds: Option<f64>,
    /// Why its download failed, if it did.
    pub failed: Option<String>,
    /// Whether it was killed.
    pub died: bool,
    /// Whether it corrupted the blocks it relayed.
    pub liar: bool,
    /// Whether its link is slow, which excludes it from the percentiles.
    pub slow: bool,
}

/// The block distribution at one time.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Sample {
    /// Virtual seconds from the first start.
    pub seconds: f64,
    /// Live hosts.
    pub live: u32,
    /// How many of them held each block.
    pub holders: Vec<u32>,
}

/// Messages of one kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Traffic {
    /// Number of messages.
    pub messages: u64,
    /// Their bytes, including transport overhead.
    pub bytes: u64,
}

/// The results of one run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The lower bound on the download time, in seconds.
    pub bound_s: f64,
    /// Median download time of the survivors, as a multiple of the bound.
    pub p50: f64,
    /// 99th percentile, as a multiple of the bound.
    pub p99: f64,
    /// The longest time, as a multiple of the bound.
    pub max: f64,
    /// Body bytes that left the source for honest nodes, as a multiple of the file size.
    pub copies: f64,
    /// The part of the file that died with its only holders, and which the source thus had to send again.
    pub lost: f64,
    /// Requests to the source, over all nodes.
    pub source_requests: u64,
    /// Copies of the file that entered each zone from the source or other zones, including wasted bytes.
    pub copies_into_zone: Vec<f64>,
    /// Task messages sent per node, bytes.
    pub control_bytes_per_node: u64,
    /// The same in percent of the file.
    pub control_percent: f64,
    /// Gossip sent per node, bytes.
    pub gossip_bytes_per_node: u64,
    /// Task messages by kind, over all nodes.
    pub traffic: BTreeMap<&'static str, Traffic>,
    /// Honest survivors that finished.
    pub finished: usize,
    /// Honest survivors that were told that their download failed.
    pub failed: usize,
    /// Honest survivors.
    pub survivors: usize,
    /// Blocks kept whose bytes were not the source's.
    pub wrong_blocks: u64,
    /// Isolations of peers, over all nodes.
    pub isolations: u64,
    /// Hosts that corrupted the blocks they relayed.
    pub liars: usize,
    /// Liars that at least one node isolated.
    pub liars_isolated: usize,
    /// The most outputs that one input set off in a machine.
    pub longest_burst: usize,
    /// Descriptions of invariant violations. Must be empty in every scenario.
    pub violations: Vec<String>,
    /// Log lines, if enabled. Each begins with the µs since the first start.
    #[serde(skip)]
    pub log: Vec<String>,
    /// Samples of the block distribution, if enabled.
    #[serde(skip)]
    pub samples: Vec<Sample>,
    /// Virtual seconds until the last finished.
    pub virtual_s: f64,
    /// Events handled.
    pub events: u64,
    /// Equal for equal runs.
    pub trace_hash: String,
    /// Per-node results.
    #[serde(skip)]
    pub outcomes: Vec<Outcome>,
}

impl Report {
    /// The nodes included in the percentiles: honest survivors with links of the usual rate.
    fn counted(&self) -> impl Iterator<Item = &Outcome> {
        let counts = |one: &&Outcome| !one.died && !one.liar && !one.slow;
        self.outcomes.iter().filter(counts)
    }

    /// Returns the sorted finish times as multiples of the bound, and the number of eligible hosts.
    pub fn times(&self) -> (Vec<f64>, usize) {
        let ends = self.counted().filter_map(|one| one.seconds);
        let mut times: Vec<f64> = ends.map(|seconds| seconds / self.bound_s).collect();
        times.sort_by(f64::total_cmp);
        (times, self.counted().count())
    }

    pub(crate) fn quantiles(&mut self) {
        let (times, _) = self.times();
        let at = |share: f64| {
            #[expect(
                clippy::cast_precision_loss,
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "an index into a few thousand"
            )]
            let index = ((times.len() as f64 * share).ceil() as usize).max(1) - 1;
            times.get(index).copied().unwrap_or(f64::NAN)
        };
        (self.p50, self.p99, self.max) = (at(0.5), at(0.99), at(1.0));
    }
}
