//! The view of the whole cluster.

use std::time::Duration;

use dfnode_simulations::run_view;

#[test]
fn an_overview_is_small_and_loses_no_subtree() {
    let hosts = if std::env::var_os("DFNODE_FULL").is_some() {
        10_000
    } else {
        1000
    };
    let report = run_view(hosts, hosts / 20, hosts / 20, 1);
    let expected = [hosts - hosts / 10, hosts / 10].map(|count| count as u64);
    assert_eq!([report.answered, report.silent], expected, "{report}");
    assert!(report.time < Duration::from_secs(2), "{report}");
    assert!(
        (100_000..1_000_000).contains(&report.most_bytes),
        "{report}"
    );
}
