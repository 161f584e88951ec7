//! `rollout`: runs a custom rollout, and compares it with a slow one or with one whose coordinator stops.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::value_parser;
use dfnode_simulations::{
    Overload, RolloutParams, RolloutReport, Slowdown, StopKind, Tally, Workload, ZoneLayout,
    run_rollout,
};

use super::size;

/// Every host downloads the same files.
#[derive(clap::Args)]
pub(crate) struct RolloutArgs {
    /// Number of hosts.
    #[arg(long, default_value_t = 32, value_parser = value_parser!(u16).range(1..))]
    nodes: u16,
    /// Number of files.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    files: u16,
    /// The size of all files together.
    #[arg(long, default_value = "50MB", value_parser = size::parse)]
    size: u64,
    /// The files are an image's layers: most are small, and digests name them.
    #[arg(long)]
    layers: bool,
    /// The number of files that a host downloads at a time.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    at_once: u16,
    /// The rate of each host's link.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    host_mbit: u64,
    /// The rate of the source's link.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    source_mbit: u64,
    /// The number of zones.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    zones: u16,
    /// The rate of each zone's trunk.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..))]
    trunk_mbit: u64,
    /// Its rate out of the zone, if that differs.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    upward_mbit: Option<u64>,
    /// The round trip between two zones, and to the source.
    #[arg(long, default_value = "40ms", value_parser = humantime::parse_duration)]
    round_trip: Duration,
    /// The processors of each host.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..=1024))]
    processors: u64,
    /// The source's time to first byte.
    #[arg(long, default_value = "20ms", value_parser = humantime::parse_duration)]
    first_byte: Duration,
    /// All hosts have links to each other from the start.
    #[arg(long)]
    linked: bool,
    /// Compare with a run in which all processors are this many times slower.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    slow_processors: u32,
    /// Compare with a run in which all hosts' links are this many times slower.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    slow_links: u32,
    /// Show the delay if the first file's coordinator is killed or frozen.
    #[arg(long, conflicts_with_all = ["slow_processors", "slow_links"])]
    stop_coordinator: bool,
    /// Equal seeds give equal runs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl RolloutArgs {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        let (files, at_once) = (self.files.into(), self.at_once.into());
        let work = if self.layers {
            Workload::layers(files, self.size, at_once)
        } else {
            Workload::files(files, self.size / u64::from(self.files), at_once)
        };
        let mut plan = RolloutParams {
            host_mbit: self.host_mbit,
            source_mbit: self.source_mbit,
            sites: (self.zones > 1).then(|| ZoneLayout {
                up_mbit: self.upward_mbit.unwrap_or(self.trunk_mbit),
                ..ZoneLayout::new(self.zones.into(), self.trunk_mbit, self.round_trip)
            }),
            processors: self.processors,
            first_byte: self.first_byte,
            is_linked: self.linked,
            ..RolloutParams::new(self.nodes.into(), vec![work], self.seed)
        };
        // Only a storm takes a message for each kilobyte.
        plan.message_limit += u64::from(self.nodes) * (self.size / 1000);
        let usual = run_rollout(&plan);
        if self.stop_coordinator {
            ensure_ended(&usual)?;
            return print_stops(plan, usual.time);
        }
        if (self.slow_processors, self.slow_links) == (1, 1) {
            print_runs(&plan, &[("usual", &usual)]);
            return ensure_ended(&usual);
        }
        plan.slowdown = Some(Slowdown {
            hosts: plan.hosts,
            processors: self.slow_processors,
            links: self.slow_links,
            from: Duration::ZERO,
            until: None,
        });
        let slow = run_rollout(&plan);
        compare(&Overload { plan, usual, slow })
    }
}

fn ensure_ended(run: &RolloutReport) -> anyhow::Result<()> {
    run.abort
        .as_ref()
        .map_or(Ok(()), |abort| anyhow::bail!("{abort}"))
}

fn print_stops(mut plan: RolloutParams, usual: Duration) -> anyhow::Result<()> {
    println!("{plan}: {usual:.2?}");
    for (name, stop) in [("killed", StopKind::Killed), ("frozen", StopKind::Frozen)] {
        for at in [Duration::ZERO, usual / 10, usual / 2] {
            plan.stop = Some((stop, at));
            let run = run_rollout(&plan);
            let delay = run.time.as_secs_f64() - usual.as_secs_f64();
            let (at, copies) = (at.as_secs_f64(), run.copies);
            println!("{name} after {at:.2} s: {delay:+.2} s, {copies:.2} copies");
            ensure_ended(&run)?;
        }
    }
    Ok(())
}

/// Prints both runs side by side, and fails if they break a promise.
pub(super) fn compare(overload: &Overload) -> anyhow::Result<()> {
    let Overload { plan, usual, slow } = overload;
    print_runs(plan, &[("usual", usual), ("slow", slow)]);
    for (measure, value) in overload.measures() {
        println!("{measure} {value:.2}, at most {}", measure.limit());
    }
    let violations = overload.violations();
    anyhow::ensure!(violations.is_empty(), violations.join(", "));
    Ok(())
}

fn print_runs(plan: &RolloutParams, runs: &[(&str, &RolloutReport)]) {
    println!("{plan}");
    for (name, run) in runs {
        let (seconds, each) = (run.time.as_secs_f64(), run.messages / plan.hosts as u64);
        println!(
            "{name}: {seconds:.2} s, {:.2} copies, {each} messages a host",
            run.copies
        );
        print_hosts(plan, run);
    }
    print_tallies("reads", runs, |run| &run.reads);
    print_tallies("messages", runs, |run| &run.kinds);
    print_tallies("other", runs, |run| &run.incidents);
}

/// Prints the figures of the median host, of the 99th percentile and of the worst host.
fn print_hosts(plan: &RolloutParams, run: &RolloutReport) {
    fn spread<T: Copy>(sorted: &[T], show: impl Fn(T) -> String) -> String {
        let places = [50, 99, 100].map(|percent| (sorted.len() * percent).div_ceil(100));
        let found = places
            .iter()
            .filter_map(|place| sorted.get(place.checked_sub(1)?));
        found.map(|it| show(*it)).collect::<Vec<_>>().join(", ")
    }
    let bound = plan.bound();
    let time = |end: Duration| format!("{end:.2?} ({:.2} × bound)", end.div_duration_f64(bound));
    let percent = |bytes: u64| format!("{} %", bytes * 100 / plan.bytes().max(1));
    println!("  median, p99 and last: {}", spread(run.ends(), time));
    println!(
        "  links opened: {}",
        spread(&run.links, |it| it.to_string())
    );
    println!("  bytes received: {}", spread(&run.received, percent));
    if plan.sites.is_some() {
        println!(
            "  into the busiest zone: {:.2} copies",
            plan.copies_into_zone(run)
        );
    }
}

fn print_tallies(
    title: &str,
    runs: &[(&str, &RolloutReport)],
    of: fn(&RolloutReport) -> &BTreeMap<&'static str, Tally>,
) {
    print!("{title:<26}");
    for (name, _) in runs {
        print!("{name:>10}{:>9}", "kB");
    }
    println!();
    let kinds: BTreeSet<_> = runs.iter().flat_map(|(_, run)| of(run).keys()).collect();
    for kind in kinds {
        print!("  {kind:<24}");
        for (_, run) in runs {
            let tally = of(run).get(kind).copied().unwrap_or_default();
            print!("{:>10}{:>9}", tally.count, tally.bytes / 1000);
        }
        println!();
    }
}
