//! Steps in which dfnode, a host or the pods end.

use dfnode_tests::files::sha256;
use dfnode_tests::kubernetes::wait_for;

use super::mounting::later_weights;
use super::site::Site;

/// Lists the folders and holds of volumes on a host.
const TRACES: &str = "ls -d /var/lib/kubelet/pods/*/volumes/*~csi/*/mount /var/lib/dfnode/volumes/* \
    /var/lib/dfnode/cache/hold.volume-* 2>/dev/null || true";

/// The readers also keep their version, although the hub has a later one.
pub(super) fn readers_outlive_a_kill_and_an_upgrade(site: &mut Site<'_>) {
    let cluster = &site.cluster;
    for host in site.hosts {
        cluster.on(host, "kill -KILL $(pgrep -f '^/usr/bin/dfnode (run|csi)')");
    }
    let pods = || cluster.run("kubectl get pods -l app.kubernetes.io/name=dfnode -o name");
    let old = pods();
    cluster.run("helm upgrade dfnode ./chart --reset-then-reuse-values --no-hooks --set config.cache-size=2G");
    cluster.run("kubectl rollout status daemonset/dfnode --timeout 5m");
    wait_for("the end of the old pods", || {
        pods().lines().all(|pod| !old.contains(pod))
    });

    for (name, _) in site.readers() {
        cluster.run(&format!("kubectl exec {name} -- kill -USR1 1"));
    }
    let logs = site.wait_for_readers("read ");
    assert_eq!(
        logs.matches(&site.digest).count(),
        2 * site.readers().len(),
        "{logs}"
    );
}

/// The host's other pods are deleted while it is off, so its driver does not see them go.
pub(super) fn a_pod_returns_after_a_reboot(site: &mut Site<'_>) {
    let host = &site.hosts[2];
    let traces = site.cluster.on(host, TRACES);
    for kind in ["/mount", "/dfnode/volumes/", "/hold."] {
        assert!(traces.contains(kind), "{traces}");
    }
    site.cluster.reboot(host, |cluster| {
        cluster.run("kubectl delete pods -l 'tested,app!=later'");
    });
    let mut read = String::new();
    wait_for("the pod's return", || {
        read = site
            .cluster
            .try_run("kubectl exec later -- sha256sum /model/model.safetensors")
            .stdout;
        !read.is_empty()
    });
    assert!(read.contains(&sha256(&later_weights())), "{read}");
}

pub(super) fn the_driver_stays_while_a_pod_needs_it(site: &mut Site<'_>) {
    for line in [
        "helm upgrade dfnode ./chart --reuse-values --set volumes.enabled=false",
        "helm uninstall dfnode",
    ] {
        let done = site.cluster.try_run(line);
        assert_eq!(done.code, Some(1), "{done:#?}");
        assert!(
            done.stderr.contains("pods: kube-system/later;"),
            "{done:#?}"
        );
    }
}

pub(super) fn the_last_pod_leaves_nothing(site: &mut Site<'_>) {
    site.cluster.run("kubectl delete pod later");
    for host in site.hosts {
        let mut shown = String::new();
        wait_for(&format!("the clean-up of {}", host.name()), || {
            let left = site.mounts(host) + &site.cluster.on(host, TRACES);
            if left != shown {
                eprint!("left on {}:\n{left}", host.name());
                shown = left;
            }
            shown.is_empty()
        });
    }
    site.cluster.run("helm uninstall dfnode");
    for host in site.hosts {
        wait_for("the removal of the driver's socket", || {
            site.cluster
                .on(host, "ls -A /var/lib/kubelet/plugins_registry")
                .is_empty()
        });
    }
}
