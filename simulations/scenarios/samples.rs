//! The samples that plots are drawn from.

use dfnode_simulations::{Report, Scenario, run};

fn small(samples: bool) -> Report {
    run(&Scenario {
        nodes: 6,
        file_bytes: 4_000_000,
        samples,
        ..Scenario::default()
    })
}

#[test]
fn sampling_does_not_change_the_run() {
    let (plain, watched) = (small(false), small(true));
    assert_eq!(plain.trace_hash, watched.trace_hash);
    assert!(plain.samples.is_empty());
    let unwatched = Report {
        samples: Vec::new(),
        ..watched
    };
    assert_eq!(plain, unwatched, "only the samples differ");
}

#[test]
fn samples_cover_the_whole_run() {
    let report = small(true);
    let (first, last) = (&report.samples[0], report.samples.last().unwrap());
    assert!(first.holders.iter().all(|holders| *holders == 0));
    assert!(last.holders.iter().all(|holders| *holders == 6));
    assert!((100..=400).contains(&report.samples.len()));
    assert!(
        report
            .samples
            .is_sorted_by(|one, next| one.seconds <= next.seconds)
    );
}
