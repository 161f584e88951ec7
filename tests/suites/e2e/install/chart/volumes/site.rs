//! A cluster with the driver, a hub with a gated model, and the pods that mount it.

use std::fs;
use std::path::Path;
use std::process::Command;

use dfnode_tests::files::{noise, sha256};
use dfnode_tests::kubernetes::{Kubernetes, idle_pod, wait_for};
use dfnode_tests::lab::{Host, Job, Lab, SOURCE_NAME};
use dfnode_tests::registries::Storage;
use dfnode_tests::stores::{ENDPOINT, Kind, SECRET, SECRET_WITHOUT_RIGHTS, Store};
use serde_json::{Value, json};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/dfnode");
pub(super) const MODEL: &str = "hf://owner/gated";
const DRIVER: &str = "csi.dfnode.io";
/// It has room for several copies of the large model, so that only the driver limits their number.
const DISK_BYTES: u64 = 4 << 30;

pub(super) struct Site<'lab> {
    pub(super) cluster: Kubernetes<'lab>,
    pub(super) hosts: &'lab [Host],
    pub(super) hub: Store<'lab>,
    /// The length and digest of the first version's weights.
    pub(super) bytes: u64,
    pub(super) digest: String,
}

impl<'lab> Site<'lab> {
    /// Installs the chart, and creates the Secrets `right`, `wrong` and `no-rights`.
    pub(super) fn install(lab: &'lab Lab, storage: &Storage) -> Self {
        let cluster = Kubernetes::start_with_disks(lab, storage, DISK_BYTES);
        let mut copy = Command::new("cp");
        copy.args(["-r", CHART]).arg(cluster.dir().join("chart"));
        Job::new(copy).run().expect_success("cp");
        let values = json!({
            "image": {"repository": "registry.test/dfnode", "tag": "latest"},
            "volumes": {"enabled": true, "upstreams": [SOURCE_NAME], "shares": ["team/*"]},
            "config": {"hub-upstream": ENDPOINT, "cache-size": "3G"},
            // The cache holds only volumes.
            "containerd": {"enabled": false, "root": ""},
            "cluster": {"enabled": false},
            "updateStrategy": {"rollingUpdate": {"maxUnavailable": "100%"}},
            "minReadySeconds": 0,
            // No node is restarted, however busy the machine is.
            "livenessProbe": {"failureThreshold": 1000},
            "readinessProbe": {"periodSeconds": 2},
        });
        fs::write(cluster.dir().join("values.json"), values.to_string()).unwrap();
        cluster.run("helm install dfnode ./chart -f values.json");

        cluster.image(storage, "test/app", 1000);
        let hub = Store::start(lab, Kind::StandIn("hf"));
        let weights = noise(1, 600_000_000);
        hub.put(&[
            ("README.md", b"The hub gives this file to anybody."),
            ("model.safetensors", &weights),
            ("tokenizer/config.json", b"{}"),
        ]);
        let site = Self {
            cluster,
            hosts: lab.hosts(),
            hub,
            bytes: weights.len() as u64,
            digest: sha256(&weights),
        };
        let tokens = [
            ("right", SECRET),
            ("wrong", "wrong-secret"),
            ("no-rights", SECRET_WITHOUT_RIGHTS),
        ];
        site.create(&tokens.map(|(name, token)| {
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": {"HF_TOKEN": token}})
        }));
        site.wait_until_serving();
        site
    }

    /// Waits until all nodes form one cluster, and every kubelet knows the driver.
    fn wait_until_serving(&self) {
        for host in self.hosts {
            wait_for(&format!("the peers of {}", host.name()), || {
                let page = self
                    .cluster
                    .on(host, "curl -s http://127.0.0.1:65002/metrics || true");
                page.contains("\ndfnode_peers 2\n")
            });
        }
        wait_for("the driver's registration", || {
            let hosts = self.cluster.list("csinodes");
            hosts
                .iter()
                .all(|host| host["spec"]["drivers"][0]["name"] == DRIVER)
        });
    }

    pub(super) fn create(&self, objects: &[Value]) {
        self.cluster
            .create(&json!({"apiVersion": "v1", "kind": "List", "items": objects}));
    }

    /// The names and hosts of the six pods that read the model all the time.
    pub(super) fn readers(&self) -> Vec<(String, &'lab Host)> {
        let two =
            |host: &'lab Host| [1, 2].map(|number| (format!("{}-{number}", host.name()), host));
        self.hosts.iter().flat_map(two).collect()
    }

    /// Waits until every reader has printed `word`, and returns all that they have printed.
    pub(super) fn wait_for_readers(&self, word: &str) -> String {
        let mut logs = String::new();
        wait_for(&format!("{word:?} from all readers"), || {
            logs = self
                .cluster
                .try_run("kubectl logs -l app=reader --tail 50")
                .stdout;
            assert!(!logs.contains("Traceback"), "{logs}");
            logs.matches(word).count() == self.readers().len()
        });
        logs
    }

    /// Waits until `kubectl describe` shows a failed mount with `words`, and returns the whole page.
    pub(super) fn wait_for_event(&self, pod: &str, words: &str) -> String {
        let mut page = String::new();
        wait_for(&format!("{words:?} in the events of {pod}"), || {
            page = self.cluster.run(&format!("kubectl describe pod {pod}"));
            assert!(!page.contains("Running"), "{page}");
            let found = page
                .lines()
                .find(|line| line.contains("FailedMount") && line.contains(words));
            found.inspect(|line| eprintln!("{pod}: {line}")).is_some()
        });
        page
    }

    /// Returns the mount points of volumes on `host`, one on each line.
    pub(super) fn mounts(&self, host: &Host) -> String {
        self.cluster.on(
            host,
            "awk '/kubernetes.io~csi|volume-subpaths/ {print $2}' /proc/mounts",
        )
    }
}

/// An idle pod without a volume. Its label `tested` tells it from the chart's pods.
pub(super) fn plain_pod(name: &str, host: &Host) -> Value {
    let mut pod = idle_pod(name, host, "registry.test/test/app");
    pod["metadata"]["labels"]["tested"] = json!("true");
    pod
}

/// An idle pod with `source` at `/model`. It does not ask for a read-only mount.
pub(super) fn pod(name: &str, host: &Host, source: &str, secret: Option<&str>) -> Value {
    let mut csi = json!({"driver": DRIVER, "volumeAttributes": {"source": source}});
    if let Some(name) = secret {
        csi["nodePublishSecretRef"] = json!({"name": name});
    }
    let mut pod = plain_pod(name, host);
    pod["spec"]["volumes"] = json!([{"name": "model", "csi": csi}]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "model", "mountPath": "/model"}]);
    pod
}

/// A pod that runs `reader.py` with its host's Python. No restart can hide a failed read.
pub(super) fn reader(name: &str, host: &Host) -> Value {
    let mut pod = pod(name, host, MODEL, Some("right"));
    pod["metadata"]["labels"]["app"] = json!("reader");
    let spec = &mut pod["spec"];
    spec["restartPolicy"] = json!("Never");
    spec["securityContext"] = json!({"fsGroup": 2000});
    spec["containers"][0]["command"] = json!(["/usr/bin/python3", "-c", include_str!("reader.py")]);
    for name in ["usr", "lib", "lib64"] {
        let path = Path::new("/").join(name);
        if path.exists() {
            let volumes = spec["volumes"].as_array_mut().unwrap();
            volumes.push(json!({"name": name, "hostPath": {"path": path}}));
            let mounts = spec["containers"][0]["volumeMounts"]
                .as_array_mut()
                .unwrap();
            mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
        }
    }
    pod
}
