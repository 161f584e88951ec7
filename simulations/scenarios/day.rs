//! A short soak test with tasks, churn and evictions, after which all state must return to its baseline.
//!
//! A test binary of its own with one test, because it counts the heap of the whole process.

use std::time::Duration;

use cap::Cap;
use dfnode_simulations::{DayParams, DayReport, run_day};
use mimalloc::MiMalloc;

#[global_allocator]
static HEAP: Cap<MiMalloc> = Cap::new(MiMalloc, usize::MAX);

fn simulate(day: &DayParams) -> DayReport {
    run_day(day, || HEAP.allocated(), &mut |_| {})
}

#[test]
fn an_hour_of_churn_leaks_nothing() {
    let seed = std::env::var("DFNODE_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(1);
    let day = DayParams {
        nodes: 24,
        length: Duration::from_hours(1),
        tasks: 60,
        seed,
        stay: Duration::from_hours(1),
        cache_ttl: Duration::from_mins(10),
        remember: Duration::from_mins(20),
        ..DayParams::default()
    };
    let report = simulate(&day);
    assert!(
        report.violations.is_empty(),
        "{report:#?}\nreplay: DFNODE_SEED={seed} cargo test -p dfnode-simulations --test day"
    );
    let enough = report.got > 200 && report.crashes > 5 && report.evictions > 100;
    assert!(enough, "too little happened: {report:#?}");
    let small = DayParams {
        nodes: 6,
        length: Duration::from_mins(10),
        tasks: 5,
        ..day
    };
    let (once, again) = (simulate(&small), simulate(&small));
    assert_eq!(
        once.trace_hash, again.trace_hash,
        "seed {seed}: the same day twice"
    );
}
