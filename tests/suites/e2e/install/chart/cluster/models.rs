//! Steps in which pods download a model with the real client of Hugging Face.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, thread};

use dfnode_tests::checks::{ONE_COPY, as_float};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::kubernetes::idle_pod;
use dfnode_tests::lab::{Host, Job};
use dfnode_tests::stores::{ENDPOINT, Kind, Store, has_tools, tool};
use serde_json::json;

use super::site::Site;
use super::uses::POD_PROXY;

const WEIGHTS_BYTES: u64 = 8_000_000;
/// Gives the client a folder that it can write, and keeps it from calling home.
const CLIENT_SETUP: &str = "HOME=/scratch HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1";

pub(super) fn pods_share_a_model_by_one_variable(site: &mut Site<'_>) {
    if !has_tools() {
        return;
    }
    let hub = Store::start(site.lab, Kind::StandIn("hf"));
    let weights = noise(1, WEIGHTS_BYTES.try_into().unwrap());
    hub.put(&[("model.safetensors", &weights), ("config.json", b"{}")]);
    site.image("test/client", 1000);
    let hosts = [&site.hosts[0], &site.hosts[2]];
    let pods = hosts.map(|host| create_pod(site, host, "registry.test/test/client"));
    download(site, &pods, &weights);

    let log = hub.log();
    let body_bytes = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
    let copies = as_float(log.lines().filter_map(body_bytes).sum()) / as_float(WEIGHTS_BYTES);
    eprintln!("two pods cost {copies:.3} copies of the model");
    assert!((1.0..=ONE_COPY).contains(&copies), "{log}");
    site.cluster
        .run(&format!("kubectl delete pod {}", pods.join(" ")));
}

/// An image and a model that no pod has used, and whose hub has stopped.
pub(super) struct Pinned {
    weights: Vec<u8>,
}

impl Pinned {
    const IMAGE: &str = "docker.io/test/pinned:latest";

    /// Returns `None` without the hub's client.
    pub(super) fn on_all_hosts(site: &Site<'_>) -> Option<Self> {
        let hub = has_tools().then(|| Store::start(site.lab, Kind::StandIn("hf")))?;
        // The hub numbers its commits by its uploads, and nodes remember the commit of the earlier step.
        hub.put(&[("README.md", b"pinned")]);
        let weights = noise(2, 1_000_000);
        hub.put(&[("model.safetensors", &weights), ("config.json", b"{}")]);
        site.image("test/pinned", 1000);
        let names = format!("{} hf://owner/xet --endpoint {ENDPOINT}", Self::IMAGE);
        site.cluster.run(&format!(
            "kubectl exec daemonset/dfnode -- dfnode pin {names} --hosts all --wait"
        ));
        Some(Self { weights })
    }

    /// Starts a pod of the image on every host, and loads the model in each.
    pub(super) fn roll_out(&self, site: &Site<'_>) {
        let pods: Vec<_> = site
            .hosts
            .iter()
            .map(|host| create_pod(site, host, Self::IMAGE))
            .collect();
        download(site, &pods, &self.weights);
    }
}

fn client() -> PathBuf {
    fs::canonicalize(tool("hub")).unwrap()
}

/// Runs `hf download` in all pods at once.
fn download(site: &Site<'_>, pods: &[String], weights: &[u8]) {
    // The hub offers Xet for this repository, which would take the client past the node.
    let script = format!(
        "{CLIENT_SETUP} {0}/bin/python {0}/bin/hf download owner/xet --local-dir /scratch/model 2>&1; sha256sum /scratch/model/*",
        client().display()
    );
    let cluster = &site.cluster;
    let download = |pod: &str| {
        cluster.wait_for_pod(pod);
        let printed = cluster.run(&format!("kubectl exec {pod} -- sh -ec '{script}'"));
        // The client stalls by retrying.
        assert!(!printed.contains("Retrying"), "{pod}: {printed}");
        for content in [weights, b"{}"] {
            assert!(printed.contains(&sha256(content)), "{pod}: {printed}");
        }
    };
    thread::scope(|scope| {
        for pod in pods {
            scope.spawn(|| download(pod));
        }
    });
}

/// Creates a pod without privileges whose only variable is `HF_ENDPOINT`, and returns its name.
///
/// The pod mounts the virtual environment of the client and its Python, because the hosts' disks are too small for an image
/// with them.
fn create_pod(site: &Site<'_>, host: &Host, image: &str) -> String {
    let client = &*client();
    let mut python = Command::new(client.join("bin/python"));
    python.args(["-c", "import sys; print(sys.base_prefix, end='')"]);
    let done = Job::new(python).run();
    let prefix = Path::new(&done.expect_success("python").stdout);
    let system = ["/usr", "/lib", "/lib64"].map(Path::new);
    let folders: BTreeSet<_> = [client, prefix].into_iter().chain(system).collect();
    let folders = folders.into_iter().filter(|folder| folder.exists());
    let mut volumes = vec![json!({"name": "scratch", "emptyDir": {}})];
    let mut mounts = vec![json!({"name": "scratch", "mountPath": "/scratch"})];
    for (index, path) in folders.enumerate() {
        let name = format!("host-{index}");
        volumes.push(json!({"name": name, "hostPath": {"path": path}}));
        mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
    }

    let name = format!("client-{}", host.name());
    let mut pod = idle_pod(&name, host, image);
    pod["spec"]["volumes"] = volumes.into();
    let container = &mut pod["spec"]["containers"][0];
    container["volumeMounts"] = mounts.into();
    container["env"] = json!([{"name": "HF_ENDPOINT", "value": format!("{POD_PROXY}/hf")}]);
    site.cluster.create(&pod);
    name
}
