//! The chart renders valid objects, and refuses values that cannot work.

use std::fs;
use std::process::Command;

use dfnode_tests::binary::dfnode_path;
use dfnode_tests::lab::Job;
use serde_json::{Value, json};

use super::helm::{Helm, items, selects, text};
use crate::monitoring::{DASHBOARD, alert_names};

#[test]
fn the_defaults_are_valid_and_unprivileged() {
    let Some(helm) = Helm::find() else { return };
    let values = json!({"existingSecret": "key"});
    let release = helm.check(&values);
    assert_eq!(release, helm.render(&values).unwrap(), "a sync changes it");
    for kind in ["Secret", "ConfigMap", "PrometheusRule"] {
        assert!(release.object(kind).is_null(), "{kind}");
    }
    let containers = &release.pod()["spec"]["containers"];
    assert_eq!(
        containers[0]["image"],
        concat!("dfnode:", env!("CARGO_PKG_VERSION"))
    );
    // On Docker Hub that name is not ours.
    assert!(items(containers).all(|container| container["imagePullPolicy"] == "Never"));
    assert!(release.variable("DFNODE_POD_PROXY").is_null());
    assert_eq!(release.object("Service")["spec"]["clusterIP"], "None");
    assert_eq!(
        release.object("ClusterRole")["rules"],
        json!([{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}])
    );
    assert!(!containers[1].to_string().contains("token"));
    let unprivileged = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "readOnlyRootFilesystem": true,
    });
    assert!(items(containers).all(|container| container["securityContext"] == unprivileged));
}

#[test]
fn the_node_reads_only_containerds_content_store() {
    const CONTENT: &str = "/data/containerd/io.containerd.content.v1.content";
    let Some(helm) = Helm::find() else { return };
    for (root, setting) in [("/data/containerd", "/data/containerd"), ("", "off")] {
        let values = json!({"existingSecret": "key", "containerd": {"root": root}});
        let release = helm.render(&values).unwrap();
        assert_eq!(release.variable("DFNODE_CONTAINERD_ROOT"), setting);
        let pod = &release.pod()["spec"];
        let mut mounts = items(&pod["containers"][0]["volumeMounts"]);
        let is_mounted = mounts.any(|one| one["mountPath"] == CONTENT && one["readOnly"] == true);
        let has_volume = items(&pod["volumes"]).any(|one| one["hostPath"]["path"] == CONTENT);
        assert_eq!([is_mounted, has_volume], [!root.is_empty(); 2]);
    }
}

#[test]
fn a_hung_node_is_killed_within_seconds() {
    let Some(helm) = Helm::find() else { return };
    let release = helm.render(&json!({"existingSecret": "key"})).unwrap();
    let probe = &release.pod()["spec"]["containers"][0]["livenessProbe"];
    let [period, timeout, failures, grace] = [
        "periodSeconds",
        "timeoutSeconds",
        "failureThreshold",
        "terminationGracePeriodSeconds",
    ]
    .map(|field| probe[field].as_u64().unwrap());
    // The kubelet grants at least two seconds.
    assert!(period + failures * timeout.max(period) + grace.max(2) <= 12);
}

#[test]
fn hosts_that_take_no_labels_get_no_rights() {
    let Some(helm) = Helm::find() else { return };
    for mut values in [
        json!({"zoneLabel": ""}),
        json!({"serviceAccount": {"create": false}}),
    ] {
        values["existingSecret"] = json!("key");
        let release = helm.render(&values).unwrap();
        assert!(release.object("ClusterRoleBinding").is_null(), "{values}");
        assert!(release.variable("DFNODE_ZONE_LABEL").is_null(), "{values}");
        assert!(!release.pod().to_string().contains("serviceAccountToken"));
    }
}

