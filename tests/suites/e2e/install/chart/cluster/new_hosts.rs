//! A host joins with the startup taint and without the cluster's DNS, is deleted, and returns with a broken dfnode.

use dfnode_testkit::skip::skip;
use dfnode_tests::kubernetes::{self, Kubernetes, idle_pod, wait_for};
use dfnode_tests::lab::{Host, Job, Lab, Shape};
use dfnode_tests::registries::{Registries, curl};
use dfnode_tests::sizes::full;
use serde_json::{Value, json};

use super::releases::{CHART, PACKAGES_FOLDER};
use super::site::{Site, metric};
use super::wishes::no_problem_is_shown;

const TAINT: &str = "startup-taint.cluster-autoscaler.kubernetes.io/dfnode";
const IMAGE: &str = "token.test/test/first";

#[test]
fn a_new_host_waits_for_its_dfnode() {
    if !full() {
        return skip("needs DFNODE_FULL=1");
    }
    let Some(_turn) = kubernetes::turn() else {
        return;
    };
    let mut lab = Lab::new(2, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let mut site = Site {
        cluster: Kubernetes::start(&lab, registries.storage()),
        registries,
        lab: &lab,
        hosts: lab.hosts(),
    };
    let _host_dns = site.cluster.start_host_dns(&site.hosts[1]);
    site.cluster.set_dns(false);
    the_first_pod_costs_no_layer(&mut site);
    the_node_finds_registries_as_its_host_does(&site);
    site.cluster.set_dns(true);
    a_deleted_host_is_no_problem(&mut site);
    a_broken_dfnode_keeps_no_host_from_working(&mut site);
}

/// Creates a pod that the scheduler puts on `host` as soon as it may.
fn create_waiting_pod(cluster: &Kubernetes<'_>, name: &str, host: &Host) {
    let mut pod = idle_pod(name, host, IMAGE);
    pod["spec"]["nodeName"] = Value::Null;
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": host.name()});
    cluster.create(&pod);
}

fn expect_start(cluster: &Kubernetes<'_>, pod: &str, reason: &str) {
    cluster.wait_for_pod(pod);
    let log = cluster.run("kubectl logs deployment/dfnode-untaint");
    assert!(log.contains(&format!("peer-b, because {reason}")), "{log}");
}

fn the_first_pod_costs_no_layer(site: &mut Site<'_>) {
    let [old, new] = site.hosts else {
        unreachable!()
    };
    let image = site.image("test/first", 2_000_000);
    let layer = &image.layers[1].blob;
    let registries = &site.registries;
    let sent = || -> u64 {
        let requests = registries.requests().into_iter();
        let of_layer = requests.filter(|request| request.path.contains(layer.hex()));
        of_layer.map(|request| request.body_bytes).sum()
    };
    site.cluster.on(
        new,
        &format!(
            "echo 'registerWithTaints: [{{key: {TAINT}, effect: NoSchedule}}]' >>/etc/kubelet.yaml"
        ),
    );
    let mut before = 0;
    site.cluster.reboot(new, |cluster| {
        cluster.run("kubectl delete node peer-b");
        cluster.run(&format!(
            "helm install dfnode {CHART} --set image.repository=registry.test/dfnode,image.tag=latest \
             --set minReadySeconds=0,livenessProbe.failureThreshold=1000,readinessProbe.periodSeconds=1 \
             --set startupTaint.enabled=true,startupTaint.deadline=1h"
        ));
        cluster.run("kubectl rollout status daemonset/dfnode --timeout 5m");
        cluster.create_pod("old", old, IMAGE);
        cluster.wait_for_pod("old");
        before = sent();
        create_waiting_pod(cluster, "first", new);
    });
    expect_start(&site.cluster, "first", "its dfnode is ready");
    assert!(
        before >= layer.bytes as u64,
        "the registry's log lacks the layer"
    );
    // The registry may send one byte to authorize the pull.
    assert!(sent() <= before + 1, "{} after {before}", sent());
}

/// The first image does not show this, because peers also serve it while its registry seems down.
fn the_node_finds_registries_as_its_host_does(site: &Site<'_>) {
    site.image("test/second", 1000);
    let mut pull = curl(&site.hosts[1]);
    pull.args([
        "--fail",
        "--header",
        "Accept: application/vnd.docker.distribution.manifest.v2+json",
    ]);
    pull.arg("http://127.0.0.1:65001/v2/test/second/manifests/latest?ns=registry.test");
    Job::new(pull).run().expect_success("a pull");
}

fn a_deleted_host_is_no_problem(site: &mut Site<'_>) {
    site.cluster
        .run("kubectl drain peer-b --ignore-daemonsets --force");
    site.cluster.run("kubectl delete node peer-b");
    // The lab lacks the controller that does this a minute later.
    site.cluster
        .run("kubectl delete pods --field-selector spec.nodeName=peer-b");
    wait_for("the host's goodbye", || {
        metric(&site.hosts[0], "peers") == 0
    });
    no_problem_is_shown(site);
}

fn a_broken_dfnode_keeps_no_host_from_working(site: &mut Site<'_>) {
    let (cluster, host) = (&mut site.cluster, &site.hosts[1]);
    cluster.on(host, PACKAGES_FOLDER);
    cluster.run(&format!(
        "helm upgrade dfnode {CHART} --reuse-values --no-hooks --set startupTaint.deadline=5s"
    ));
    cluster.run("kubectl rollout status deployment/dfnode-untaint --timeout 5m");
    cluster.reboot(host, |cluster| create_waiting_pod(cluster, "late", host));
    expect_start(cluster, "late", "the deadline has passed");
}
