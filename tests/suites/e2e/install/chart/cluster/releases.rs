//! Steps that install, upgrade and uninstall the chart.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::engines::cri;
use dfnode_tests::kubernetes::wait_for;
use dfnode_tests::lab::{Host, Job, SOURCE_NAME};
use dfnode_tests::stores::ENDPOINT;
use serde_json::json;

use super::site::Site;

pub(super) const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/dfnode");
const UPGRADE: &str = "helm upgrade dfnode ./chart";
const SOCKET: &str = "/run/containerd/containerd.sock";

/// One registry has a folder of its own before the installation.
const OWN_REGISTRY: &str = r#"
mkdir /etc/containerd/certs.d/token.test
echo 'server = "https://token.test"' >/etc/containerd/certs.d/token.test/hosts.toml
"#;
/// The data folder as the package's service leaves it.
pub(super) const PACKAGES_FOLDER: &str = "
umask 077
mkdir -p /var/lib/dfnode/cache
touch /var/lib/dfnode/cache/lock
chmod 711 /var/lib/dfnode
chown -R 999:999 /var/lib/dfnode
";

/// The names and contents of everything in containerd's configuration folder.
fn host_files(site: &Site<'_>, host: &Host) -> String {
    let list = "cd /etc/containerd; find | sort; grep -rn '' | sort";
    site.cluster.on(host, list)
}

pub(super) fn install(site: &mut Site<'_>) {
    let cluster = &site.cluster;
    for host in site.hosts {
        cluster.on(host, OWN_REGISTRY);
        fs::write(host.dir().join("files"), host_files(site, host)).unwrap();
    }
    cluster.on(&site.hosts[2], PACKAGES_FOLDER);
    cluster.run("kubectl label node peer-a peer-b topology.kubernetes.io/zone=east");
    let mut copy = Command::new("cp");
    copy.args(["-r", CHART]).arg(cluster.dir().join("chart"));
    Job::new(copy).run().expect_success("cp");
    let values = json!({
        "image": {"repository": "registry.test/dfnode", "tag": "latest"},
        "config": {"cache-size": "200M", "hub-upstream": ENDPOINT},
        "podProxy": {"upstreams": ["registry.test", "localhost", SOURCE_NAME]},
        "minReadySeconds": 0,
        // Until the upgrade no node is restarted, however busy the machine is.
        "livenessProbe": {"failureThreshold": 1000},
        "readinessProbe": {"periodSeconds": 2},
    });
    fs::write(cluster.dir().join("values.json"), values.to_string()).unwrap();
    let notes = cluster.run("helm install dfnode ./chart -f values.json");
    for command in ["-- dfnode doctor --all", "--reset-then-reuse-values"] {
        assert!(notes.contains(command), "{notes}");
    }
}

pub(super) fn a_packages_folder_gets_a_remedy(site: &mut Site<'_>) {
    let remedy = "chown -R 0 /var/lib/dfnode";
    wait_for("the remedy", || {
        site.pods()[2].last_error().contains(remedy)
    });
    // Without a node there is no mirror, and the probe says so.
    wait_for("the mirror's failed probe", || {
        let events = site.cluster.run(&format!(
            "kubectl events --for pod/{}",
            site.pods()[2].name()
        ));
        events.contains("The mirror is not written yet")
    });
    site.cluster.on(&site.hosts[2], remedy);
    // This saves the wait for the next restart.
    let delete = format!("kubectl delete pod {}", site.pods()[2].name());
    site.cluster.run(&delete);
    site.wait_until_serving();
}

pub(super) fn an_upgrade_that_loses_values_is_refused(site: &mut Site<'_>) {
    let upgrade = format!("{UPGRADE} --set config.cache-size=1G");
    let done = site.cluster.try_run(&upgrade);
    assert_eq!(done.code, Some(1), "{done:#?}");
    assert!(
        done.stderr.contains("--reset-then-reuse-values"),
        "{done:#?}"
    );
}

pub(super) fn a_dry_run_advises_no_new_key(site: &mut Site<'_>) {
    let dry_run = format!("{UPGRADE} --reuse-values --dry-run=client");
    let shown = site.cluster.run(&dry_run);
    assert!(shown.contains("kind: DaemonSet"), "{shown}");
    for new_key in ["key new", "kind: Secret"] {
        assert!(!shown.contains(new_key), "{shown}");
    }
}

pub(super) fn a_typo_spares_the_old_pods(site: &mut Site<'_>) {
    site.cluster
        .run("kubectl rollout status daemonset/dfnode --timeout 5m");
    let revisions = || site.cluster.list("controllerrevisions").len();
    let before = revisions();
    let typos = "--set config.cache-sise=1G,config.cache-ttl=soon,cluster.settings.max-aje=1s";
    let upgrade = format!("{UPGRADE} --reset-then-reuse-values {typos}");
    let done = site.cluster.try_run(&upgrade);
    assert_eq!(done.code, Some(1), "{done:#?}");
    for named in ["cache-sise", "soon", "max-aje"] {
        assert!(done.stderr.contains(named), "{done:#?}");
    }
    assert_eq!(revisions(), before);
}

/// Upgrades to the chart's own probes.
pub(super) fn no_pull_fails_during_an_upgrade(site: &mut Site<'_>) {
    let key = || site.cluster.list("secrets -l app.kubernetes.io/name")[0]["data"].clone();
    let (old_key, old_pods) = (key(), site.pods());
    let upgrade = format!(
        "{UPGRADE} --reset-values --set image.repository=registry.test/dfnode,image.tag=latest \
         --set config.cache-size=300M,minReadySeconds=0,readinessProbe.periodSeconds=2 \
         --set config.hub-upstream={ENDPOINT} --set 'podProxy.upstreams[0]={SOURCE_NAME}' \
         --set containerd.socket={SOCKET}"
    );
    let mut pulls = 0;
    thread::scope(|scope| {
        let cluster = &site.cluster;
        let update = scope.spawn(|| {
            cluster.run(&upgrade);
            cluster.run("kubectl rollout status daemonset/dfnode --timeout 5m");
        });
        while !update.is_finished() {
            let repository = format!("test/update-{pulls}");
            let image = site.image(&repository, 10_000);
            let registry = ["registry.test", "token.test", "docker.io"][pulls % 3];
            let name = format!("{registry}/{repository}:latest");
            for host in site.hosts {
                let pulled = cri::pull(host, Path::new(SOCKET), &name, None);
                assert_eq!(pulled.unwrap(), image.id());
            }
            pulls += 1;
            thread::sleep(Duration::from_millis(500));
        }
    });
    eprintln!("each host pulled {pulls} images during the upgrade");
    site.wait_until_serving();
    for (old, new) in old_pods.iter().zip(site.pods()) {
        assert_ne!(old.name(), new.name());
    }
    assert_eq!(key(), old_key);
}

pub(super) fn uninstalling_restores_the_hosts(site: &mut Site<'_>) {
    site.cluster.run("helm uninstall dfnode");
    wait_for("the end of the pods", || {
        let pods = "pods -l app.kubernetes.io/name=dfnode";
        site.cluster.list(pods).is_empty()
    });
    for host in site.hosts {
        let before = fs::read_to_string(host.dir().join("files")).unwrap();
        assert_eq!(host_files(site, host), before);
    }
    let kinds = "secrets,services,serviceaccounts,clusterroles,clusterrolebindings";
    let left = site.cluster.run(&format!(
        "kubectl get {kinds} -l app.kubernetes.io/name -o name"
    ));
    assert_eq!(left, "secret/dfnode-key\n");
}
