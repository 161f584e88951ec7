//! Steps that use a healthy installation.

use std::fs;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::kubernetes::{idle_pod, wait_for};
use dfnode_tests::lab::Host;
use serde_json::{Value, json};

use super::site::{Site, api, metric};

/// The Service for pods.
pub(super) const POD_PROXY: &str = "http://dfnode-proxy.kube-system:65003";

pub(super) fn nodes_take_their_hosts_zones(site: &mut Site<'_>) {
    let wait_for_zone = |host: &Host, zone: &str| {
        wait_for(&format!("the zone {zone:?} on {}", host.name()), || {
            let status = serde_json::from_str::<Value>(&api(host, "api/v1/status"));
            status.is_ok_and(|status| status["zone"] == zone)
        });
    };
    // The third node runs without a label, and takes one that comes later.
    wait_for_zone(&site.hosts[2], "");
    site.cluster
        .run("kubectl label node peer-c topology.kubernetes.io/zone=west");
    for (host, zone) in site.hosts.iter().zip(["east", "east", "west"]) {
        wait_for_zone(host, zone);
    }
    let account = "--as system:serviceaccount:kube-system:dfnode";
    let may_list = site
        .cluster
        .try_run(&format!("kubectl auth can-i list nodes {account}"));
    assert_eq!(may_list.stdout, "no\n");
    site.wait_until_serving();
}

/// Leaves a pod on each host, which is named after it.
pub(super) fn three_pulls_cost_one_copy(site: &mut Site<'_>) {
    // A node that stalls for seconds on a busy machine is rightly bypassed. Without sharing, every attempt costs three.
    for attempt in 1..=3 {
        if cost_of_three_pods(site, &format!("test/app-{attempt}"), 5_000_000) < 120 {
            return;
        }
        site.cluster.run("kubectl delete pod peer-a peer-b peer-c");
        site.wait_until_serving();
    }
    panic!("the pulls were not shared");
}

/// Returns how much of the new layer the registry sent, in percent.
pub(super) fn cost_of_three_pods(site: &Site<'_>, repository: &str, bytes: usize) -> u64 {
    let image = site.image(repository, bytes);
    let (layer, name) = (&image.layers[1].blob, format!("token.test/{repository}"));
    let pods: Vec<_> = site
        .hosts
        .iter()
        .map(|host| idle_pod(host.name(), host, &name))
        .collect();
    site.cluster
        .create(&json!({"apiVersion": "v1", "kind": "List", "items": pods}));
    for host in site.hosts {
        site.cluster.wait_for_pod(host.name());
    }
    let requests = site.registries.requests().into_iter();
    let of_layer = requests.filter(|request| request.path.contains(layer.hex()));
    let sent: u64 = of_layer.map(|request| request.body_bytes).sum();
    let percent = sent * 100 / layer.bytes as u64;
    eprintln!("three pulls cost {percent}% of one copy");
    assert!(percent >= 100, "the registry's log lacks the layer");
    percent
}

pub(super) fn one_command_reports_on_all_hosts(site: &mut Site<'_>) {
    let mut page = String::new();
    // On a busy machine a host may be too slow once.
    wait_for("a good report", || {
        let doctor = "kubectl exec daemonset/dfnode -- dfnode doctor --all";
        let done = site.cluster.try_run(doctor);
        eprintln!("{}{}", done.stdout, done.stderr);
        page = done.stdout;
        done.code == Some(0)
    });
    for host in site.hosts {
        assert!(page.contains(host.name()));
    }
}

