//! The steps of an installation that begins as the last release, and gets pins, blocks and settings from its values.

use std::fs;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::kubernetes::{root_of, store_dfnode, wait_for};
use dfnode_tests::lab::{Finished, Host, Job};
use dfnode_tests::registries::{ALICE, SITE, curl};
use dfnode_tests::releases::{Released, THIRD};
use serde_json::{Value, json};

use super::releases::CHART;
use super::site::Site;
use crate::install::chart::helm::{items, text};

const IMAGE: &str = "token.test/private/wished:latest";
const BY_HAND: &str = "https://site.test/by-hand";
const APPLIED: &str = "kubectl rollout status deployment/dfnode-apply --timeout 5m";

/// Runs a command on the node of `host`. It is much cheaper than `kubectl exec`.
fn dfnode(site: &Site<'_>, host: &Host, words: &str) -> String {
    site.cluster.on(
        host,
        &format!("{} {words} --data /run/dfnode || true", dfnode_path()),
    )
}

fn reply(site: &Site<'_>, words: &str) -> Value {
    serde_json::from_str(&dfnode(site, &site.hosts[0], &format!("{words} --json")))
        .unwrap_or_default()
}

/// Waits until the cluster has exactly what was made by hand, and perhaps what the values list.
fn wait_for_record(site: &Site<'_>, has_wishes: bool) {
    for (command, field, both) in [
        ("jobs", "/names/0", [BY_HAND, IMAGE]),
        ("block", "/rule", ["hand.test", "values.test"]),
        ("config list", "/key", ["cache-ttl", "keep-free"]),
    ] {
        let expected = &both[..=usize::from(has_wishes)];
        wait_for(&format!("{expected:?} in `{command}`"), || {
            let list = reply(site, command);
            let found: Vec<_> = items(&list)
                .map(|it| text(it.pointer(field).unwrap()))
                .collect();
            found == expected
        });
    }
}

/// Waits until exactly these hosts are chosen for the image, and have it.
fn wait_for_holders(site: &Site<'_>, hosts: &[Host]) {
    wait_for("the pin on the hosts with the label", || {
        let pin = reply(site, &format!("jobs {IMAGE}"));
        let is_chosen = |host: &Host| items(&pin["hosts"]).any(|it| it["name"] == host.name());
        pin["state"] == "ready" && pin["wanted"] == hosts.len() && hosts.iter().all(is_chosen)
    });
    for host in hosts {
        site.cluster.on(
            host,
            &format!("{} has {IMAGE} --data /run/dfnode", dfnode_path()),
        );
    }
}

/// Where this machine lacks the released program, or git lacks its chart, today's stand in for them.
pub(super) fn install_the_last_release(site: &mut Site<'_>) {
    let (cluster, mut repository) = (&site.cluster, "dfnode");
    if let Some(released) = Released::find(THIRD) {
        repository = "released";
        store_dfnode(
            site.registries.storage(),
            cluster.dir(),
            repository,
            released.program(),
        );
    }
    let script =
        format!("cp -r '{CHART}' new; mkdir old; git -C '{CHART}' archive {THIRD} . | tar -xC old");
    let mut copy = Command::new("sh");
    copy.current_dir(cluster.dir()).args(["-ec", &script]);
    let has_old = Job::new(copy).run().code == Some(0);
    let chart = if has_old {
        "./old"
    } else {
        "./new --set cluster.enabled=false"
    };
    eprintln!("installing {chart} with the image {repository}");
    let values = json!({
        "image": {"repository": format!("registry.test/{repository}"), "tag": "latest"},
        "minReadySeconds": 0,
        "updateStrategy": {"rollingUpdate": {"maxUnavailable": 3}},
        "livenessProbe": {"failureThreshold": 1000},
        "readinessProbe": {"periodSeconds": 1},
    });
    fs::write(cluster.dir().join("first.json"), values.to_string()).unwrap();
    cluster.run(&format!("helm install dfnode {chart} -f first.json"));
    // They are far too long for a card.
    let features: Vec<_> = (0..60)
        .map(|it| format!("feature.example/cpu-{it}=true"))
        .collect();
    cluster.run(&format!(
        "kubectl label node peer-a gpu=h100 {}",
        features.join(" ")
    ));
    let (tls, name, password) = (site.registries.site_identity(), ALICE.name, ALICE.password);
    for secret in [
        format!(
            "docker-registry pull --docker-server token.test --docker-username {name} --docker-password '{password}'"
        ),
        format!(
            "tls tls --cert {} --key {}",
            tls.certificate.display(),
            tls.key.display()
        ),
        "generic variables --from-literal DFNODE_STATUS_CERT=/etc/dfnode-tls/tls.crt".to_owned(),
    ] {
        cluster.run(&format!("kubectl create secret {secret}"));
    }
    site.image("private/wished", 1_000_000);
    fs::write(site.registries.site().join("by-hand"), "content").unwrap();
    site.wait_until_serving();
    // The check runs only beside a ready pod.
    cluster.run("kubectl rollout status daemonset/dfnode --timeout 5m");
    for words in [
        "block hand.test",
        "config set --cluster cache-ttl=9d",
        &format!("pin {BY_HAND} --hosts all --wait"),
    ] {
        cluster.run(&format!("kubectl exec daemonset/dfnode -- dfnode {words}"));
    }
}