/// `helm upgrade --reuse-values` from 0.1.0 lacks the later values, and may keep an image that refuses later keys.
#[test]
fn the_values_of_the_release_still_work() {
    let Some(helm) = Helm::find() else { return };
    let mut values = json!({
        "existingSecret": "key",
        "ports": {"status": 65003},
        "extraEnv": [{"name": "NODE_NAME", "value": "own"}],
        "extraVolumes": [{"name": "tmp", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
    });
    for later in [
        "cluster",
        "keepFree",
        "socketDir",
        "outagePulls",
        "zoneLabel",
        "podProxy",
        "hostCertificates",
        "prometheusRule",
        "grafanaDashboard",
    ] {
        values[later] = Value::Null;
    }
    let release = helm.render(&values).unwrap();
    assert_eq!(release.variable("DFNODE_KEEP_FREE"), "20%");
    assert!(!release.pod()["metadata"].to_string().contains("keep-free"));
    let node = release.pod()["spec"]["containers"][0].to_string();
    for once in ["NODE_NAME", "\"/tmp\""] {
        assert_eq!(node.matches(once).count(), 1, "{node}");
    }
}

#[test]
fn only_the_charts_defaults_yield_to_the_cluster() {
    let Some(helm) = Helm::find() else { return };
    for (mut values, keys) in [
        (json!({}), "drain-timeout,keep-free,outage-pulls"),
        (
            json!({"keepFree": "5%", "outagePulls": false}),
            "drain-timeout",
        ),
        (
            json!({"config": {"keep-free": "20%"}, "extraArgs": ["--drain-timeout=1s"]}),
            "outage-pulls",
        ),
        (
            json!({"extraEnv": [{"name": "DFNODE_OUTAGE_PULLS", "value": "off"}]}),
            "drain-timeout,keep-free",
        ),
    ] {
        values["existingSecret"] = json!("key");
        let release = helm.render(&values).unwrap();
        assert_eq!(release.variable("DFNODE_OVERRIDABLE"), keys, "{values}");
        let has_two_floors = release.variable("DFNODE_KEEP_FREE_IN_USE") == "16%";
        assert_eq!(has_two_floors, keys.contains("keep-free"), "{values}");
    }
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
        "config": {
            "source-concurrency": 4, "no-mdns": false, "proxy-rule": [rule], "join": ["far"], "cache-size": "50Gi", "keep-free": "30%",
            "hub-upstream": "https://hub.example", "store": ["https://s3.example"], "packages": true,
            "source": {"models": {"url": "s3://models", "users": []}},
        },
        "outagePulls": false,
        "caCertificates": "-----BEGIN CERTIFICATE-----",
        "podProxy": {"upstreams": ["r.example", ".cdn.example"], "address": "::"},
        "startupProbe": {"terminationGracePeriodSeconds": 3},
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
    assert_eq!(containers[0]["imagePullPolicy"], "IfNotPresent");
    let authorities = &release.object("ConfigMap")["metadata"]["name"];
    let sources = &release.pod()["spec"]["volumes"][0]["projected"]["sources"];
    assert_eq!(sources[1]["configMap"]["name"], *authorities);
    let mut objects = release.0.iter();
    let service = objects
        .find(|object| object["spec"]["clusterIP"] == "None")
        .unwrap();
    let monitor = release.object("ServiceMonitor");
    assert!(selects(&service["spec"]["selector"], release.pod()));
    assert!(selects(
        &monitor["spec"]["selector"]["matchLabels"],
        service
    ));
    assert!(selects(&json!({"release": "prometheus"}), monitor));

    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        text(&release.pod()["metadata"]["annotations"]["dfnode.toml"]),
    )
    .unwrap();
    let mut print = Command::new(dfnode_path());
    print
        .env_clear()
        .args(["config", "print", "--config"])
        .arg(file.path());
    for variable in items(&containers[0]["env"]).filter(|variable| variable["value"].is_string()) {
        print.env(text(&variable["name"]), text(&variable["value"]));
    }
    let done = Job::new(print).run();
    let printed = &done.expect_success("config print").stdout;
    for setting in [
        rule,
        "source-concurrency = 4",
        "no-mdns = false",
        "hub-upstream = \"https://hub.example",
        "https://s3.example",
        "packages = true",
        "url = \"s3://models\"",
        "cache-size = \"50GiB\"",
        "other:65000",
        "\"far\"",
        "0.0.0.0:65002",
        "keep-free = \"30%\"",
        "outage-pulls = \"off\"",
        "pod-proxy = \"[::]:65003\"",
        "\".cdn.example\"",
        "zone-label = \"topology.kubernetes.io/zone\"",
    ] {
        assert!(printed.contains(setting), "{setting}: {printed}");
    }
}

#[test]
fn a_tainted_pool_without_wishes_needs_no_further_value() {
    let Some(helm) = Helm::find() else { return };
    let tolerates_all = |blocks| {
        let values = json!({"existingSecret": "key", "nodeSelector": {"pool": "a"}, "cluster": {"blocks": blocks}});
        let release = helm.render(&values).unwrap();
        let pod = &release.object("Deployment")["spec"]["template"]["spec"];
        pod["tolerations"]
            .as_array()
            .unwrap()
            .contains(&json!({"operator": "Exists"}))
    };
    assert!(tolerates_all(json!([])));
    assert!(!tolerates_all(json!([{"name": "r.example/a:0"}])));
}

#[test]
fn wishes_need_no_hook_and_restart_no_node() {
    let Some(helm) = Helm::find() else { return };
    let mut values = json!({"existingSecret": "key"});
    let without = helm.render(&values).unwrap();
    values["cluster"] = json!({
        "pins": [
            {"name": "r.example/a:1", "labels": {"node-role.kubernetes.io/gpu": ""}, "platforms": ["all"], "zone": "a"},
            {"name": "hf://a/b", "revision": "v1", "include": ["*.json"], "exclude": ["a*"], "hosts": 2, "everyZone": true, "keepAccess": "7d"},
            {"name": "s3://b/c", "endpoint": "https://s3.example", "region": "r", "anonymous": true, "recursive": true, "export": true},
        ],
        "blocks": [{"name": "r.example/a:0", "reason": "it's \"bad\": $(A) # <&>"}],
        "settings": {"total-limit": 100_000_000, "outage-pulls": false, "packages": true, "registry": ["a", "b"]},
        "pullSecret": "pull",
        "envSecret": "tokens",
    });
    let release = helm.check(&values);
    assert_eq!(release.pod(), without.pod());
    assert!(!format!("{release:?}").contains("helm.sh/hook"));
    // Without wishes the pod stays, to remove the last ones.
    for rendered in [&release, &without] {
        let pod = &rendered.object("Deployment")["spec"]["template"];
        assert!(!selects(
            &rendered.object("Service")["spec"]["selector"],
            pod
        ));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text(&pod["metadata"]["annotations"]["cluster.json"])).unwrap();
        let mut check = Command::new(dfnode_path());
        check
            .env_clear()
            .args(["apply", "--check"])
            .arg(file.path());
        Job::new(check).run().expect_success("apply --check");
    }
}

