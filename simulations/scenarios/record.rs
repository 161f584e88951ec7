//! The cluster's record.

use std::time::Duration;

use dfnode_simulations::run_record;

#[test]
fn changes_spread_quickly_and_rest_is_cheap() {
    let hosts = if std::env::var_os("DFNODE_FULL").is_some() {
        1000
    } else {
        100
    };
    let report = run_record(hosts, 1000, 1);
    for time in [report.change, report.returned, report.healed] {
        assert!(
            time.is_some_and(|time| time <= Duration::from_secs(10)),
            "{report}"
        );
    }
    assert!(report.at_rest[1] < report.at_rest[0] / 10.0, "{report}");
}
