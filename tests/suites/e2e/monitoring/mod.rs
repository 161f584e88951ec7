//! What an operator's own systems get from a cluster: metrics, traces and the log.

mod log;
mod prometheus;
mod traces;

use dfnode_tests::cluster::{Cluster, Options};
use dfnode_tests::lab::Lab;

pub(crate) const DASHBOARD: &str =
    include_str!("../../../../charts/dfnode/monitoring/dashboard.json");
const ALERTS: &str = include_str!("../../../../charts/dfnode/monitoring/alerts.yaml");

pub(crate) fn alert_names() -> impl Iterator<Item = &'static str> {
    ALERTS
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
}

/// Starts nodes with the variables `env`. They are named `rack-HOST`, and their proxies share `.iso` files.
fn start<'lab>(lab: &'lab Lab, env: &[(&str, &str)]) -> Cluster<'lab> {
    let options = Options {
        run: ["--proxy-rule", "\\.iso"].map(str::to_owned).into(),
        ..Options::default()
    };
    let mut cluster = Cluster::prepare(lab, &options);
    for (index, host) in lab.hosts().iter().enumerate() {
        let node = cluster.node_mut(index);
        node.set_env("DFNODE_HOST_NAME", &format!("rack-{}", host.name()));
        for (name, value) in env {
            node.set_env(name, value);
        }
    }
    cluster.start_all();
    for node in cluster.nodes() {
        dfnode_tests::wait::wait_until("the proxy's start", || node.log().contains("serving"));
    }
    cluster
}
