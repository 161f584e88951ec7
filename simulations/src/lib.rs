//! A discrete-event simulator that runs the production state machines with shaped links and injected faults.
//!
//! It contains no swarm logic. Each node is a `Gossip` and a `LocalTracker`, as in a real node, and the simulator only
//! delivers their messages and advances the clock. Runs are deterministic for a given seed.
//!
//! # The model of a crowd
//!
//! - **Bandwidth** is shared with max-min fairness, to within 1 %. Packet loss and disks are not modelled.
//! - **Messages** cost their size plus 40 bytes, and take 0.25 ms, or `--latency`. The source responds after 20 ms.
//! - **Blocks** take only the time of their bytes. With `--tcp` they travel one by one on each lane, and also pay for
//!   the latency, the lane's answer, its handshakes, and slow start after an idle time. Use it for distant hosts.
//! - **Queues** on links and the short way of small files are modelled only in a [`RolloutParams`].
//! - **Zones**: see `--zones`, `--zone-blind`, `--zone-latency` and `--trunk-mbit`. A transfer between zones uses both
//!   trunks. The source is outside, and every byte that enters a zone counts as its copy.
//! - **Rate limits** apply to every host in the scenarios `limit-*`, with files of up to 100 GB. An upload limit is a
//!   slower uplink. Source reads share the download limit with the tracker's payments for blocks.
//! - **Partitions** lose blocks in flight. Messages on surviving links arrive later.
//! - **Compression** between hosts is off without `--compressed-percent`.
//! - **CPU time** is free without `--machine-mbit M`. For two processors, M is 17,180 divided by the measured CPU
//!   s/GiB; that is 4 to 10 % optimistic.
//! - **Membership** is static, with deaths known after ten seconds, unless `--gossip` or the scenario asks for the real
//!   one.
//!
//! Each signature is verified once for all nodes. With `--sampled K`, the default above 3,000 hosts, a node outside the
//! first 16 ranks knows only those and K others, and messages are not encoded; a test shows that this changes the time by
//! under 1 %, and the control traffic by under a tenth.

mod bandwidth_sharing;
mod case;
mod catalogue;
mod cluster_overview;
mod cluster_record;
mod day;
mod event_queue;
mod flash_crowd;
mod node;
mod overload;
#[cfg(feature = "plots")]
mod plot;
mod preheat;
mod report;
mod rollout;
mod scenario;
mod signature_cache;

pub use case::{Case, check_invariants};
pub use catalogue::{catalogue, crowd, usual};
pub use cluster_overview::{OverviewReport, run_view};
pub use cluster_record::{PropagationReport, run_record};
pub use day::{DayParams, DayProgress, DayReport, GossipCostReport, Snapshot, run_busy, run_day};
pub use flash_crowd::{Progress, run, run_with_progress};
pub use overload::{CheckedFigure, Overload};
#[cfg(feature = "plots")]
pub use plot::{PlotError, plot_crowd, plot_growth};
pub use preheat::{PreheatReport, PullDuringPreheat, run_preheat};
pub use report::{CrowdRun, Outcome, Report, Sample, Traffic};
pub use rollout::{
    AbortReason, RolloutParams, RolloutReport, Slowdown, StopKind, Tally, Workload, ZoneLayout,
    run_rollout,
};
pub use scenario::{Fault, FaultTrigger, Membership, Scenario, SourceKind, Zones};
