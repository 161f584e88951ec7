//! Does a kubelet's work: runs the rendered pod on a lab host, with runc.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::engines::{Way, command, fresh_folder};
use dfnode_tests::lab::{Finished, Host, Job, Lab, Process};
use dfnode_tests::registries::curl;
use dfnode_tests::wait::wait_until;
use serde_json::{Value, json};

use super::helm::{Release, items, selects, text};

const ENTRYPOINT: &str = "/usr/bin/dfnode";

/// Starts the cluster's DNS on the source host. It knows the lab's names and the headless Service.
pub(super) fn start_dns(lab: &Lab, release: &Release) -> Process {
    let service = release.object("Service");
    assert_eq!(service["spec"]["clusterIP"], "None");
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
    assert!(selects(&service["spec"]["selector"], release.pod()));
    let [name, namespace] = ["name", "namespace"].map(|field| text(&service["metadata"][field]));
    let record =
        |name: &str, host: &Host| format!("--host-record={name}.svc.cluster.local,{}", host.v4());
    let mut dnsmasq = command(lab.source(), Way::Native, "dnsmasq");
    dnsmasq.args([
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--address=/#/",
    ]);
    dnsmasq.arg(record("kubernetes.default", lab.source()));
    for host in lab.hosts() {
        dnsmasq.arg(record(&format!("{name}.{namespace}"), host));
    }
    Process::start(&mut dnsmasq, &lab.dir().join("dnsmasq.log"))
}

/// A pod whose containers are killed on drop.
pub(super) struct Pod<'a> {
    host: &'a Host,
    release: &'a Release,
    dir: PathBuf,
    /// The name of each container, and its runc.
    containers: Vec<(&'a str, Process)>,
}

impl<'a> Pod<'a> {
    /// Starts the containers, and waits until their probes succeed.
    pub(super) fn start(lab: &Lab, host: &'a Host, release: &'a Release) -> Self {
        let spec = &release.pod()["spec"];
        assert_eq!(spec["hostNetwork"], true);
        assert!(spec["initContainers"].is_null());
        let dir = fresh_folder(host, "pod");
        fs::write(dir.join("resolv.conf"), resolver(lab, release)).unwrap();
        let mut pod = Self {
            host,
            release,
            dir,
            containers: Vec::new(),
        };
        for container in items(&spec["containers"]) {
            pod.run(container);
        }
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let get = &spec["containers"][0][probe]["httpGet"];
            wait_until(probe, || pod.get(get).code == Some(0));
        }
        pod
    }

    fn run(&mut self, container: &'a Value) {
        let name = text(&container["name"]);
        let bundle = self.dir.join(name);
        fs::create_dir_all(bundle.join("rootfs")).unwrap();
        fs::write(
            bundle.join("config.json"),
            self.runtime_spec(container).to_string(),
        )
        .unwrap();
        let mut runc = self.runc(&["run"], name);
        runc.arg("--bundle").arg(&bundle);
        self.containers
            .push((name, Process::start(&mut runc, &bundle.join("log"))));
    }

    /// Translates a container for runc. It gets no capabilities.
    fn runtime_spec(&self, container: &Value) -> Value {
        let (user, security) = (
            &self.release.pod()["spec"]["securityContext"],
            &container["securityContext"],
        );
        let mut args = vec![ENTRYPOINT];
        args.extend(items(&container["args"]).map(text));
        let env: Vec<_> = items(&container["env"])
            .map(|variable| self.variable(variable))
            .collect();
        let mut mounts = vec![
            json!({"destination": "/proc", "type": "proc", "source": "proc"}),
            json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs"}),
            bind(Path::new(dfnode_path()), ENTRYPOINT, true),
            bind(&self.dir.join("resolv.conf"), "/etc/resolv.conf", true),
        ];
        // Unlike the image's binary, the test build is linked dynamically.
        let libraries = ["/lib", "/lib64"]
            .into_iter()
            .filter(|path| Path::new(path).exists());
        mounts.extend(libraries.map(|path| bind(Path::new(path), path, true)));
        mounts.extend(items(&container["volumeMounts"]).map(|mount| {
            bind(
                &self.volume(&mount["name"]),
                text(&mount["mountPath"]),
                mount["readOnly"] == true,
            )
        }));
        json!({
            "ociVersion": "1.0.2",
            "root": {"path": "rootfs", "readonly": security["readOnlyRootFilesystem"]},
            "process": {
                "args": args,
                "env": env,
                "cwd": "/",
                "user": {"uid": user["runAsUser"], "gid": user["runAsGroup"]},
                "capabilities": {},
                "noNewPrivileges": security["allowPrivilegeEscalation"] == false,
            },
            "mounts": mounts,
            "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}]},
        })
    }

    fn variable(&self, variable: &Value) -> String {
        let name = text(&variable["name"]);
        if variable["valueFrom"]["fieldRef"]["fieldPath"] == "status.hostIP" {
            return format!("{name}={}", self.host.v4());
        }
        format!("{name}={}", text(&variable["value"]))
    }

    /// Prepares a volume, and returns its path on the host.
    fn volume(&self, name: &Value) -> PathBuf {
        let mut volumes = items(&self.release.pod()["spec"]["volumes"]);
        let volume = volumes.find(|volume| volume["name"] == *name).unwrap();
        if let Some(path) = volume["hostPath"]["path"].as_str() {
            assert_eq!(volume["hostPath"]["type"], "DirectoryOrCreate");
            shell(self.host, &format!("mkdir -p {path}"));
            return path.into();
        }
        let folder = fresh_folder(self.host, "volume");
        let mode = volume["projected"]["defaultMode"].as_u64().unwrap();
        for source in items(&volume["projected"]["sources"]) {
            for (file, content) in projected(self.release, source) {
                fs::write(folder.join(file), content).unwrap();
                let mode = Permissions::from_mode(mode.try_into().unwrap());
                fs::set_permissions(folder.join(file), mode).unwrap();
            }
        }
        folder
    }

    fn runc(&self, args: &[&str], container: &str) -> Command {
        // The id names a control group, so it must be unique on the machine.
        let pod = self.dir.file_name().unwrap().display();
        let mut runc = command(self.host, Way::Native, "runc");
        runc.args(args)
            .arg(format!("dfnode-{}-{pod}-{container}", std::process::id()));
        runc
    }

    fn get(&self, get: &Value) -> Finished {
        let url = format!(
            "http://{}:{}{}",
            text(&get["host"]),
            get["port"],
            text(&get["path"])
        );
        let mut curl = curl(self.host);
        curl.args(["--fail", &url]);
        Job::new(curl).run()
    }

    /// Reads a metric from the pod's address and the Service's port, as Prometheus does.
    pub(super) fn metric(&self, name: &str) -> u64 {
        let endpoint = &self.release.object("ServiceMonitor")["spec"]["endpoints"][0];
        let mut ports = items(&self.release.object("Service")["spec"]["ports"]);
        let port = ports.find(|port| port["name"] == endpoint["port"]).unwrap();
        let got = self
            .get(&json!({"host": self.host.v4(), "port": port["port"], "path": endpoint["path"]}));
        let prefix = format!("dfnode_{name} ");
        let mut lines = got.expect_success("metrics").stdout.lines();
        lines
            .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
            .unwrap_or(0)
    }

    /// Runs `dfnode COMMAND` in the node's container, as `kubectl exec` does.
    pub(super) fn exec(&self, command: &str) -> Finished {
        let mut runc = self.runc(&["exec"], "dfnode");
        runc.args([ENTRYPOINT, command]);
        Job::new(runc).run()
    }

    pub(super) fn signal(&self, container: &str, signal: &str) {
        let mut runc = self.runc(&["kill"], container);
        runc.arg(signal);
        Job::new(runc).run().expect_success("runc kill");
    }

    /// Sends SIGTERM to all containers, and expects them to end well. Returns their logs.
    pub(super) fn delete(mut self) -> String {
        for (name, _) in &self.containers {
            self.signal(name, "TERM");
        }
        for (name, runc) in &mut self.containers {
            wait_until("the container's exit", || !runc.is_running());
            assert!(runc.wait().success(), "{name} failed");
        }
        self.logs()
    }

    pub(super) fn logs(&self) -> String {
        self.containers.iter().map(|(_, runc)| runc.log()).collect()
    }
}