#[test]
fn the_dashboard_and_the_alerts_are_installed() {
    let Some(helm) = Helm::find() else { return };
    let release = helm.check(&json!({
        "existingSecret": "key",
        "grafanaDashboard": {"enabled": true, "annotations": {"grafana_folder": "p2p"}},
        "prometheusRule": {"enabled": true, "labels": {"release": "prometheus"}, "disabled": ["DfnodeCannotJoin"]},
    }));
    let (dashboard, alerts) = (
        release.object("ConfigMap"),
        release.object("PrometheusRule"),
    );
    assert!(selects(&json!({"grafana_dashboard": "1"}), dashboard));
    assert_eq!(text(&dashboard["data"]["dfnode.json"]), DASHBOARD);
    assert!(selects(&json!({"release": "prometheus"}), alerts));
    let names = items(&alerts["spec"]["groups"][0]["rules"]).map(|rule| text(&rule["alert"]));
    assert!(names.eq(alert_names().filter(|name| *name != "DfnodeCannotJoin")));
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
fn an_upgrade_without_a_cluster_keeps_the_key() {
    let Some(helm) = Helm::find() else { return };
    let release = helm.run(&json!({}), &["--is-upgrade"]).unwrap();
    assert!(release.object("Secret").is_null());
    assert!(release.pod().to_string().contains("dfnode-key"));
}

#[test]
fn wrong_values_are_named() {
    let Some(helm) = Helm::find() else { return };
    for (mut values, named) in [
        (json!({"toleration": []}), "toleration"),
        (json!({"dataDir": "relative"}), "dataDir"),
        (json!({"ports": {"proxy": 65000}}), "must differ"),
        (
            json!({"podProxy": {"upstreams": ["a"], "port": 65002}}),
            "podProxy.port",
        ),
        (
            json!({"podProxy": {"upstreams": ["https://a"]}}),
            "upstreams",
        ),
        (
            json!({"cluster": {"pins": [{"name": "a:1", "label": {}}]}}),
            "label",
        ),
        (
            json!({"cluster": {"enabled": false, "pins": [{"name": "a:1"}]}}),
            "cluster.enabled",
        ),
        (json!({"keepFree": "120%"}), "keepFree"),
        (json!({"outagePulls": "yes"}), "outagePulls"),
        (
            json!({"readinessProbe": {"terminationGracePeriodSeconds": 1}}),
            "readinessProbe",
        ),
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
