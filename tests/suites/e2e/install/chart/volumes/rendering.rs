//! The driver is off by default, and its rights stay in its own container.

use serde_json::{Value, json};

use crate::install::chart::helm::{Helm, items, text};

#[test]
fn only_the_driver_gets_further_rights() {
    let Some(helm) = Helm::find() else { return };
    let off = helm.render(&json!({"existingSecret": "key"})).unwrap();
    assert!(off.object("CSIDriver").is_null());
    assert!(!off.pod().to_string().contains("/kubelet"));

    let volumes =
        json!({"enabled": true, "shares": ["*"], "kubeletDir": "/k/", "driverName": null});
    let on = helm.check(&json!({"existingSecret": "key", "volumes": volumes}));
    assert_eq!(on.object("CSIDriver")["metadata"]["name"], "csi.dfnode.io");
    assert_eq!(on.0.len(), off.0.len() + 1);
    assert_eq!(on.object("ClusterRole"), off.object("ClusterRole"));
    let mut containers: Vec<_> = items(&on.pod()["spec"]["containers"]).cloned().collect();
    let driver = containers.pop().unwrap();
    assert_eq!(Value::from(containers), off.pod()["spec"]["containers"]);
    let folders: Vec<_> = items(&driver["volumeMounts"])
        .map(|mount| text(&mount["mountPath"]))
        .collect();
    assert_eq!(
        folders,
        ["/var/lib/dfnode", "/k/pods", "/k/plugins_registry"]
    );
}

#[test]
fn wrong_values_of_volumes_are_named() {
    let Some(helm) = Helm::find() else { return };
    for (volumes, named) in [
        (json!({"enabled": true}), "volumes.upstreams"),
        (json!({"upstreams": ["https://a"]}), "upstreams"),
        (json!({"shares": ["dfnode://a"]}), "shares"),
        (json!({"driverName": "a/b"}), "driverName"),
    ] {
        let values = json!({"existingSecret": "key", "volumes": volumes});
        let message = helm.render(&values).unwrap_err();
        assert!(message.contains(named), "{values}: {message}");
    }
}
