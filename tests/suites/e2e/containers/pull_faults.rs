//! Pulls during faults: clients see no errors, no long stalls and no corrupt data.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::cluster::Cluster;
use dfnode_tests::engines::{self, Client, Engines, PROXY, Way};
use dfnode_tests::files::sha256_of;
use dfnode_tests::images::{TestImages, expected};
use dfnode_tests::lab::{Finished, Host, Job, Lab, Process, Shape, share_turn};
use dfnode_tests::proxy_nodes;
use dfnode_tests::registries::image::Blob;
use dfnode_tests::registries::{self, Image, Registries, curl};
use dfnode_tests::servers::fault_source::{FaultSource, REGISTRY_PORT};
use dfnode_tests::tables::first_or_all;

/// The longest that a client may wait for its next byte.
const STALL_TIMEOUT_SECS: &str = "10";
/// The layer size of the test images.
const LAYER_BYTES: usize = 1_500_000;

fn programs() -> Vec<&'static str> {
    [&engines::PROGRAMS[..], &registries::PROGRAMS].concat()
}

/// The URL of a blob.
fn url(registry: &str, repository: &str, blob: &Blob) -> String {
    format!("https://{registry}/v2/{repository}/blobs/{}", blob.digest)
}

/// One GET through the node of `host`, given up when no byte comes for [`STALL_TIMEOUT_SECS`].
fn curl_with_stall_timeout(host: &Host, url: &str, output: &str) -> (Job, PathBuf) {
    let file = host.dir().join(output);
    let mut command = curl(host);
    command.args(["--fail", "-L", "--proxy", &format!("http://{PROXY}")]);
    command.args(["--speed-limit", "1", "--speed-time", STALL_TIMEOUT_SECS]);
    // The largest image takes long on a slow link.
    command.args(["--max-time", "600"]);
    command.arg("-o").arg(&file).arg(url);
    (Job::new(command), file)
}

fn expect_blob(done: &Finished, file: &Path, blob: &Blob, what: &str) {
    done.expect_success(what);
    let got = sha256_of(file).map(|hex| format!("sha256:{hex}"));
    assert_eq!(got.as_ref(), Some(&blob.digest), "{what}");
}

/// The proxy retries truncated, reset, stalled and refused requests within the response that the client is reading.
/// Engines do not retry: containerd fails on a reset and on a 503, podman on a truncated body.
#[test]
fn transient_registry_faults_are_hidden_from_clients() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let _faults = FaultSource::start_registry(lab.source(), storage.dir(), registries.identity());
    let cluster = proxy_nodes::start(&lab, &[]);
    let host = &lab.hosts()[0];
    let mut engines = Engines::new(host, Way::Proxy);
    let registry = format!("fault.test:{REGISTRY_PORT}");
    let mut seed = 100;
    let mut image = |name: &str| {
        seed += 1;
        storage.image(
            &format!("test/{name}"),
            storage.layers(seed, &[LAYER_BYTES]),
        )
    };
    for fault in [
        "plain",
        "truncate",
        "reset",
        "stall",
        "503",
        "no-range",
        "no-length",
    ] {
        let name = format!("{fault}-curl");
        let wanted = image(&name);
        let layer = &wanted.layers[0].blob;
        let address = url(&registry, &format!("{fault}/{name}"), layer);
        let (job, file) = curl_with_stall_timeout(host, &address, "layer");
        expect_blob(&job.run(), &file, layer, fault);
        for client in first_or_all([Client::Ctr, Client::Podman]) {
            let name = format!("{fault}-{client:?}").to_lowercase();
            let wanted = image(&name);
            let got = engines.pull(client, &format!("{registry}/{fault}/{name}"), None);
            let got = got.unwrap_or_else(|done| {
                panic!(
                    "{client:?}, {fault}: {done:#?}\n{}",
                    cluster.nodes()[0].log()
                )
            });
            assert_eq!(got, expected(client, &wanted), "{client:?}, {fault}");
        }
    }
}

#[test]
fn a_corrupt_layer_does_not_poison_the_cache() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let storage = registries.storage();
    let _faults = FaultSource::start_registry(lab.source(), storage.dir(), registries.identity());
    let _cluster = proxy_nodes::start(&lab, &[]);
    let wanted = storage.image("test/wrong", storage.layers(150, &[LAYER_BYTES]));
    let once = storage.image("test/once", storage.layers(151, &[LAYER_BYTES]));
    let [first, second] = lab.hosts() else {
        unreachable!()
    };
    let mut here = Engines::new(first, Way::Proxy);
    let mut there = Engines::new(second, Way::Proxy);
    let wrong = format!("fault.test:{REGISTRY_PORT}/corrupt/wrong");
    for engines in [&mut here, &mut there] {
        let got = engines.pull(Client::Docker, &wrong, None);
        assert!(got.is_err(), "a wrong layer was believed: {got:?}");
    }
    // Pull the same digests from a registry that has the correct layers.
    for engines in [&mut there, &mut here] {
        let got = engines.pull(Client::Docker, "registry.test/test/wrong", None);
        assert_eq!(got.unwrap(), wanted.id());
    }
    let passing = format!("fault.test:{REGISTRY_PORT}/corrupt-once/once");
    let _first_try = here.pull(Client::Docker, &passing, None);
    let again = here.pull(Client::Docker, &passing, None);
    assert_eq!(again.unwrap(), once.id());
}

