//! Steps in which pods ask for volumes.

use std::thread;
use std::time::{Duration, Instant};

use dfnode_tests::checks::{ONE_COPY, as_float};
use dfnode_tests::files::{noise, sha256};
use dfnode_tests::lab::Host;
use dfnode_tests::stores::SECRET_WITHOUT_RIGHTS;
use serde_json::{Value, json};

use super::site::{MODEL, Site, plain_pod, pod, reader};

/// The kubelet gives a call two minutes.
const BEYOND_THE_KUBELETS_TIMEOUT: Duration = Duration::from_secs(130);

/// The weights of the model's second version. A crawling hub needs minutes for them.
pub(super) fn later_weights() -> Vec<u8> {
    noise(2, 100_000_000)
}

/// The disk space that dfnode and the pods' volumes take. Hard links count once, and mounts not at all.
fn used_bytes(site: &Site<'_>, host: &Host) -> u64 {
    let script = "du -scxB1 /var/lib/dfnode $(find /var/lib/kubelet/pods -maxdepth 3 -name '*~csi') | tail -1 | cut -f1";
    site.cluster.on(host, script).trim().parse().unwrap()
}

/// All that the hub has sent, in copies of the model.
fn copies_sent(site: &Site<'_>) -> f64 {
    let body_bytes = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
    as_float(site.hub.log().lines().filter_map(body_bytes).sum()) / as_float(site.bytes)
}

/// Leaves the readers running.
pub(super) fn six_pods_cost_one_copy(site: &mut Site<'_>) {
    let before: Vec<_> = site
        .hosts
        .iter()
        .map(|host| used_bytes(site, host))
        .collect();
    let readers = site.readers();
    let pods: Vec<_> = readers
        .iter()
        .map(|(name, host)| reader(name, host))
        .collect();
    site.create(&pods);
    site.cluster
        .run("kubectl wait --for condition=Ready --timeout 5m pod -l app=reader");
    site.wait_for_readers("mapped");

    let copies = copies_sent(site);
    eprintln!("six pods cost the hub {copies:.3} copies");
    assert!((1.0..=ONE_COPY).contains(&copies), "{}", site.hub.log());
    for (host, before) in site.hosts.iter().zip(before) {
        let copies = as_float(used_bytes(site, host) - before) / as_float(site.bytes);
        eprintln!("the disk of {} has {copies:.3} copies", host.name());
        assert!((0.95..=1.05).contains(&copies));
    }
    let files = site
        .cluster
        .run("kubectl exec peer-a-1 -- sh -c 'cd /model; find -type f | sort; cat */*'");
    assert_eq!(
        files,
        "./README.md\n./model.safetensors\n./tokenizer/config.json\n{}"
    );
}

/// Two neighbours of these pods have the model mounted.
pub(super) fn pods_without_the_right_get_nothing(site: &mut Site<'_>) {
    let host = &site.hosts[0];
    let cases = [
        ("no-secret", MODEL, None, " 401"),
        ("wrong-secret", MODEL, Some("wrong"), " 401"),
        ("no-rights", MODEL, Some("no-rights"), " 403"),
        (
            "other-server",
            "https://site.test/file",
            None,
            "volumes.upstreams",
        ),
        (
            "other-share",
            "dfnode://other/model",
            None,
            "volumes.shares",
        ),
    ];
    site.create(&cases.map(|(name, source, secret, _)| pod(name, host, source, secret)));
    for (name, _, _, cause) in cases {
        let page = site.wait_for_event(name, cause);
        assert!(!page.contains(SECRET_WITHOUT_RIGHTS), "{page}");
    }
    let mounts = site.mounts(host);
    assert_eq!(mounts.lines().count(), 2, "{mounts}");
    let names = cases.map(|(name, ..)| name).join(" ");
    site.cluster.run(&format!("kubectl delete pod {names}"));
}

/// The delay is printed, and not judged, because it depends on the machine's load.
pub(super) fn a_further_pod_downloads_nothing(site: &mut Site<'_>) {
    let before = copies_sent(site);
    let seconds_to_start = |name: &str, pod: &Value| {
        let created = Instant::now();
        site.cluster.create(pod);
        site.cluster.wait_for_pod(name);
        created.elapsed().as_secs_f64()
    };
    let mut delays = Vec::new();
    for host in site.hosts {
        let [plain, further] = ["plain", "further"].map(|kind| format!("{kind}-{}", host.name()));
        let without = seconds_to_start(&plain, &plain_pod(&plain, host));
        let with = seconds_to_start(&further, &pod(&further, host, MODEL, Some("right")));
        eprintln!("a pod starts in {with:.2} s with the volume, and in {without:.2} s without");
        delays.push(with - without);
    }
    assert!(copies_sent(site) - before < 0.01, "{}", site.hub.log());
    delays.sort_by(f64::total_cmp);
    eprintln!(
        "start delay of a further pod: median {:.2} s, worst {:.2} s",
        delays[delays.len() / 2],
        delays[delays.len() - 1]
    );
}

/// Gives the model a second version, and leaves the pod `later` with it on the last host. That pod runs as root.
pub(super) fn a_slow_download_shows_its_progress(site: &mut Site<'_>) {
    let weights = later_weights();
    site.hub.put(&[("model.safetensors", &weights)]);
    site.hub.set_crawling(true);
    let mut later = pod("later", &site.hosts[2], MODEL, Some("right"));
    let container = &mut later["spec"]["containers"][0];
    container["securityContext"] = json!({"runAsUser": 0});
    let mounts = container["volumeMounts"].as_array_mut().unwrap();
    mounts.push(json!({"name": "model", "mountPath": "/part", "subPath": "tokenizer"}));
    site.cluster.create(&later);
    site.wait_for_event("later", "still downloading");
    thread::sleep(BEYOND_THE_KUBELETS_TIMEOUT);
    eprintln!("{}", site.wait_for_event("later", "still downloading"));
    site.hub.set_crawling(false);
    site.cluster.wait_for_pod("later");
    let read = site
        .cluster
        .run("kubectl exec later -- sha256sum /model/model.safetensors");
    assert!(read.contains(&sha256(&weights)), "{read}");
}

pub(super) fn root_cannot_change_a_volume(site: &mut Site<'_>) {
    // From 1.2 on, runc clears this flag for a pod that does not ask for `readOnly`.
    let host = &site.hosts[2];
    for target in site.mounts(host).lines() {
        let script = format!(
            "unshare -m sh -ec 'mount --bind {target} /mnt; mount -o remount,bind,rw /mnt; ! touch /mnt/new 2>&1'"
        );
        let printed = site.cluster.on(host, &script);
        assert!(printed.contains("Read-only"), "{printed}");
    }
    let changes = "touch /model/new; chmod 0 /model/README.md; rm -f /part/config.json; echo >>/model/README.md";
    let done = site
        .cluster
        .try_run(&format!("kubectl exec later -- sh -c '{changes}'"));
    assert_eq!(done.stderr.matches("Read-only").count(), 4, "{done:#?}");
}