/// The pods see only the files of containerd, so `doctor` makes no test pull and at best says `note`.
pub(super) fn verdicts_follow_the_hosts_configuration(site: &mut Site<'_>) {
    let doctor = format!("kubectl exec {} -- dfnode doctor", site.pods()[0].name());
    for (edit, verdict, mark) in [
        ("s/certs.d/other.d/", "Not finished: containerd", "FAIL"),
        ("s/other.d/certs.d/", "Done: containerd", "note"),
    ] {
        let script = format!("sed -i {edit} /etc/containerd/config.toml");
        site.cluster.on(&site.hosts[0], &script);
        site.wait_for_verdict(0, verdict);
        wait_for(&format!("{mark} for containerd in `{doctor}`"), || {
            let page = site.cluster.try_run(&doctor).stdout;
            let is_marked = |line: &str| line.split_whitespace().take(2).eq([mark, "containerd"]);
            page.lines().any(is_marked)
        });
    }
}

/// The upgrade has given the pods containerd's socket.
pub(super) fn new_pods_make_a_test_pull(site: &mut Site<'_>) {
    for host in 0..site.hosts.len() {
        site.wait_for_verdict(host, "Tested: ");
    }
}

pub(super) fn the_socket_and_tmp_are_usable(site: &mut Site<'_>) {
    let host = &site.hosts[0];
    assert_eq!(site.cluster.on(host, "ls -A /run/dfnode"), "dfnode.sock\n");
    let status = format!("{} status --data /run/dfnode", dfnode_path());
    site.cluster.on(host, &status);
    fs::write(site.registries.site().join("file"), "content").unwrap();
    site.cluster
        .run("kubectl exec daemonset/dfnode -- dfnode get https://site.test/file -o /tmp/file");
}

pub(super) fn a_pod_reaches_only_named_upstreams(site: &mut Site<'_>) {
    let fetch = |url: &str| {
        let wget = format!("env http_proxy={POD_PROXY} wget -O /dev/null {url}");
        site.cluster
            .try_run(&format!("kubectl exec peer-b -- {wget}"))
    };
    wait_for("the Service", || {
        fetch("http://registry.test/v2/").code == Some(0)
    });
    let image = site.image("test/for-pods", 1_000_000);
    let layer = &image.layers[1].blob;
    let shared = || metric(&site.hosts[1], "proxy_shared_bytes_total");
    let mut expected = shared();
    let url = format!(
        "http://registry.test/v2/test/for-pods/blobs/{}",
        layer.digest
    );
    // A Service that chose any host would hardly choose the same one every time.
    for _ in 0..4 {
        fetch(&url).expect_success("a named upstream");
        expected += layer.bytes as u64;
    }
    wait_for("the count on the pod's own host", || shared() >= expected);

    // The same server answers for site.test. Even naming localhost does not open the host's loopback address.
    for url in [
        "http://site.test/v2/",
        "http://127.0.0.1:65002/metrics",
        "http://localhost:65002/metrics",
    ] {
        let done = fetch(url);
        assert!(done.stderr.contains(" 403 "), "{url}: {done:#?}");
    }
}

/// The registry has that image only under another name.
pub(super) fn a_pod_runs_a_shared_image(site: &mut Site<'_>) {
    let (image, folder) = (
        site.image("test/built", 1_000_000),
        site.lab.dir().join("built"),
    );
    site.registries.storage().export(&image, &folder);
    let name = site.cluster.run(&format!(
        "tar -c -C {} . | kubectl exec -i {} -c dfnode -- dfnode share --image team/app:1 -",
        folder.display(),
        site.pods()[0].name()
    ));
    assert_eq!(
        name.trim(),
        format!("dfnode.invalid/team/app:1@{}", image.top.digest)
    );
    site.cluster
        .create_pod("shared", &site.hosts[2], "dfnode.invalid/team/app:1");
    site.cluster.wait_for_pod("shared");
    site.cluster.run("kubectl delete pod shared");
    let url = "http://dfnode.invalid/v2/team/app/manifests/1";
    let wget = format!("kubectl exec peer-b -- env http_proxy={POD_PROXY} wget -O- {url}");
    let refused = site.cluster.try_run(&wget).stderr;
    assert!(refused.contains("403"), "{refused}");
    site.cluster
        .run("kubectl exec daemonset/dfnode -- dfnode unshare dfnode.invalid/team/app:1");
}
