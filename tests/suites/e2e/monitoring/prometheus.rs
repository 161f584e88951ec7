//! The dashboard and the alerts, with a real Prometheus.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::checks::output;
use dfnode_tests::cluster::Cluster;
use dfnode_tests::curl::curl;
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, program, share_turn};
use dfnode_tests::servers::origin::Origin;
use serde_json::{Value, json};

use super::{ALERTS, DASHBOARD, alert_names};

const CASES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../tests/suites/e2e/monitoring/alerts.yaml"
);

#[test]
fn every_alert_passes_its_rule_test() {
    let Some(promtool) = program("promtool") else {
        return skip_unless_ci("needs `promtool`");
    };
    let cases = fs::read_to_string(CASES).unwrap();
    assert_eq!(alert_names().count(), ALERTS.matches("alert:").count());
    for name in alert_names() {
        let fires = format!("exp_samples: [{{labels: '{{alertname=\"{name}\"");
        assert!(cases.contains(&fires), "{name} has no case in {CASES}");
    }
    let mut test = Command::new(promtool);
    test.args(["test", "rules", CASES]);
    Job::new(test).run().expect_success("promtool");
}

#[test]
fn every_panel_has_data_from_three_nodes() {
    let Some(_turn) = share_turn(&["nginx", "curl", "prometheus"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let _prometheus = start_prometheus(&lab);
    let origin = Origin::start(lab.source());
    let cluster = super::start(&lab, &[("DFNODE_STATUS", "0.0.0.0:65002")]);
    let mut empty = panel_queries();
    assert!(empty.len() > 30, "{empty:#?}");
    // The rule tests bring their own series, and would not notice a misspelt name.
    let words = ALERTS.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    empty.extend(
        words
            .filter(|word| word.starts_with("dfnode_"))
            .map(str::to_owned),
    );
    empty.push("count(dfnode_build_info{commit!=\"\"}) == 3".to_owned());
    let give_up = Instant::now() + Duration::from_mins(2);
    // A rate needs a change between two scrapes.
    for round in 0.. {
        download_in_every_way(&cluster, &origin, round);
        empty = without_data(lab.source(), empty);
        if empty.is_empty() {
            return;
        }
        assert!(Instant::now() < give_up, "no data for {empty:#?}");
    }
}

fn start_prometheus(lab: &Lab) -> Process {
    let targets: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| format!("{}:65002", host.v4()))
        .collect();
    let job = json!({"job_name": "p2p", "scrape_interval": "500ms", "static_configs": [{"targets": targets}]});
    let dir = lab.source().dir();
    fs::write(
        dir.join("prometheus.yml"),
        json!({"scrape_configs": [job]}).to_string(),
    )
    .unwrap();
    let mut command = lab.source().command(program("prometheus").unwrap());
    command.arg("--web.listen-address=127.0.0.1:9090");
    command.arg("--config.file").arg(dir.join("prometheus.yml"));
    command.arg("--storage.tsdb.path").arg(dir.join("series"));
    Process::start(&mut command, &dir.join("prometheus.log"))
}

/// The queries of all panels, with the variables filled in as by Grafana.
fn panel_queries() -> Vec<String> {
    let dashboard: Value = DASHBOARD.parse().unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels
        .filter(|panel| panel["type"] != "row")
        .flat_map(|panel| panel["targets"].as_array().unwrap());
    let variables = [
        ("$job", "p2p"),
        ("$instance", ".*"),
        ("$__rate_interval", "1m"),
        ("$__range", "1h"),
    ];
    let fill = |query: String, (name, value): &(&str, &str)| query.replace(name, value);
    let query = |target: &Value| {
        variables
            .iter()
            .fold(target["expr"].as_str().unwrap().to_owned(), fill)
    };
    targets.map(query).collect()
}

/// From the source, from a peer, from the cache, past the cluster, and in vain.
fn download_in_every_way(cluster: &Cluster<'_>, origin: &Origin, round: u64) {
    let (name, nodes) = (format!("{round}.iso"), cluster.nodes());
    origin.publish(&name, &noise(round, 300_000));
    let url = origin.url(&name);
    for (at, flags) in [(0, &[][..]), (1, &[]), (2, &["--source-only"]), (1, &[])] {
        nodes[at]
            .get_with(&url, &output(&nodes[at]), flags)
            .run()
            .expect_success("get");
    }
    nodes[0]
        .get(&origin.url("missing"), &output(&nodes[0]))
        .run();
    // No engine here distrusts the node, so the proxy is given a header that it does not know.
    Job::new(curl(&nodes[2], &url, &["-H", "X-Unknown: 1"]))
        .run()
        .expect_success("curl");
}

/// Returns the queries to which Prometheus has no number yet.
fn without_data(host: &Host, queries: Vec<String>) -> Vec<String> {
    let mut curl = host.command("curl");
    for (index, query) in queries.iter().enumerate() {
        curl.args((index > 0).then_some("--next"));
        curl.args([
            "-s",
            "-w",
            "\n",
            "127.0.0.1:9090/api/v1/query",
            "--data-urlencode",
        ]);
        curl.arg(format!("query={query}"));
    }
    let replies = Job::new(curl).run().stdout;
    let mut replies = replies
        .lines()
        .map(|line| line.parse::<Value>().unwrap_or_default());
    let lacks_data = |query: &String| {
        let reply = replies.next().unwrap_or_default();
        assert!(reply["errorType"] != "bad_data", "{query}: {reply}");
        let mut series = reply["data"]["result"].as_array().into_iter().flatten();
        series.all(|one| one["value"][1] == "NaN")
    };
    queries.into_iter().filter(lacks_data).collect()
}
