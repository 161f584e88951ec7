//! The chart's defaults on disks that are as full as the kubelet likes them.

use dfnode_testkit::skip::skip;
use dfnode_tests::kubernetes::{self, Kubernetes, wait_for};
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::registries::Registries;
use dfnode_tests::sizes::full;

use super::faults::{disk, no_host_was_under_disk_pressure};
use super::releases::CHART;
use super::site::{Site, metric};
use super::uses::cost_of_three_pods;

const DISK_BYTES: usize = 1000 << 20;

/// Fills every disk to so many thousandths.
fn fill(site: &Site<'_>, permille: u64) {
    for host in site.hosts {
        let (capacity, free) = disk(site, host);
        let more = free - capacity * (1000 - permille) / 1000;
        site.cluster.on(
            host,
            &format!("fallocate -l {more} /var/lib/others-{permille}"),
        );
    }
}

fn expect_health(site: &Site<'_>) {
    for command in ["doctor --all", "status --all --check"] {
        wait_for(command, || {
            let done = site.cluster.try_run(&format!(
                "kubectl exec daemonset/dfnode -- dfnode {command}"
            ));
            eprintln!("{}{}", done.stdout, done.stderr);
            done.code == Some(0)
        });
    }
}

#[test]
fn hosts_with_full_disks_share_their_pulls() {
    if !full() {
        return skip("needs DFNODE_FULL=1");
    }
    let Some(_turn) = kubernetes::turn() else {
        return;
    };
    let mut lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let mut site = Site {
        cluster: Kubernetes::start_with_disks(&lab, registries.storage(), DISK_BYTES as u64),
        registries,
        lab: &lab,
        hosts: lab.hosts(),
    };
    site.cluster.run(&format!(
        "helm install dfnode {CHART} --wait --set image.repository=registry.test/dfnode,image.tag=latest"
    ));
    site.wait_until_serving();
    // The hosts get the layer with the shell first, so that each further image has exactly its own size.
    let delete = "kubectl delete pod peer-a peer-b peer-c";
    cost_of_three_pods(&site, "test/shell", 100_000);
    site.cluster.run(delete);
    let percent = usize::try_from(disk(&site, &site.hosts[0]).0 / 100).unwrap();
    let wait_for_empty_caches = |site: &Site<'_>| {
        wait_for("the idle files' eviction", || {
            site.hosts
                .iter()
                .all(|host| metric(host, "cache_bytes") == 0)
        });
    };

    fill(&site, 820);
    eprintln!("with disks that are 82% full:");
    assert!(cost_of_three_pods(&site, "test/first", percent) <= 110);
    expect_health(&site);
    wait_for_empty_caches(&site);
    no_host_was_under_disk_pressure(&mut site);
    site.cluster.run(delete);

    fill(&site, 845);
    expect_health(&site);
    // containerd keeps an image twice, so a larger one would cause disk pressure even without dfnode.
    eprintln!("with disks that are 84.5% full:");
    cost_of_three_pods(&site, "test/second", percent / 6);
}
