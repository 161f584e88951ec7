//! The values for each platform, and the hosts on which the chart's pods may run.

use std::fs;

use dfnode_tests::sizes::full;
use serde_json::json;

use super::helm::{Helm, REPOSITORY, items, selects};

#[test]
fn each_platforms_values_are_valid_and_documented() {
    let Some(helm) = Helm::find() else { return };
    let page = fs::read_to_string(format!("{REPOSITORY}/docs/reference/platforms.md")).unwrap();
    let values = json!({"existingSecret": "key", "volumes": {"enabled": true, "shares": ["*"]}});
    let plain = helm.render(&values).unwrap();
    for file in fs::read_dir(format!("{REPOSITORY}/charts/dfnode/platforms")).unwrap() {
        let path = file.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(page.contains(&format!("| `{name}`")), "{name}");
        let mut flags = vec!["-f", path.to_str().unwrap()];
        // The validators take seconds for each platform.
        if full() || name == "gke.yaml" {
            flags.insert(0, "--check");
        }
        let release = helm.run(&values, &flags).unwrap();
        assert_ne!(release.pod(), plain.pod(), "{name}");
        assert_eq!(
            release.object("ResourceQuota").is_object(),
            name == "gke.yaml"
        );
    }
}

#[test]
fn removing_the_taint_gives_the_nodes_no_right() {
    let Some(helm) = Helm::find() else { return };
    let off = helm.render(&json!({"existingSecret": "key"})).unwrap();
    let on = helm
        .check(&json!({"existingSecret": "key", "startupTaint": {"enabled": true, "key": "new"}}));
    assert!(off.0.iter().all(|object| on.0.contains(object)));
    let added = || on.0.iter().filter(|object| !off.0.contains(object));
    let subjects = added().flat_map(|object| items(&object["subjects"]));
    let accounts: Vec<_> = subjects.map(|it| it["name"].as_str().unwrap()).collect();
    assert_eq!(accounts, ["dfnode-untaint"; 2]);
    let pod = &added().find(|it| it["kind"] == "Deployment").unwrap()["spec"]["template"];
    assert!(!selects(&on.object("Service")["spec"]["selector"], pod));
    assert!(items(&pod["spec"]["tolerations"]).any(|it| it["key"] == "new"));
    // A pod that tolerates every taint returns to a drained host.
    for deployment in on.0.iter().filter(|it| it["kind"] == "Deployment") {
        let tolerations = &deployment["spec"]["template"]["spec"]["tolerations"];
        assert!(items(tolerations).all(|it| it["key"].is_string()));
    }
}

#[test]
fn the_mirror_needs_one_of_two_resolvers() {
    let Some(helm) = Helm::find() else { return };
    for (mut values, asks_host) in [(json!({}), true), (json!({"hostResolvConf": ""}), false)] {
        values["existingSecret"] = json!("key");
        let pod = helm.render(&values).unwrap().pod().to_string();
        assert_eq!(pod.contains("/etc/dfnode-host/resolv.conf"), asks_host);
        assert_eq!(pod.contains("--watch-dns"), !asks_host);
    }
}

#[test]
fn own_placement_keeps_the_charts_rules() {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    let Some(helm) = Helm::find() else { return };
    let pool = json!({"key": "pool", "operator": "Exists"});
    let values = json!({
        "existingSecret": "key",
        "startupTaint": {"enabled": true, "key": "new"},
        "tolerations": [pool],
        "affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [pool]}]}}},
    });
    let release = helm.render(&values).unwrap();
    let pod = &release.pod()["spec"];
    assert_eq!(
        pod["tolerations"],
        json!([pool, {"key": "new", "operator": "Exists"}])
    );
    let term = &pod["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"][0];
    assert_eq!(term["matchExpressions"][0], pool);
    assert_eq!(term["matchExpressions"][1]["values"][0], "fargate");
}