/// The check passes only if it has the node's volumes, variables and key.
pub(super) fn an_upgrade_brings_wishes_and_tls(site: &mut Site<'_>) {
    let values = json!({
        "image": {"repository": "registry.test/dfnode"},
        "existingSecret": "dfnode-key",
        "statusAddress": "0.0.0.0",
        "config": {"status-key": "/etc/dfnode-tls/tls.key", "join": [site.hosts[0].v4()]},
        "extraEnvFrom": [{"secretRef": {"name": "variables"}}],
        "extraVolumes": [{"name": "tls", "secret": {"secretName": "tls"}}],
        "extraVolumeMounts": [{"name": "tls", "mountPath": "/etc/dfnode-tls", "readOnly": true}],
        "cluster": {
            "enabled": true,
            "pins": [{"name": IMAGE, "labels": {"gpu": "h100"}}],
            "blocks": [{"name": "values.test"}, {"name": "hand.test"}],
            "settings": {"keep-free": "21%"},
            "pullSecret": "pull",
        },
    });
    let cluster = &site.cluster;
    fs::write(cluster.dir().join("second.json"), values.to_string()).unwrap();
    cluster.run("helm upgrade dfnode ./new --reset-then-reuse-values -f second.json --wait");
    let checks = cluster.list("events --field-selector involvedObject.name=dfnode-check");
    assert!(!checks.is_empty());
    site.wait_until_serving();
    wait_for_record(site, true);
    wait_for_holders(site, &site.hosts[..1]);
}

pub(super) fn no_problem_is_shown(site: &mut Site<'_>) {
    site.cluster.run(APPLIED);
    // A pod that was just replaced may not answer yet.
    for command in ["status --all", "doctor --all", "doctor"] {
        let line = format!("kubectl exec daemonset/dfnode -- dfnode {command} --json");
        wait_for(&format!("no problem in `{line}`"), || {
            let Finished { code, stdout, .. } = site.cluster.try_run(&line);
            let page: Value = serde_json::from_str(&stdout).unwrap_or_default();
            eprintln!("{command}: {code:?}, {}", page["problems"]);
            code == Some(0) && page["problems"] == json!([])
        });
    }
}

pub(super) fn the_console_works_over_tls(site: &mut Site<'_>) {
    let token = dfnode(site, &site.hosts[0], "access grant alice --role viewer");
    for (path, expected) in [("", "<title>"), ("api/v1/jobs", IMAGE)] {
        let mut curl = curl(&site.hosts[1]);
        curl.args(["--fail", "--oauth2-bearer", token.trim(), "--resolve"]);
        curl.arg(format!("{SITE}:65002:{}", site.hosts[0].v4()));
        curl.arg(format!("https://{SITE}:65002/{path}"));
        let done = Job::new(curl).run();
        assert!(done.stdout.contains(expected), "{done:#?}");
    }
}

pub(super) fn a_later_label_brings_the_pin(site: &mut Site<'_>) {
    site.cluster.run("kubectl label node peer-b gpu=h100");
    wait_for_holders(site, &site.hosts[..2]);
    site.cluster.run("kubectl label node peer-a gpu-");
}

/// Renders and applies the chart as Argo CD does. The next step needs Helm to remain the owner of the fields.
pub(super) fn applied_manifests_end_only_the_charts_wishes(site: &mut Site<'_>) {
    let none = "--set cluster.pins=null,cluster.blocks=null,cluster.settings=null";
    site.cluster.run(&format!(
        "helm template dfnode ./new -f first.json -f second.json {none} >rendered.yaml"
    ));
    site.cluster
        .run("kubectl apply --server-side --field-manager helm -f rendered.yaml");
    wait_for_record(site, false);
    for host in site.hosts {
        wait_for("the end of the pin's hold", || {
            let files = fs::read_dir(root_of(host).join("var/lib/dfnode/cache")).unwrap();
            let names = files.flatten().map(|it| it.file_name());
            names
                .filter(|it| it.to_string_lossy().starts_with("hold.job-"))
                .count()
                == 1
        });
    }
}

pub(super) fn a_rollback_brings_them_back(site: &mut Site<'_>) {
    site.cluster.run("helm rollback dfnode 2");
    wait_for_record(site, true);
    wait_for_holders(site, &site.hosts[1..2]);
    site.cluster.run(APPLIED);
    site.image("private/preheated", 1000);
    site.cluster.run("kubectl exec deployment/dfnode-apply -- dfnode preheat token.test/private/preheated --wait");
}

/// Leaves the hosts as new, for a fresh installation.
pub(super) fn remove_the_installation(site: &mut Site<'_>) {
    site.cluster
        .run("helm uninstall dfnode --cascade foreground --wait");
    site.cluster.run("kubectl delete secret dfnode-key");
    // Helm does not wait for a pod that an earlier rollout is still removing.
    wait_for("the removal of all pods", || {
        site.cluster
            .list("pods -l app.kubernetes.io/name")
            .is_empty()
    });
    for host in site.hosts {
        site.cluster.on(host, "rm -r /var/lib/dfnode");
    }
}
