//! Measures the latency that the proxy adds, and its throughput for cached blobs.

use dfnode_node::limits::ByteSize;
use dfnode_tests::engines::PROXY;
use dfnode_tests::lab::{Host, Job, Lab, Shape};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{Image, Registries, curl};

use crate::figures::{Report, float, length, median};

/// The options of this benchmark.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// The number of HEAD requests of each kind, rounded up to a multiple of 50.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(10..))]
    requests: u32,
    /// The size of the blob that is read from the cache.
    #[arg(long, default_value = "256MiB")]
    blob: ByteSize,
    /// How often the blob is read; the medians are shown.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
}

/// The number of requests on one route before switching to the other.
const TURN: u32 = 50;

/// Whether a request goes through the node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Direct,
    Proxy,
}

/// Measures on one host with unshaped links.
pub(crate) fn measure(plan: &Plan) -> Report {
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let image = storage.image("test/hit", storage.layers(1, &[length(plan.blob)]));
    let _cluster = proxy_nodes::start(&lab, &[]);
    let host = &lab.hosts()[0];
    let title = format!(
        "one host, unshaped: {} HEADs of each kind, and a cached blob",
        plan.requests
    );
    let mut report = Report::new(title, &["direct", "proxied", "difference", "ratio"]);
    let [manifest, blob] = urls(&image);
    for (what, url) in [("manifest", &manifest), ("blob", &blob)] {
        for (how, more) in [
            ("kept alive", &[][..]),
            ("a connection each", &["-H", "Connection: close"]),
        ] {
            let [mut direct, mut proxied] = [Vec::new(), Vec::new()];
            // Alternate, because the machine's speed varies over time.
            for _ in 0..plan.requests.div_ceil(TURN) {
                direct.extend(heads(host, Route::Direct, url, more));
                proxied.extend(heads(host, Route::Proxy, url, more));
            }
            direct.sort_by(f64::total_cmp);
            proxied.sort_by(f64::total_cmp);
            for (name, percent) in [("p50", 50), ("p99", 99)] {
                let at = |list: &[f64]| list[list.len() * percent / 100] * 1e3;
                let (direct, proxied) = (at(&direct), at(&proxied));
                report.row(
                    &format!("HEAD {what}, {how}, {name}, ms"),
                    vec![
                        Some(direct),
                        Some(proxied),
                        Some(proxied - direct),
                        Some(proxied / direct),
                    ],
                );
            }
        }
    }
    // The first read fills the cache.
    read(host, Route::Proxy, &blob);
    let rate = |route| {
        let rates = (0..plan.runs).map(|_| read(host, route, &blob));
        median(rates.collect()) / float(1 << 20)
    };
    let (direct, proxied) = (rate(Route::Direct), rate(Route::Proxy));
    report.row(
        "reading a blob that the node has, MiB/s",
        vec![
            Some(direct),
            Some(proxied),
            Some(proxied - direct),
            Some(proxied / direct),
        ],
    );
    report
}

/// The URLs of an image's manifest and of its layer.
fn urls(image: &Image) -> [String; 2] {
    let base = "https://registry.test/v2/test/hit";
    [
        format!("{base}/manifests/{}", image.top.digest),
        format!("{base}/blobs/{}", image.layers[0].blob.digest),
    ]
}

fn ask(host: &Host, route: Route) -> std::process::Command {
    let mut command = curl(host);
    command.args(["--fail", "-o", "/dev/null"]);
    if route == Route::Proxy {
        command.args(["--proxy", &format!("http://{PROXY}")]);
    }
    command
}

/// Returns the seconds that each HEAD of a batch took. An uncounted first request opens the keep-alive connection.
fn heads(host: &Host, route: Route, url: &str, more: &[&str]) -> Vec<f64> {
    let mut command = ask(host, route);
    command
        .args(["--http1.1", "--head", "-w", "%{time_total}\\n"])
        .args(more);
    // Loading the system's whole CA bundle would cost curl 40 ms per connection.
    let authority = match route {
        Route::Direct => "lab-internet.crt",
        Route::Proxy => "dfnode.crt",
    };
    command.args([
        "--cacert",
        &format!("/usr/local/share/ca-certificates/{authority}"),
    ]);
    // Raise the timeout, whose default is meant for a single request.
    command.args(["--max-time", "600"]);
    command.args([
        "-H",
        "Accept: */*, application/vnd.docker.distribution.manifest.v2+json",
    ]);
    command.arg(format!("{url}?n=[0-{TURN}]"));
    let done = Job::new(command).run();
    let times: Vec<f64> = done
        .expect_success("HEAD")
        .stdout
        .lines()
        .skip(1)
        .map(|line| line.parse().unwrap())
        .collect();
    assert_eq!(times.len(), TURN as usize);
    times
}

/// Reads `url` once; returns the rate in bytes per second.
fn read(host: &Host, route: Route, url: &str) -> f64 {
    let mut command = ask(host, route);
    command.args(["-w", "%{speed_download}"]).arg(url);
    Job::new(command)
        .run()
        .expect_success("GET")
        .stdout
        .parse()
        .unwrap()
}
