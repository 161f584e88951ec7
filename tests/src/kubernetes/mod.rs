//! A real Kubernetes in a lab. The source's host is its hub, and the other hosts run containerd, a kubelet and kube-proxy.
//!
//! Pods reach their own host and Services, but not the pods of other hosts.

mod control_plane;
mod groups;
mod images;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use dfnode_testkit::skip::skip_unless_ci;
use serde_json::{Value, json};

use self::groups::Groups;
pub use self::images::store_dfnode;
use crate::binary::tools_folder;
use crate::engines::{Way, command};
use crate::lab::{Finished, Host, Job, Lab, Process, Turn, share_turn};
use crate::registries::image::Layer;
use crate::registries::{self, Image, Storage};

/// The programs from Debian.
#[rustfmt::skip]
const PROGRAMS: [&str; 11] = [
    "containerd", "runc", "iptables", "conntrack", "busybox", "mkfs.ext4", "setpriv", "unshare", "strip", "openssl", "curl",
];
/// The programs that `.ci/chart-tools` installs.
#[rustfmt::skip]
const TOOLS: [&str; 10] = [
    "bin/etcd", "bin/kube-apiserver", "bin/kube-controller-manager", "bin/kube-scheduler", "bin/coredns",
    "bin/kubelet", "bin/kube-proxy", "bin/kubectl", "bin/helm", "lib/cni/bridge",
];
/// The limit for any one step. A busy machine makes a cluster many times slower.
const TIMEOUT: Duration = Duration::from_mins(6);
/// A host's disk is small, so that a test can fill it.
const DISK_BYTES: u64 = 600 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Like [`share_turn`], for a test that needs Kubernetes and the registries.
pub fn turn() -> Option<Turn> {
    if TOOLS.iter().any(|tool| !tools().join(tool).exists()) {
        skip_unless_ci("needs the tools that .ci/chart-tools installs");
        return None;
    }
    share_turn(&[&PROGRAMS[..], &registries::PROGRAMS].concat())
}

fn tools() -> PathBuf {
    tools_folder().join("kubernetes")
}

/// Waits until `ready` or panics. It asks seldom, because each question starts a large program.
pub fn wait_for(what: &str, mut ready: impl FnMut() -> bool) {
    let give_up = Instant::now() + TIMEOUT;
    while !ready() {
        assert!(
            Instant::now() < give_up,
            "{what} did not happen in {TIMEOUT:?}"
        );
        thread::sleep(POLL_INTERVAL);
    }
}

/// Runs the cluster's programs in its folder.
struct Programs {
    dir: PathBuf,
    hub: Ipv4Addr,
}

impl Programs {
    /// A line of shell on `host`. The kernel kills it when the calling thread ends, even if the test is killed.
    fn command(&self, host: &Host, line: &str) -> Command {
        let mut shell = command(host, Way::Native, "setpriv");
        let (dir, tools, hub) = (self.dir.display(), tools(), self.hub);
        let script = format!(
            "cd '{dir}'; export TOOLS='{}' HUB={hub} KUBECONFIG=$PWD/kubeconfig; PATH=$TOOLS/bin:$PATH; exec {line}",
            tools.display()
        );
        shell.args(["--pdeathsig", "KILL", "sh", "-ec", &script, "sh"]);
        shell
    }

    fn start(&self, host: &Host, line: &str) -> Process {
        let log = format!("{}.log", line.split(' ').next().unwrap());
        Process::start(&mut self.command(host, line), &self.dir.join(log))
    }
}

/// A running cluster, whose default namespace is `kube-system`. Dropping it ends all its processes.
pub struct Kubernetes<'lab> {
    lab: &'lab Lab,
    programs: Programs,
    busybox: Layer,
    dns: Option<Process>,
    _control_plane: Vec<Process>,
    /// The running hosts, by name. The process is dropped first, which empties its groups.
    hosts: BTreeMap<&'lab str, (Process, Groups)>,
}

impl<'lab> Kubernetes<'lab> {
    /// Starts the cluster on a lab with registries, and stores the image `dfnode` there.
    pub fn start(lab: &'lab Lab, storage: &Storage) -> Self {
        Self::start_with_disks(lab, storage, DISK_BYTES)
    }

