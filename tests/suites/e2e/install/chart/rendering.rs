//! The chart renders valid objects, and refuses values that cannot work.

use std::fs;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::Job;
use serde_json::json;

use super::helm::{Helm, items, selects, text};

#[test]
fn the_defaults_are_valid_and_unprivileged() {
    let Some(helm) = Helm::find() else { return };
    let values = json!({"existingSecret": "key"});
    let release = helm.check(&values);
    assert_eq!(release, helm.render(&values).unwrap(), "a sync changes it");
    assert!(release.object("Secret").is_null());
    let containers = &release.pod()["spec"]["containers"];
    assert_eq!(
        containers[0]["image"],
        concat!("dfnode:", env!("CARGO_PKG_VERSION"))
    );
    let unprivileged = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "readOnlyRootFilesystem": true,
    });
    assert!(items(containers).all(|container| container["securityContext"] == unprivileged));
}

#[test]
fn values_reach_the_objects_and_the_node() {
    let Some(helm) = Helm::find() else { return };
    let digest = format!("sha256:{}", "a".repeat(64));
    let rule = "^http://a\\.example/\"x\": {1} # <&>";
    let release = helm.check(&json!({
        "existingSecret": "123",
        "image": {"repository": "r.example/dfnode", "digest": digest},
        "imagePullSecrets": [{"name": "pull"}],
        "config": {"source-concurrency": 4, "no-mdns": false, "proxy-rule": [rule], "join": ["far"], "cache-size": "50Gi"},
        "containerd": {"enabled": false},
        "serviceMonitor": {"enabled": true, "labels": {"release": "prometheus"}},
        "fullnameOverride": "other",
        "podLabels": {"app.kubernetes.io/name": "not the selector's"},
        "livenessProbe": null,
        "extraEnv": [{"name": "A", "value": "1"}],
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    }));
    let containers = &release.pod()["spec"]["containers"];
    assert_eq!(containers[0]["image"], format!("r.example/dfnode@{digest}"));
    assert!(containers[0]["livenessProbe"].is_null() && containers[1].is_null());
    let [service, monitor] = ["Service", "ServiceMonitor"].map(|kind| release.object(kind));
    assert!(selects(&service["spec"]["selector"], release.pod()));
    assert!(selects(
        &monitor["spec"]["selector"]["matchLabels"],
        service
    ));
    assert!(selects(&json!({"release": "prometheus"}), monitor));

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        text(&release.object("ConfigMap")["data"]["dfnode.toml"]),
    )
    .unwrap();
    let mut print = Command::new(dfnode_path());
    print
        .env_clear()
        .args(["config", "print", "--config"])
        .arg(file.path());
    let done = Job::new(print).run();
    let printed = &done.expect_success("config print").stdout;
    for setting in [
        rule,
        "source-concurrency = 4",
        "no-mdns = false",
        "cache-size = \"50GiB\"",
        "other:65000",
        "\"far\"",
        "0.0.0.0:65002",
    ] {
        assert!(printed.contains(setting), "{setting}: {printed}");
    }
}

#[test]
fn rendering_without_a_cluster_makes_no_key() {
    let Some(helm) = Helm::find() else { return };
    let message = helm.render(&json!({})).unwrap_err();
    for advice in [
        "dfnode key new | kubectl -n p2p",
        "existingSecret=dfnode-key",
    ] {
        assert!(message.contains(advice), "{message}");
    }
}

#[test]
fn wrong_values_are_named() {
    let Some(helm) = Helm::find() else { return };
    for (mut values, named) in [
        (json!({"toleration": []}), "toleration"),
        (json!({"dataDir": "relative"}), "dataDir"),
        (json!({"ports": {"proxy": 65000}}), "must differ"),
        (json!({"config": {"proxy": "off"}}), "ports.proxy"),
        (json!({"config": {"cache-size": "lots"}}), "cache-size"),
        (
            json!({"updateStrategy": {"rollingUpdate": {"maxSurge": 1}}}),
            "maxSurge",
        ),
        (
            json!({"serviceMonitor": {"enabled": true}, "statusAddress": "127.0.0.1"}),
            "Prometheus cannot reach",
        ),
    ] {
        values["existingSecret"] = json!("key");
        let message = helm.render(&values).unwrap_err();
        assert!(message.contains(named), "{values}: {message}");
    }
}
