//! Steps in which a disk fills, a node hangs, or a server is down.

use std::time::Instant;

use dfnode_tests::kubernetes::wait_for;
use dfnode_tests::lab::Host;

use super::models::Pinned;
use super::site::{Site, metric, public_digests};
use super::uses::POD_PROXY;

/// Returns the size of the host's disk and its free space, in bytes.
pub(super) fn disk(site: &Site<'_>, host: &Host) -> (u64, u64) {
    let figures = site.cluster.on(host, "stat -f -c '%S %b %a' /var/lib");
    let mut figures = figures.split_whitespace();
    let [unit, all, free] = [(); 3].map(|()| figures.next().unwrap().parse::<u64>().unwrap());
    (all * unit, free * unit)
}

/// Fills the second host's disk so far that the kubelet would evict pods if the cache kept its size. It stays filled.
pub(super) fn the_cache_yields_to_other_writers(site: &mut Site<'_>) {
    let host = &site.hosts[1];
    let storage = site.registries.storage();
    let image = storage.image("test/large", storage.layers(1, &[12_000_000; 6]));
    for layer in &image.layers {
        let digest = &layer.blob.digest;
        let url = format!("{POD_PROXY}/v2/test/large/blobs/{digest}?ns=registry.test");
        site.cluster
            .run(&format!("kubectl exec peer-b -- wget -O /dev/null '{url}'"));
    }
    wait_for("a filled cache", || {
        metric(host, "cache_bytes") >= image.wire_bytes()
    });
    let (capacity, free) = disk(site, host);
    // The kubelet acts below 16%. Each step stays above that, and waits for the node.
    let percent = capacity / 100;
    let (mut written, total) = (0, free - 12 * percent);
    while written < total {
        let step = disk(site, host).1.saturating_sub(17 * percent);
        written = total.min(written + step);
        site.cluster
            .on(host, &format!("fallocate -l {written} /var/lib/others"));
        wait_for("the cache's retreat", || disk(site, host).1 >= 19 * percent);
    }
    let left = disk(site, host).1 / percent;
    eprintln!("others took all but 12% of the disk, and {left}% are free");
}

/// The kubelet has looked at the filled disk many times during the steps since.
pub(super) fn no_host_was_under_disk_pressure(site: &mut Site<'_>) {
    let events = site.cluster.run("kubectl get events -A");
    assert!(events.contains("NodeHasNoDiskPressure"), "{events}");
    for sign in ["NodeHasDiskPressure", "Evict", "FreeDiskSpaceFailed"] {
        assert!(!events.contains(sign), "{events}");
    }
    for host in site.hosts {
        site.cluster.wait_for_pod(host.name());
    }
}

pub(super) fn a_node_that_cannot_serve_is_bypassed(site: &mut Site<'_>) {
    let host = &site.hosts[0];
    site.signal(host, "run", "STOP");
    wait_for("the mirror's removal", || !site.has_mirror(host));
    site.signal(host, "run", "CONT");
    site.wait_until_serving();
}

/// Only the liveness probe can end this pull. Its delay is printed, and not judged, because it depends on the machine's
/// load; `a_hung_node_is_killed_within_seconds` checks the probe's timing.
pub(super) fn a_hung_node_delays_a_pull_briefly(site: &mut Site<'_>) {
    let host = &site.hosts[2];
    site.image("test/hung", 1000);
    site.freeze_mirror(host);
    let restarts = site.pods()[2].restarts();
    site.signal(host, "run", "STOP");
    let hung = Instant::now();
    site.cluster
        .create_pod("hung", host, "registry.test/test/hung");
    let mut pulled = Vec::new();
    wait_for("the pull", || {
        let events = "events --field-selector involvedObject.name=hung,reason=Pulled";
        pulled = site.cluster.list(events);
        !pulled.is_empty()
    });
    let delay = hung.elapsed();
    eprintln!("{delay:.1?} after the hang: {}", pulled[0]["message"]);
    site.thaw_mirror(host);
    wait_for("the node's restart", || {
        site.pods()[2].restarts() > restarts
    });
    site.wait_until_serving();
}

pub(super) fn pods_start_without_their_registry_and_hub(site: &mut Site<'_>) {
    let image = site.image("test/outage", 1_000_000);
    let [first, _, last] = site.hosts else {
        unreachable!()
    };
    site.freeze_mirror(first);
    site.cluster
        .create_pod("before", first, "docker.io/test/outage");
    let pinned = Pinned::on_all_hosts(site);
    site.cluster.wait_for_pod("before");
    site.thaw_mirror(first);
    // The node learns in the background that the registry wants no login for the image.
    wait_for("the node's notes", || {
        let public = public_digests(first);
        let parts = [&image.top, &image.config, &image.layers[1].blob];
        parts.iter().all(|part| public.contains(&part.digest))
    });
    site.registries.switch_off();
    let by_digest = format!("docker.io/test/outage@{}", image.top.digest);
    site.cluster.create_pod("during", last, &by_digest);
    if let Some(pinned) = pinned {
        pinned.roll_out(site);
    }
    site.cluster.wait_for_pod("during");
}
