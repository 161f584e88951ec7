//! Runs scenarios and prints their results.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "printing the report is what this program is for"
)]

mod command;
mod large_pages;

use cap::Cap;
use clap::{Parser, Subcommand};
use mimalloc::MiMalloc;

use crate::command::churn_cost::JoinArgs;
use crate::command::cluster_overview::OverviewArgs;
use crate::command::cluster_record::ClusterRecordArgs;
use crate::command::day::DayArgs;
use crate::command::flash_crowd::FlashCrowdArgs;
use crate::command::gossip_cost::GossipCostArgs;
use crate::command::growth::GrowthArgs;
use crate::command::overload::OverloadArgs;
use crate::command::preheat::PreheatArgs;
use crate::command::rollout::RolloutArgs;
use crate::command::sweep::{RunCaseArgs, SweepArgs};

/// Counts allocations for the leak check of `day`.
#[global_allocator]
static HEAP: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

#[derive(Parser)]
#[command(
    about = "The swarm under a virtual clock: the production machines, simulated links and faults"
)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Every host wants one file from one source at the same time.
    FlashCrowd(Box<FlashCrowdArgs>),
    /// Measure how time, source load and control traffic scale with the size of a flash crowd.
    Growth(GrowthArgs),
    /// Simulate a day of tasks, churn and evictions, then check that all state returns to its baseline.
    Day(DayArgs),
    /// Measure what gossip events cost a member while the others start many large downloads.
    Events(GossipCostArgs),
    /// Every host downloads the same files, with processors and queues that can be overloaded.
    Rollout(RolloutArgs),
    /// Check that slow processors and links cost a rollout only time.
    Overload(OverloadArgs),
    /// Every host pulls a file, alone or beside a preheat.
    Preheat(PreheatArgs),
    /// Measure how fast a change of the cluster's record reaches all hosts, and what the record costs at rest.
    Record(ClusterRecordArgs),
    /// Measure what the overview of the whole cluster costs the node that asks for it.
    View(OverviewArgs),
    /// Measure the processor time that a join and a departure cost a node with many cached files.
    Join(JoinArgs),
    /// Run and check one scenario of the catalogue, or list them all if no name is given.
    Run(RunCaseArgs),
    /// Run the catalogue over many seeds.
    Sweep(SweepArgs),
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    large_pages::enable();
    match args.command {
        Command::FlashCrowd(command) => command.run(),
        Command::Growth(command) => command.run(),
        Command::Day(command) => command.run(|| HEAP.allocated()),
        Command::Events(command) => command.run(),
        Command::Rollout(command) => command.run(),
        Command::Overload(command) => command.run(),
        Command::Preheat(command) => command.run(),
        Command::Record(command) => {
            command.run();
            Ok(())
        }
        Command::View(command) => {
            command.run();
            Ok(())
        }
        Command::Join(command) => command.run(),
        Command::Run(command) => command.run(),
        Command::Sweep(command) => command.run(),
    }
}
