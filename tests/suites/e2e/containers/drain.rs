//! On SIGTERM a node finishes the pulls and downloads under way.

use std::thread;

use dfnode_tests::checks::output;
use dfnode_tests::cluster::{Cluster, Node, Options};
use dfnode_tests::engines::{self, Client, Engines, Way};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Job, Lab, Process, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::{self, Registries, curl};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::wait::wait_until;
use rustix::process::Signal;

/// Takes over half a minute on a [`SLOW`] link.
const FILE_BYTES: usize = 10_000_000;
const SLOW: Shape = Shape::Mbit(2);

fn start<'lab>(lab: &'lab Lab, drain_timeout: &str) -> Node<'lab> {
    let run = ["--proxy-rule", "file", "--drain-timeout", drain_timeout];
    let options = Options {
        run: run.map(str::to_owned).to_vec(),
        ..Options::default()
    };
    let node = Cluster::start_with(lab, &options).into_nodes().remove(0);
    wait_until("the proxy's start", || node.log().contains("serving"));
    node
}

/// Starts `dfnode get`, and sends SIGTERM to the node while it runs.
fn terminate_during_get(node: &mut Node<'_>, url: &str) -> Process {
    let log = node.host().dir().join("get.log");
    let get = Process::start(&mut node.get_command(url, &output(node)), &log);
    wait_until("the download", || {
        node.status().is_some_and(|status| status["downloads"] == 1)
    });
    node.process().signal(Signal::TERM);
    wait_until("/readyz saying `stopping`", || {
        let mut probe = curl(node.host());
        probe.args(["-w", "%{http_code}", "http://127.0.0.1:65002/readyz"]);
        Job::new(probe).run().stdout == "stopping\n503"
    });
    get
}

fn exit_code(process: &mut Process) -> Option<i32> {
    wait_until("the exit", || !process.is_running());
    process.wait().code()
}

#[test]
fn a_download_finishes_before_its_node_stops() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(1, SLOW, Shape::Unshaped);
    let (origin, content) = (Origin::start(lab.source()), noise(1, FILE_BYTES));
    origin.publish("file", &content);
    let mut node = start(&lab, "1h");
    let mut get = terminate_during_get(&mut node, &origin.url("file"));
    lab.reshape(0, Shape::Mbit(100));
    assert_eq!(exit_code(&mut get), Some(0), "{}", get.log());
    assert_eq!(sha256_of(&output(&node)), Some(sha256(&content)));
    assert!(!get.log().contains("another node"), "{}", get.log());
    assert_eq!(exit_code(node.process()), Some(0));
}

#[test]
fn a_second_signal_ends_the_drain() {
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(1, SLOW, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(2, FILE_BYTES));
    let mut node = start(&lab, "1h");
    let _get = terminate_during_get(&mut node, &origin.url("file"));
    node.process().signal(Signal::TERM);
    assert_eq!(exit_code(node.process()), Some(130));
}

#[test]
fn an_overdue_response_ends_without_a_reset() {
    /// curl's exit code after a FIN. After a reset it is 56.
    const PARTIAL_FILE: i32 = 18;
    let Some(_turn) = share_turn(&["nginx", "curl"]) else {
        return;
    };
    let lab = Lab::new(1, SLOW, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(3, FILE_BYTES));
    let mut node = start(&lab, "200ms");
    let mut command = dfnode_tests::curl::curl(&node, &origin.url("file"), &[]);
    let mut client = Process::start(&mut command, &lab.dir().join("curl.log"));
    wait_until("the first bytes", || output(&node).exists());
    node.process().signal(Signal::TERM);
    assert_eq!(exit_code(&mut client), Some(PARTIAL_FILE));
    assert_eq!(exit_code(node.process()), Some(0));
    assert!(node.log().contains("--drain-timeout"), "{}", node.log());
}

#[test]
fn docker_gets_the_layers_that_it_had_queued() {
    let Some(_turn) = share_turn(&[&engines::PROGRAMS[..], &registries::PROGRAMS].concat()) else {
        return;
    };
    let mut lab = Lab::new(1, SLOW, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    // docker requests three layers at a time.
    let sizes = [FILE_BYTES, 1_000_000, 1_000_000, 1000, 1000];
    let image = storage.image("test/five", storage.layers(4, &sizes));
    let mut cluster = proxy_nodes::start(&lab, &[("DFNODE_DRAIN_TIMEOUT", "1h")]);
    let node = cluster.node_mut(0);
    let (mut engines, name) = (
        Engines::new(node.host(), Way::Proxy),
        "token.test/test/five",
    );
    let mut command = engines.docker().command(&["pull", name]);
    let mut pull = Process::start(&mut command, &lab.dir().join("pull.log"));
    wait_until("the first layers", || {
        node.host().counters().received_bytes > 300_000
    });
    node.process().signal(Signal::TERM);
    lab.reshape(0, Shape::Mbit(10));
    assert_eq!(exit_code(&mut pull), Some(0), "{}", pull.log());
    assert_eq!(engines.docker().id(name).unwrap(), image.id());
    assert_eq!(exit_code(node.process()), Some(0));
}

#[test]
fn containerd_resumes_a_layer_at_the_registry() {
    let Some(_turn) = share_turn(&[&engines::PROGRAMS[..], &registries::PROGRAMS].concat()) else {
        return;
    };
    let mut lab = Lab::new(1, SLOW, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let (host, storage) = (&lab.hosts()[0], registries.storage());
    let mut engines = Engines::new(host, Way::Mirror);
    // The drain is too short for the layer, or there is none.
    for (seed, signal) in [(1, Signal::TERM), (2, Signal::KILL)] {
        lab.reshape(0, SLOW);
        let image = storage.image(
            &format!("test/n{seed}"),
            storage.layers(seed, &[FILE_BYTES]),
        );
        let mut node = start(&lab, "200ms");
        let before = host.counters();
        thread::scope(|scope| {
            let name = format!("token.test/test/n{seed}");
            let engines = &mut engines;
            let pull = scope.spawn(move || engines.pull(Client::Cri, &name, None));
            wait_until("a part of the layer", || {
                host.counters().since(before).received_bytes > 400_000
            });
            assert_eq!(node.status().unwrap()["downloads"], 1);
            node.process().signal(signal);
            exit_code(node.process());
            lab.reshape(0, Shape::Mbit(100));
            assert_eq!(pull.join().unwrap().unwrap(), image.id());
        });
    }
}
