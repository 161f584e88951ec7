//! Traces, as the collector rotel receives them.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_testkit::skip::skip_unless_ci;
use dfnode_tests::binary::tools_folder;
use dfnode_tests::checks::{expect_right, output};
use dfnode_tests::curl::curl;
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

const CLIENT_SPAN: &str = "00f067aa0ba902b7";

/// The fields and attributes of a span, with those of its resource.
type Span = BTreeMap<String, String>;

#[test]
fn one_trace_has_spans_from_three_nodes() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let Some(mut collector) = start_collector(lab.source()) else {
        return skip_unless_ci("needs the tools that .ci/chart-tools installs");
    };
    let (origin, content) = (Origin::start(lab.source()), noise(5, 16 << 20));
    origin.publish("big.iso", &content);
    origin.publish("small.iso", b"small");
    let endpoint = format!("http://{}:4318", lab.source().v4());
    let cluster = super::start(&lab, &[("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint)]);
    let [first, second, third] = cluster.nodes() else {
        unreachable!()
    };
    let url = origin.url("big.iso");
    let [of_half, of_whole, of_proxy, unsampled] = ["a1", "b2", "c3", "d4"].map(|it| it.repeat(16));
    let parent = |trace: &str| format!("00-{trace}-{CLIENT_SPAN}-01");
    let header = |trace| format!("traceparent: {}", parent(trace));

    // Each of two nodes holds one half, so the third needs both. All three name different traces.
    let flags = ["--range", "0-8388607", "-H", &header(&of_half)];
    first
        .get_with(&url, &output(first), &flags)
        .run()
        .expect_success("get");
    let flags = [
        "--range",
        "8388608-",
        "-H",
        &format!("traceparent: 00-{unsampled}-{CLIENT_SPAN}-00"),
    ];
    second
        .get_with(&url, &output(second), &flags)
        .run()
        .expect_success("get");
    let mut get = third.host().command("env");
    get.args(["-i", &format!("TRACEPARENT={}", parent(&of_whole))])
        .arg(third.program());
    get.args(["get", "--no-source", &url, "--data"])
        .arg(third.data())
        .arg("-o")
        .arg(output(third));
    expect_right(third, &Job::new(get).run(), &sha256(&content));
    let private = format!("{}?key=hidden", origin.url("small.iso"));
    let flags = [
        "-H",
        &header(&of_proxy),
        "-H",
        "Authorization: Bearer hidden",
    ];
    Job::new(curl(third, &private, &flags))
        .run()
        .expect_success("curl");

    let download = wait_for(&collector, &of_whole, "download", 1).remove(0);
    let sends = wait_for(&collector, &of_whole, "send blocks", 2);
    assert_eq!(
        (&*download["Parent ID"], &download["url.full"]),
        (CLIENT_SPAN, &url)
    );
    assert_eq!(download["dfnode.from_peers"], content.len().to_string());
    assert!(
        sends.iter().all(|send| send["Parent ID"] == download["ID"]),
        "{sends:#?}"
    );
    let hosts: BTreeSet<_> = sends
        .iter()
        .chain([&download])
        .map(|span| &span["host.name"])
        .collect();
    assert_eq!(hosts.len(), 3, "{hosts:?}");
    wait_for(&collector, &of_half, "read source", 1);
    assert_eq!(
        wait_for(&collector, &of_proxy, "download", 1)[0]["dfnode.via"],
        "proxy"
    );
    let received = collector.log();
    assert!(
        !received.contains("hidden") && !received.contains(&unsampled),
        "{received}"
    );

    // A receiver that hangs, and then dies, fails no download.
    collector.signal(Signal::STOP);
    for _ in 0..2 {
        third.get(&url, &output(third)).run().expect_success("get");
    }
    collector.kill();
    wait_until("the warning", || {
        third.log().contains("WARN the receiver of traces fails")
    });
}

fn start_collector(host: &Host) -> Option<Process> {
    let python = tools_folder().join("rotel");
    let rotel = python.join("lib/python3.13/site-packages/rotel/rotel-agent");
    let mut command = host.command(rotel.canonicalize().ok()?);
    command.env("LD_LIBRARY_PATH", python.join("lib"));
    command.env("PYTHONHOME", &python);
    command.args(
        "start --exporter blackhole --debug-log traces --debug-log-verbosity detailed".split(' '),
    );
    command.args([
        "--otlp-http-endpoint",
        "0.0.0.0:4318",
        "--otlp-grpc-endpoint",
        "127.0.0.1:4317",
    ]);
    let collector = Process::start(&mut command, &host.dir().join("rotel.log"));
    wait_until("the collector's start", || {
        collector.log().contains("Starting Rotel")
    });
    Some(collector)
}

/// Waits until a trace has at least `count` spans of that name, and returns them.
fn wait_for(collector: &Process, trace: &str, name: &str, count: usize) -> Vec<Span> {
    let mut found = Vec::new();
    wait_until(&format!("the span `{name}` in the trace {trace}"), || {
        found = spans(&collector.log());
        found.retain(|span| span.get("Trace ID").is_some_and(|id| id == trace));
        found.retain(|span| span.get("Name").is_some_and(|own| own == name));
        found.len() >= count
    });
    found
}

/// Reads lines such as `Name : download` and `-> host.name: Str(a)`.
fn spans(log: &str) -> Vec<Span> {
    let fields = |text: &str| -> Span {
        let pairs = text.lines().filter_map(|line| line.split_once(": "));
        let field = |(name, value): (&str, &str)| {
            let inner = value.strip_suffix(')').and_then(|it| it.split_once('('));
            let name = name.trim().trim_start_matches("-> ");
            (
                name.to_owned(),
                inner.map_or(value, |(_, inner)| inner).to_owned(),
            )
        };
        pairs.map(field).collect()
    };
    let mut all = Vec::new();
    for batch in log.split("ResourceSpans #").skip(1) {
        let mut parts = batch.split("\nSpan #").map(fields);
        let resource = parts.next().unwrap();
        all.extend(parts.map(|span| resource.clone().into_iter().chain(span).collect()));
    }
    all
}
