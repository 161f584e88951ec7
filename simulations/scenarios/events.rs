//! Gossip events keep within the cluster's budget.

use dfnode_simulations::run_busy;
use dfnode_testkit::sizes::full;

use crate::trial::seed;

#[test]
fn events_cost_a_busy_clusters_member_little() {
    let (nodes, per_second) = if full() { (1000, 100) } else { (100, 20) };
    let report = run_busy(nodes, per_second, 60, seed(1));
    assert!(
        report.violations.is_empty() && report.events > 50,
        "{report:?}"
    );
    assert!(report.event_rate <= 5000, "{report:?}");
}