impl Drop for Pod<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the pod on {}:\n{}", self.host.name(), self.logs());
        }
        // In reverse, so that `mirror` does not see the node die.
        for (name, _) in self.containers.iter().rev() {
            Job::new(self.runc(&["delete", "--force"], name)).run();
        }
    }
}

/// Returns the pod's resolv.conf.
fn resolver(lab: &Lab, release: &Release) -> String {
    let spec = &release.pod()["spec"];
    assert_eq!(spec["dnsPolicy"], "ClusterFirstWithHostNet");
    let namespace = text(&release.object("DaemonSet")["metadata"]["namespace"]);
    let mut file = format!(
        "nameserver {}\nsearch {namespace}.svc.cluster.local svc.cluster.local cluster.local\n",
        lab.source().v4()
    );
    for option in items(&spec["dnsConfig"]["options"]) {
        writeln!(
            file,
            "options {}:{}",
            text(&option["name"]),
            text(&option["value"])
        )
        .unwrap();
    }
    file
}

/// Returns the name and content of each file from one source of a projected volume.
fn projected<'a>(release: &'a Release, source: &'a Value) -> Vec<(&'a str, &'a str)> {
    if let Some(wanted) = source.get("secret") {
        let secret = release.object("Secret");
        assert_eq!(wanted["name"], secret["metadata"]["name"]);
        let file = |item: &'a Value| {
            (
                text(&item["path"]),
                text(&secret["stringData"][text(&item["key"])]),
            )
        };
        return items(&wanted["items"]).map(file).collect();
    }
    let map = release.object("ConfigMap");
    assert_eq!(source["configMap"]["name"], map["metadata"]["name"]);
    let files = map["data"].as_object().unwrap().iter();
    files
        .map(|(name, content)| (name.as_str(), text(content)))
        .collect()
}

fn bind(source: &Path, destination: &str, is_read_only: bool) -> Value {
    let access = if is_read_only { "ro" } else { "rw" };
    json!({"type": "bind", "source": source, "destination": destination, "options": ["rbind", access]})
}

/// Runs a script on `host`, and returns its output.
pub(super) fn shell(host: &Host, script: &str) -> String {
    let mut sh = command(host, Way::Native, "sh");
    sh.args(["-ec", script]);
    Job::new(sh).run().expect_success(script).stdout.clone()
}
