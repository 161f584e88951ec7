//! `registries.conf`, from which podman and CRI-O take their insecure registries.

use std::collections::BTreeMap;
use std::path::PathBuf;

use toml::{Table, Value};

use crate::host_files::HostFiles;
use crate::hosts_file::is_loopback;
use crate::plan::{AffectedPulls, Plan};

const FILE: &str = "/etc/containers/registries.conf";

/// Reports the registries and mirrors whose certificate the engine does not verify.
pub(crate) fn check(host: &HostFiles, plan: &mut Plan) {
    // A later file replaces all settings of a prefix.
    let mut by_prefix = BTreeMap::<String, (PathBuf, Vec<String>)>::new();
    for path in [vec![FILE.into()], host.list(format!("{FILE}.d"), ".conf")].concat() {
        let file = Value::Table(host.text(&path).parse::<Table>().unwrap_or_default());
        let older = file.get("registries").and_then(|all| all.get("insecure"));
        for name in list(older, "registries").filter_map(Value::as_str) {
            by_prefix.insert(name.to_owned(), (path.clone(), vec![name.to_owned()]));
        }
        for registry in list(Some(&file), "registry") {
            let servers = list(Some(registry), "mirror").chain([registry]);
            let insecure = servers
                .filter(|server| server.get("insecure") == Some(&Value::Boolean(true)))
                .filter_map(|server| first_of(server, ["location", "prefix"]));
            let prefix = first_of(registry, ["prefix", "location"]).unwrap_or_default();
            by_prefix.insert(prefix, (path.clone(), insecure.collect()));
        }
    }
    for (path, names) in by_prefix.values() {
        for name in names.iter().filter(|name| !is_loopback(name)) {
            plan.lacks(
                AffectedPulls::Some,
                format!(
                    "{} is insecure in {}, and the node shares nothing from a registry whose certificate it cannot verify",
                    name.escape_debug(),
                    path.display()
                ),
                "put the registry's certificate authority in /etc/containers/certs.d/REGISTRY/ca.crt, and remove that setting",
            );
        }
    }
}

fn list<'a>(table: Option<&'a Value>, key: &str) -> std::slice::Iter<'a, Value> {
    let items = table.and_then(|table| table.get(key)?.as_array());
    items.map_or_default(|items| items.iter())
}

fn first_of(table: &Value, keys: [&str; 2]) -> Option<String> {
    let mut values = keys.iter().filter_map(|key| table.get(key)?.as_str());
    values.find(|value| !value.is_empty()).map(str::to_owned)
}