/// Two nodes that have an image, and two hosts that want it.
struct Fixture<'lab> {
    cluster: Cluster<'lab>,
    image: &'lab Image,
}

const NAME: &str = "registry.test/test/big";

impl<'lab> Fixture<'lab> {
    /// The first node gets the `fault`, if any.
    fn set(lab: &'lab Lab, image: &'lab Image, fault: Option<&str>) -> Self {
        let mut cluster = proxy_nodes::prepare(lab, &[]);
        if let Some(fault) = fault {
            cluster.node_mut(0).set_fault(fault);
        }
        cluster.start_all();
        let fixture = Self { cluster, image };
        for host in &lab.hosts()[..2] {
            for blob in image.blobs() {
                let (job, file) = curl_with_stall_timeout(
                    host,
                    &url("registry.test", "test/big", blob),
                    "prepared",
                );
                expect_blob(&job.run(), &file, blob, host.name());
            }
        }
        fixture
    }

    /// Reads the biggest layer on the third host with curl while docker pulls on the fourth, and does
    /// `harm` once both receive.
    fn pull_while(&mut self, lab: &'lab Lab, harm: impl FnOnce(&mut Cluster<'lab>)) {
        let [_a, _b, third, fourth] = lab.hosts() else {
            unreachable!()
        };
        let mut engines = Engines::new(fourth, Way::Proxy);
        let mut pull = engines.docker().command(&["pull", NAME]);
        let before = [third, fourth].map(Host::counters);
        let layer = &self.image.layers[0].blob;
        let (job, file) =
            curl_with_stall_timeout(third, &url("registry.test", "test/big", layer), "layer");
        let log = fourth.dir().join("pull.log");
        let (curled, pulled) = thread::scope(|scope| {
            let curling = scope.spawn(|| job.run());
            let mut pulling = Process::start(&mut pull, &log);
            let give_up = Instant::now() + Duration::from_secs(20);
            let receive = |(host, before): (&&Host, _)| {
                host.counters().since(before).received_bytes > 500_000
            };
            while ![third, fourth].iter().zip(before).all(receive) {
                assert!(Instant::now() < give_up, "nobody receives anything");
                thread::sleep(Duration::from_millis(5));
            }
            harm(&mut self.cluster);
            let curled = curling.join().unwrap();
            (curled, (pulling.wait(), pulling.log()))
        });
        expect_blob(&curled, &file, layer, "curl");
        assert!(pulled.0.success(), "docker: {}", pulled.1);
        assert!(
            !pulled.1.contains("Retrying"),
            "docker had to retry: {}",
            pulled.1
        );
        assert_eq!(engines.docker().id(NAME).unwrap(), self.image.id());
    }
}

/// Links on which the biggest layer takes long enough to be interrupted.
fn slow_lab() -> Lab {
    Lab::new(4, Shape::Mbit(20), Shape::Mbit(20))
}

#[test]
fn a_pull_survives_its_peers_being_killed() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = slow_lab();
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let mut fixture = Fixture::set(&lab, &images.big, None);
    fixture.pull_while(&lab, |cluster| {
        // Kill half of the nodes, including all that have the whole image.
        cluster.node_mut(0).kill();
        cluster.node_mut(1).kill();
    });
}

#[test]
fn a_pull_survives_a_registry_outage() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = slow_lab();
    let mut registries = Registries::open(&mut lab);
    // The registry authorizes each layer when docker asks for it, and docker asks for three at a time.
    let storage = registries.storage();
    let layers = storage.layers(170, &[5_000_000, 3_000_000]);
    let image = storage.image("test/big", layers);
    let mut fixture = Fixture::set(&lab, &image, None);
    fixture.pull_while(&lab, |_cluster| registries.switch_off());
}

#[test]
fn a_peer_that_flips_bits_reaches_no_client() {
    let Some(_turn) = share_turn(&programs()) else {
        return;
    };
    let mut lab = slow_lab();
    let registries = Registries::open(&mut lab);
    let images = TestImages::fill(&registries);
    let liar = Some("flip-relay");
    let mut fixture = Fixture::set(&lab, &images.big, liar);
    fixture.pull_while(&lab, |_cluster| ());
}
