//! Test pulls by real engines with their default files and sockets, on a host that reaches no registry.

use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::engines::{self, Way, command};
use dfnode_tests::lab::{Host, Process, share_turn};

use super::{expect_of, lab, shell};

const PULLED: &str = "came through the node";
const STALE: &str = "restart";

fn doctor(host: &Host) -> Command {
    let mut doctor = command(host, Way::Native, dfnode_path());
    doctor.arg("doctor");
    doctor
}

/// Starts a daemon and waits until the command `ready` succeeds.
fn start(host: &Host, name: &str, words: &[&str], ready: &str) -> Process {
    let mut daemon = command(host, Way::Settings, words[0]);
    let process = Process::start(
        daemon.args(&words[1..]),
        &host.dir().join(format!("{name}.log")),
    );
    shell(
        host,
        &format!("until {ready} >/dev/null 2>&1; do sleep 0.1; done"),
    );
    process
}

fn start_node(host: &Host) -> Process {
    start(
        host,
        "dfnode",
        &[dfnode_path(), "run", "--no-mdns"],
        "$1 status",
    )
}

fn start_engines(host: &Host) -> [Process; 2] {
    let containerd = start(
        host,
        "containerd",
        &["containerd"],
        "ctr --connect-timeout 200ms version",
    );
    let dockerd = ["dockerd", "--bridge=none", "--iptables=false"];
    [
        start(host, "dockerd", &dockerd, "docker version"),
        containerd,
    ]
}

#[test]
fn only_a_real_pull_makes_engines_green() {
    let Some(_turn) = share_turn(&[&engines::PROGRAMS[..], &["setpriv"]].concat()) else {
        return;
    };
    let lab = lab(1);
    let host = &lab.hosts()[0];
    let all =
        |status, words| ["docker", "containerd", "podman"].map(|engine| (status, engine, words));
    shell(
        host,
        "mkdir -p /etc/containerd; echo 'version = 2' > /etc/containerd/config.toml",
    );
    let _node = start_node(host);
    let engines = start_engines(host);
    let lines = [
        ("fail", "docker", "dfnode setup"),
        ("note", "containerd", "only docker uses it"),
        ("note", "podman", "no images"),
    ];
    expect_of(|| doctor(host), &lines);

    shell(
        host,
        "$1 ca install; for engine in docker containerd podman; do $1 setup $engine --write || true; done",
    );
    let lines = [
        ("fail", "docker", STALE),
        ("fail", "containerd", STALE),
        ("ok", "podman", PULLED),
    ];
    expect_of(|| doctor(host), &lines);

    drop(engines);
    let _engines = start_engines(host);
    expect_of(
        || doctor(host),
        &[&all("ok", PULLED)[..], &[("ok", "containerd", "by CRI")]].concat(),
    );
    let left = shell(
        host,
        "docker images -aq; podman images -aq; ctr -n k8s.io images ls -q",
    );
    assert_eq!(left, "");

    // Only the pull reveals this fault.
    shell(
        host,
        r#"echo '{"default": [{"type": "reject"}]}' > /etc/containers/policy.json"#,
    );
    expect_of(|| doctor(host), &[("fail", "podman", "rejected by policy")]);

    shell(host, "touch /run/doctor; mount --bind $1 /run/doctor");
    let as_nobody = || {
        let mut doctor = command(host, Way::Native, "setpriv");
        doctor.args([
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            "/run/doctor",
            "doctor",
        ]);
        doctor
    };
    let lines = [
        ("ok", "ca", "trusts it"),
        ("note", "docker", "sudo"),
        ("note", "containerd", "sudo"),
    ];
    expect_of(as_nobody, &lines);

    shell(
        host,
        "rm /usr/local/share/ca-certificates/dfnode.crt; update-ca-certificates",
    );
    let lines = [
        ("fail", "ca", "does not trust"),
        ("fail", "podman", ""),
        ("fail", "docker", ""),
    ];
    expect_of(|| doctor(host), &lines);
}

#[test]
fn hub_mirror_and_ctr_pull_without_registry() {
    let Some(_turn) = share_turn(&engines::PROGRAMS) else {
        return;
    };
    let lab = lab(1);
    let host = &lab.hosts()[0];
    let _node = start_node(host);
    let script = r#"
        mkdir -p /etc/containerd; echo 'disabled_plugins = ["cri"]' > /etc/containerd/config.toml
        $1 setup docker --mode mirror --write || true
        $1 setup containerd --write || true"#;
    shell(host, script);
    let _engines = start_engines(host);
    shell(host, "rm $(command -v podman)");
    expect_of(|| doctor(host), &[("ok", "docker", "Docker Hub")]);
    // A containerd without CRI is an engine of its own only where there is no docker.
    shell(host, "rm $(command -v dockerd)");
    expect_of(|| doctor(host), &[("ok", "containerd", "ctr images pull")]);
}
