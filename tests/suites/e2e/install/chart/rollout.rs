//! The chart's pods beside real containerds: installation, a rolling update, faults and removal.

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use dfnode_node::cluster_key::Token;
use dfnode_tests::engines::{Client, Engines, Way};
use dfnode_tests::lab::{Host, Lab, Shape, share_turn};
use dfnode_tests::registries::{self, Image, Registries};
use dfnode_tests::wait::wait_until;
use serde_json::{Value, json};

use super::helm::{Helm, Release};
use super::pod::{Pod, shell, start_dns};

const LINK: Shape = Shape::Mbit(20);
const LAYERS: [usize; 3] = [1_500_000, 300_000, 1000];
/// A host's files before the installation. One registry has a folder of its own.
const HOST_FILES: &str = r#"
mkdir -p /etc/containerd/certs.d/token.test
cd /etc/containerd
echo 'server = "https://token.test"' > certs.d/token.test/hosts.toml
echo 'version = 2
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "/etc/containerd/certs.d"' > config.toml
"#;

fn programs() -> Vec<&'static str> {
    [
        &["containerd", "ctr", "curl", "runc", "dnsmasq"][..],
        &registries::PROGRAMS,
    ]
    .concat()
}

/// Hosts without dfnode, and their registries.
struct Site {
    registries: Registries,
    lab: Lab,
    helm: Helm,
    key: Token,
    images: Mutex<Vec<Image>>,
}

impl Site {
    fn new(helm: Helm, hosts: usize) -> Self {
        let mut lab = Lab::new(hosts, LINK, Shape::Unshaped);
        let registries = Registries::open(&mut lab);
        for host in lab.hosts() {
            shell(host, HOST_FILES);
        }
        Self {
            registries,
            lab,
            helm,
            key: Token::generate(),
            images: Mutex::default(),
        }
    }

    /// Renders the chart, and adds the Secret that an operator creates.
    fn release(&self, mut values: Value) -> Release {
        values["existingSecret"] = json!("key");
        values["caCertificates"] = json!(self.registries.authority_pem());
        values["serviceMonitor"]["enabled"] = json!(true);
        let mut release = self.helm.render(&values).unwrap();
        let data = json!({"cluster.key": self.key.to_string()});
        release
            .0
            .push(json!({"kind": "Secret", "metadata": {"name": "key"}, "stringData": data}));
        release
    }

    fn start<'a>(&self, host: &'a Host, release: &'a Release) -> Pod<'a> {
        let pod = Pod::start(&self.lab, host, release);
        wait_until("the mirror's start", || {
            pod.logs().contains("Done: containerd pulls")
        });
        pod
    }

    /// Pulls an image as a kubelet does. Its first pull creates it, so numbers must be used in order.
    fn pull(&self, engines: &mut Engines<'_>, number: usize, layers: &[usize]) -> Image {
        let repository = format!("test/n{number}");
        let mut images = self.images.lock().unwrap();
        if images.len() == number {
            let storage = self.registries.storage();
            images.push(storage.image(&repository, storage.layers(100 * number as u64, layers)));
        }
        let image = images[number].clone();
        drop(images);
        let registry = ["registry.test", "token.test", "docker.io"][number % 3];
        let pulled = engines.pull(Client::Cri, &format!("{registry}/{repository}"), None);
        assert_eq!(pulled.unwrap(), image.id());
        image
    }

    /// Pulls the next three images, one from each registry, on every host.
    fn expect_one_copy(&self, engines: &mut [Engines<'_>], pods: &[Pod<'_>]) {
        wait_until("one cluster", || {
            pods.iter().all(|pod| pod.metric("peers") == 2)
        });
        let next = self.images.lock().unwrap().len();
        for number in next..next + 3 {
            let pulled: Vec<_> = engines
                .iter_mut()
                .map(|host| self.pull(host, number, &[300_000]))
                .collect();
            let (sent, copy) = (
                self.registries.blob_bytes(&pulled[0]),
                pulled[0].wire_bytes(),
            );
            eprintln!("three pulls of {copy} bytes: the registry sent {sent}");
            assert!(sent < copy * 3 / 2);
        }
    }

    /// Replaces a pod in the middle of a pull, and waits until the new one serves pulls.
    fn replace<'a>(&self, pod: Pod<'_>, host: &'a Host, release: &'a Release) -> Pod<'a> {
        wait_until("a pull", || pod.metric("downloads_active") > 0);
        let logs = pod.delete();
        assert!(!logs.contains("did not finish"), "{logs}");
        let pod = self.start(host, release);
        wait_until("a pull through the new pod", || {
            pod.metric("proxy_shared_total") > 3
        });
        pod
    }

    fn engines(&self) -> Vec<Engines<'_>> {
        self.lab
            .hosts()
            .iter()
            .map(|host| Engines::new(host, Way::Settings))
            .collect()
    }
}

/// The names and contents of everything in containerd's configuration folder.
fn host_files(host: &Host) -> String {
    shell(host, "cd /etc/containerd; find | sort; grep -rn '' | sort")
}