    /// Like [`start`](Self::start), with disks of that size. Only their used parts take space.
    pub fn start_with_disks(lab: &'lab Lab, storage: &Storage, disk_bytes: u64) -> Self {
        let (hub, dir) = (lab.source(), lab.dir().join("kubernetes"));
        fs::create_dir(&dir).unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/src/kubernetes/host.sh");
        fs::copy(script, dir.join("host.sh")).unwrap();
        let programs = Programs { dir, hub: hub.v4() };
        let mut hosts = BTreeMap::new();
        for host in lab.hosts() {
            prepare_host(lab, host, disk_bytes);
            hosts.insert(host.name(), start_host(&programs, lab, host));
        }
        let mut busybox = None;
        let control_plane = control_plane::start(&programs, hub, || {
            busybox = Some(images::store(storage, &programs.dir));
        });
        let mut cluster = Self {
            lab,
            programs,
            busybox: busybox.unwrap(),
            dns: None,
            _control_plane: control_plane,
            hosts,
        };
        cluster.set_dns(true);
        wait_for("the hosts' registration", || {
            for (host, _) in cluster.hosts.values_mut() {
                assert!(host.is_running(), "a host has ended: {}", host.log());
            }
            let ready = cluster.try_run("kubectl get nodes").stdout;
            ready.matches(" Ready ").count() == lab.hosts().len()
        });
        wait_for("the default account", || {
            cluster.try_run("kubectl get serviceaccount default").code == Some(0)
        });
        cluster
    }

    /// The folder in which [`run`](Self::run) works.
    pub fn dir(&self) -> &Path {
        &self.programs.dir
    }

    /// Starts or kills the cluster's DNS.
    pub fn set_dns(&mut self, is_on: bool) {
        let start = || self.programs.start(self.lab.source(), control_plane::DNS);
        self.dns = is_on.then(start);
    }

    /// Moves the registries' names from the `/etc/hosts` of `host` to a name server on its loopback address.
    pub fn start_host_dns(&self, host: &Host) -> Process {
        self.on(
            host,
            r"cd /etc; cp hosts names; grep -v '\.test$' names >hosts
            echo nameserver 127.0.0.53 >resolv.conf
            printf '. {\nbind 127.0.0.53\nhosts /etc/names\n}\n' >Corefile",
        );
        let mut server = self.programs.command(host, "coredns -conf /etc/Corefile");
        Process::start(&mut server, &host.dir().join("coredns.log"))
    }

    /// Kills all processes of `host`, which ends its mounts, and starts it again with its disk after `meanwhile`.
    pub fn reboot(&mut self, host: &'lab Host, meanwhile: impl FnOnce(&Self)) {
        self.hosts.remove(host.name());
        let log = host.dir().join("kubelet.log");
        fs::rename(&log, log.with_extension("old")).unwrap();
        meanwhile(self);
        let (mut process, groups) = start_host(&self.programs, self.lab, host);
        wait_for("the kubelet's start", || {
            log.exists() || !process.is_running()
        });
        assert!(process.is_running(), "a host has ended: {}", process.log());
        self.hosts.insert(host.name(), (process, groups));
    }

    /// Runs one command, such as `kubectl …` or `helm …`, on the hub. The shell splits its words.
    pub fn try_run(&self, line: &str) -> Finished {
        let command = self.programs.command(self.lab.source(), line);
        Job::new(command).within(TIMEOUT).run()
    }

    /// Like [`try_run`](Self::try_run), but expects success and returns the output.
    pub fn run(&self, line: &str) -> String {
        self.try_run(line).expect_success(line).stdout.clone()
    }

    /// Returns the objects that `kubectl get` lists for `words`.
    pub fn list(&self, words: &str) -> Vec<Value> {
        let mut listed = Value::Null;
        wait_for(&format!("kubectl get {words}"), || {
            let done = self.try_run(&format!("kubectl get {words} -o json"));
            listed = serde_json::from_str(&done.stdout).unwrap_or_default();
            done.code == Some(0)
        });
        serde_json::from_value(listed["items"].take()).unwrap()
    }

