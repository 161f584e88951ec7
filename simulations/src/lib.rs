//! A discrete-event simulator that runs the production state machines with shaped links and injected faults.
//!
//! It contains no swarm logic. Each node is a `Gossip` and a `LocalTracker`, as in a real node, and the simulator only
//! delivers their messages and advances the clock. Runs are deterministic for a given seed.

mod case;
mod catalogue;
mod day;
mod event_queue;
mod links;
mod node;
mod plot;
mod preheat;
mod record;
mod report;
mod scenario;
mod signatures;
mod view;
mod world;

pub use case::{Case, check_invariants};
pub use catalogue::{catalogue, crowd, usual};
pub use day::{Day, DayProgress, DayReport, Snapshot, run_day};
pub use plot::{Crowd, PlotError, plot_crowd, plot_growth};
pub use preheat::{Preheat, PreheatReport, run_preheat};
pub use record::{RecordReport, run_record};
pub use report::{Outcome, Report, Sample, Traffic};
pub use scenario::{Fault, Membership, Scenario, SourceKind, When, Zones};
pub use view::{ViewReport, run_view};
pub use world::{Progress, run, run_with_progress};
