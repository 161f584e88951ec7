//! A pull beside a preheat: a rollout of two works, on the links of the usual flash crowd, which have no queues.

use std::time::Duration;

use crate::rollout::{RolloutParams, Workload, ratio, run_rollout};

/// The number of files that a host preheats at once.
const FILES_AT_ONCE: usize = 8;
/// Priorities share out the links, so those must be the limit. One processor would be about as busy as its link.
const PROCESSORS: u64 = 4;
/// The pull begins when the preheat is at full speed.
const PULL_AT: Duration = Duration::from_millis(400);

/// All hosts preheat some files, which only the first host reads. Meanwhile all of them pull another file.
#[derive(Debug, Clone, Copy)]
pub struct PullDuringPreheat {
    /// Number of hosts.
    pub nodes: usize,
    /// Number of preheated files, which may be 0.
    pub files: usize,
    /// The length of each.
    pub file_bytes: u64,
    /// The length of the pulled file, if there is a pull.
    pub pull_bytes: Option<u64>,
    /// Whether the preheat's callers are background.
    pub has_priorities: bool,
    /// Whether every host may read the files from the source, as in the download of a folder.
    pub all_read: bool,
    /// Whether the run goes on after the pull until the preheat has ended.
    pub awaits_preheat: bool,
    /// The random seed.
    pub seed: u64,
}

/// The results of a [`PullDuringPreheat`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PreheatReport {
    /// The seconds within which 99 % of the hosts had pulled.
    pub pull_p99_s: f64,
    /// The preheat's fraction of all hosts' downlinks, until the first host had pulled.
    pub preheat_share: f64,
    /// The fraction of the preheat's bytes that had arrived when the last host had pulled.
    pub preheat_progress: f64,
    /// The seconds until every host had every preheated file, if the run went so far.
    pub preheat_s: Option<f64>,
    /// The bytes that the source sent, divided by those of all files.
    pub copies: f64,
    /// Failed and unfinished downloads, and broken rules.
    pub violations: Vec<String>,
}

impl PullDuringPreheat {
    fn rollout(&self) -> RolloutParams {
        let mut works = vec![Workload {
            is_background: self.has_priorities,
            all_read: self.all_read,
            is_awaited: self.awaits_preheat,
            ..Workload::files(self.files, self.file_bytes, FILES_AT_ONCE)
        }];
        works.extend(self.pull_bytes.map(|bytes| Workload {
            begins: PULL_AT..PULL_AT,
            ..Workload::files(1, bytes, 1)
        }));
        RolloutParams {
            host_mbit: 200,
            source_mbit: 4000,
            processors: PROCESSORS,
            has_queues: false,
            message_limit: u64::MAX,
            ..RolloutParams::new(self.nodes, works, self.seed)
        }
    }
}

/// Simulates a pull beside a preheat.
///
/// # Panics
///
/// If a file cannot be split into blocks.
pub fn run_preheat(plan: &PullDuringPreheat) -> PreheatReport {
    let (rollout, hosts) = (plan.rollout(), plan.nodes);
    let run = run_rollout(&rollout);
    let preheat = &run.works[0];
    let mut report = PreheatReport {
        preheat_s: preheat.ends.get(hosts - 1).map(Duration::as_secs_f64),
        copies: run.copies,
        violations: run.abort.iter().map(ToString::to_string).collect(),
        ..PreheatReport::default()
    };
    if let Some(pull) = run.works.get(1).filter(|pull| pull.ends.len() == hosts) {
        let took = |rank: usize| pull.ends[rank].saturating_sub(PULL_AT).as_secs_f64();
        let mean_bytes = |time| preheat.bytes_at(hosts, time).iter().sum::<u64>() / hosts as u64;
        let meanwhile = mean_bytes(pull.ends[0]) - mean_bytes(PULL_AT);
        report.pull_p99_s = took((hosts * 99).div_ceil(100) - 1);
        report.preheat_share = ratio(meanwhile * 8, rollout.host_mbit * 1_000_000) / took(0);
        report.preheat_progress = ratio(mean_bytes(pull.ends[hosts - 1]), rollout.works[0].bytes());
    }
    report
}