    /// Runs a script among the processes and mounts of `host`, and returns its output.
    pub fn on(&self, host: &Host, script: &str) -> String {
        let mut shell = Command::new("nsenter");
        shell
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        shell.args(["--all", "--target", &first_pid(host), "sh", "-ec", script]);
        let done = Job::new(shell).within(TIMEOUT).run();
        done.expect_success(script).stdout.clone()
    }

    /// Stores an image with a shell and a layer of `bytes` that no other image has.
    pub fn image(&self, storage: &Storage, repository: &str, bytes: usize) -> Image {
        let seed = repository.bytes().fold(0, |seed, byte| {
            (seed * 257 + u64::from(byte)) % 1_000_000_007
        });
        let mut layers = vec![self.busybox.clone()];
        layers.extend(storage.layers(seed, &[bytes]));
        let sleep = json!({"Env": ["PATH=/bin"], "Cmd": ["sleep", "1000000"]});
        storage.image_running(repository, layers, &sleep)
    }

    /// Creates an [`idle_pod`].
    pub fn create_pod(&self, name: &str, host: &Host, image: &str) {
        self.create(&idle_pod(name, host, image));
    }

    /// Creates an object from its manifest.
    pub fn create(&self, object: &Value) {
        self.run(&format!("kubectl create -f - <<'END'\n{object}\nEND"));
    }

    /// Waits until the pod runs.
    pub fn wait_for_pod(&self, name: &str) {
        let seconds = TIMEOUT.as_secs() - 10;
        self.run(&format!(
            "kubectl wait --for condition=Ready --timeout {seconds}s pod/{name}"
        ));
    }
}

/// Returns the manifest of an idle pod without any privilege on `host`.
pub fn idle_pod(name: &str, host: &Host, image: &str) -> Value {
    let security = json!({"runAsUser": 65534, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "nodeName": host.name(),
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
            "containers": [{"name": "idle", "image": image, "imagePullPolicy": "IfNotPresent", "securityContext": security}],
        },
    })
}

/// The pid of the host's first process.
fn first_pid(host: &Host) -> String {
    let line = fs::read_to_string(host.dir().join("init.pid")).unwrap();
    line.trim().to_owned()
}

/// Returns the folder in which this machine sees the files of `host`.
pub fn root_of(host: &Host) -> PathBuf {
    format!("/proc/{}/root", first_pid(host)).into()
}

/// The number of the host's network of pods.
fn number_of(lab: &Lab, host: &Host) -> usize {
    let mut hosts = lab.hosts().iter();
    1 + hosts.position(|other| other.name() == host.name()).unwrap()
}

fn prepare_host(lab: &Lab, host: &Host, disk_bytes: u64) {
    let (number, address, disk) = (number_of(lab, host), host.v4(), host.dir().join("disk"));
    // For the responses of DNS.
    lab.source()
        .configure(&format!("ip route add 10.244.{number}.0/24 via {address}"));
    fs::File::create(&disk)
        .unwrap()
        .set_len(disk_bytes)
        .unwrap();
    let mut format = command(host, Way::Native, "mkfs.ext4");
    format
        .args(["-q", "-m", "0", "-O", "^has_journal"])
        .arg(disk);
    Job::new(format).run().expect_success("mkfs.ext4");
}

fn start_host(programs: &Programs, lab: &Lab, host: &Host) -> (Process, Groups) {
    let groups = Groups::create(host.name());
    let mut script = programs.command(host, r#"bash host.sh "$PWD" "$@""#);
    script.arg(host.dir());
    script.args([number_of(lab, host).to_string(), host.v4().to_string()]);
    script.args(groups.paths());
    let process = Process::start(&mut script, &host.dir().join("host.log"));
    (process, groups)
}

impl Drop for Kubernetes<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        for words in [
            "get nodes,pods -o wide",
            "get events -A --sort-by .lastTimestamp",
            "logs -l app.kubernetes.io/name --all-containers --prefix --ignore-errors --tail 30",
        ] {
            let done = self.try_run(&format!("timeout 30 kubectl {words}"));
            eprintln!("kubectl {words}:\n{}{}", done.stdout, done.stderr);
        }
    }
}
