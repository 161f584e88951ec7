//! Loopback URLs, which refer to a different server on each host.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use dfnode_tests::cluster::{Cluster, dfnode, summary};
use dfnode_tests::files::noise;
use dfnode_tests::lab::{Host, Job, Lab, Process, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::servers::quiet_server::QuietServer;

const LINK: Shape = Shape::Mbit(100);
const SIZE: usize = 200_000;

/// A web server that only its own host reaches, with a file of its own.
fn serve_report(host: &Host, report: &[u8]) -> Process {
    let folder = host.dir().join("reports");
    fs::create_dir(&folder).unwrap();
    let file = folder.join("report");
    fs::write(&file, report).unwrap();
    // The file must be old enough for its date to be a validator. Without one it would not be shared anyway.
    let old = SystemTime::now() - Duration::from_hours(1);
    let opened = File::options().write(true).open(&file);
    opened.unwrap().set_modified(old).unwrap();
    let mut server = host.command("python3");
    server.args(["-m", "http.server", "9000", "--bind", "127.0.0.1"]);
    server.arg("--directory").arg(&folder);
    let process = Process::start(&mut server, &host.dir().join("reports.log"));
    let mut wait = host.command("curl");
    wait.args([
        "-sSf",
        "--retry",
        "20",
        "--retry-connrefused",
        "--retry-delay",
        "1",
    ]);
    wait.args(["-o", "/dev/null", "http://127.0.0.1:9000/report"]);
    Job::new(wait).run().expect_success("the server");
    process
}

#[test]
fn loopback_urls_are_shared_only_within_a_host() {
    let Some(_turn) = share_turn(&["python3", "curl"]) else {
        return;
    };
    let lab = Lab::new(2, LINK, LINK);
    // Every name resolves to loopback.
    let _names = QuietServer::start(lab.source(), [127, 0, 0, 1].into());
    let resolver = format!("nameserver {}\n", lab.source().v4());
    let reports = [noise(1, SIZE), noise(2, SIZE)];
    let mut servers = Vec::new();
    for (host, report) in lab.hosts().iter().zip(&reports) {
        host.set_resolver(&resolver);
        servers.push(serve_report(host, report));
    }
    let cluster = Cluster::start(&lab);
    for name in ["127.0.0.1", "localhost", "own.test"] {
        let url = format!("http://{name}:9000/report");
        for (node, report) in cluster.nodes().iter().zip(&reports) {
            let output = node.host().dir().join(name);
            node.get(&url, &output).run().expect_success(name);
            assert!(fs::read(&output).unwrap() == *report, "{name}");
        }
    }

    // A second node on the first host, such as another user's.
    let host = &lab.hosts()[0];
    let output = host.dir().join("by-another");
    let mut get = dfnode(host);
    get.args(["get", "http://127.0.0.1:9000/report", "--json"]);
    get.args(["--linger", "0s", "--cluster-key"]);
    get.arg(lab.dir().join("cluster.key"));
    get.args(["--join", &host.v4().to_string()]);
    get.arg("--data").arg(host.dir().join("another"));
    get.arg("-o").arg(&output);
    let done = Job::new(get).run();
    let from_peers = &summary(done.expect_success("by another"))["from_peers"];
    assert!(fs::read(&output).unwrap() == reports[0]);
    assert_eq!(from_peers.as_u64(), u64::try_from(SIZE).ok(), "{done:#?}");
}

#[test]
fn a_redirect_to_loopback_stays_on_its_host() {
    let Some(_turn) = share_turn(&["python3", "curl", "nginx"]) else {
        return;
    };
    let lab = Lab::new(2, LINK, LINK);
    let origin = Origin::start(lab.source());
    let reports = [noise(1, SIZE), noise(2, SIZE)];
    let hosts = lab.hosts().iter().zip(&reports);
    let _servers: Vec<_> = hosts
        .map(|(host, report)| serve_report(host, report))
        .collect();
    let cluster = Cluster::start(&lab);
    for from_cache in [0, SIZE] {
        for (node, report) in cluster.nodes().iter().zip(&reports) {
            let output = node.host().dir().join("report");
            let done = node.get(&origin.url("local/"), &output).run();
            let cached = &summary(done.expect_success("the report"))["from_cache"];
            assert!(fs::read(&output).unwrap() == *report);
            assert_eq!(cached.as_u64(), u64::try_from(from_cache).ok());
        }
    }
}