fn has_mirror(host: &Host) -> bool {
    // Files may vanish while grep runs.
    !shell(
        host,
        "grep -rs http://127.0.0.1: /etc/containerd/certs.d || true",
    )
    .is_empty()
}

#[test]
fn no_pull_fails_during_a_rolling_update() {
    let (Some(_turn), Some(helm)) = (share_turn(&programs()), Helm::find()) else {
        return;
    };
    let site = &Site::new(helm, 3);
    let hosts = site.lab.hosts();
    let before = host_files(&hosts[0]);
    let old = site.release(json!({}));
    let new = site.release(json!({"ports": {"proxy": 30020}, "config": {"cache-size": "1G"}}));
    assert_ne!(old.pod()["metadata"], new.pod()["metadata"]);
    let _dns = start_dns(&site.lab, &old);
    let pods: Vec<_> = hosts.iter().map(|host| site.start(host, &old)).collect();
    let mut engines = site.engines();
    site.expect_one_copy(&mut engines, &pods);
    pods[0].exec("peers").expect_success("dfnode peers");

    let first = site.images.lock().unwrap().len();
    let pods: Vec<_> = thread::scope(|scope| {
        let pods = pods.into_iter().zip(hosts);
        let update = scope.spawn(|| {
            pods.map(|(pod, host)| site.replace(pod, host, &new))
                .collect()
        });
        thread::scope(|scope| {
            for host in &mut engines {
                scope.spawn(|| {
                    let mut pulls = 0;
                    while !update.is_finished() {
                        site.pull(host, first + pulls, &LAYERS);
                        pulls += 1;
                    }
                    eprintln!("a host pulled {pulls} images during the update");
                });
            }
        });
        update.join().unwrap()
    });
    site.expect_one_copy(&mut engines, &pods);

    for (pod, host) in pods.into_iter().zip(hosts) {
        pod.delete();
        assert_eq!(host_files(host), before);
    }
}

#[test]
fn an_interrupted_pull_resumes_at_the_registry() {
    let (Some(_turn), Some(helm)) = (share_turn(&programs()), Helm::find()) else {
        return;
    };
    let site = Site::new(helm, 1);
    let release = site.release(json!({"terminationGracePeriodSeconds": 11}));
    let _dns = start_dns(&site.lab, &release);
    let drain_too_briefly: fn(Pod<'_>) = |pod| {
        let logs = pod.delete();
        assert!(logs.contains("did not finish within 1s"), "{logs}");
    };
    let crash: fn(Pod<'_>) = |pod| pod.signal("dfnode", "KILL");
    let mut engines = site.engines();
    for (number, interrupt) in [drain_too_briefly, crash].into_iter().enumerate() {
        let pod = site.start(&site.lab.hosts()[0], &release);
        site.lab.reshape(0, Shape::Mbit(2));
        thread::scope(|scope| {
            scope.spawn(|| site.pull(&mut engines[0], number, &[10_000_000]));
            wait_until("a part of the layer", || {
                pod.metric("proxy_shared_bytes_total") > 100_000
            });
            interrupt(pod);
            site.lab.reshape(0, Shape::Mbit(100));
        });
    }
}

#[test]
fn a_dead_pod_costs_under_a_second() {
    let (Some(_turn), Some(helm)) = (share_turn(&programs()), Helm::find()) else {
        return;
    };
    let site = Site::new(helm, 2);
    let (host, release) = (&site.lab.hosts()[0], site.release(json!({})));
    let before = host_files(host);
    let _dns = start_dns(&site.lab, &release);
    drop(site.start(host, &release));
    assert!(has_mirror(host), "a killed pod cannot take the mirror back");

    // The second host never had dfnode. The best of several pulls hardly depends on the machine's load.
    let (mut engines, mut best) = (site.engines(), [Duration::MAX; 2]);
    for number in 0..8 {
        for (host, best) in engines.iter_mut().zip(&mut best).rev() {
            let started = Instant::now();
            site.pull(host, number, &[1000; 3]);
            *best = started.elapsed().min(*best);
        }
    }
    eprintln!("a pull with a dead pod, and without dfnode: {best:?}");
    assert!(best[0] < best[1] + Duration::from_secs(1));

    site.start(host, &release).delete();
    assert_eq!(host_files(host), before);
}

#[test]
fn a_node_that_cannot_serve_is_bypassed() {
    let (Some(_turn), Some(helm)) = (share_turn(&programs()), Helm::find()) else {
        return;
    };
    let site = Site::new(helm, 1);
    let (host, release) = (&site.lab.hosts()[0], site.release(json!({})));
    let pod = Pod::start(&site.lab, host, &release);
    wait_until("a message about DNS", || {
        pod.logs().contains("cannot resolve kubernetes.default")
    });
    assert!(!has_mirror(host));
    let _dns = start_dns(&site.lab, &release);
    wait_until("the mirror", || has_mirror(host));

    pod.signal("dfnode", "STOP");
    wait_until("the mirror's removal", || !has_mirror(host));
    site.pull(&mut site.engines()[0], 0, &[1000]);
    pod.signal("dfnode", "CONT");
    wait_until("the mirror's return", || has_mirror(host));
}
