//! Gives the node the certificate authorities that an engine trusts for a registry or mirror.

use std::path::{Path, PathBuf};

use crate::engine::CONTAINERD_HOSTS_DIR;
use crate::hosts_file::server_name;
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};

/// Where the node looks for a server's certificate authorities. A new folder in the first hides no `_default`.
const NODE_TRUSTS: [&str; 3] = [
    "/etc/containers/certs.d",
    "/etc/docker/certs.d",
    CONTAINERD_HOSTS_DIR,
];
/// Holds the copies with `--hosts-dir`. The node reads it in [`CONTAINERD_HOSTS_DIR`], where the chart mounts that folder.
const IN_HOSTS_DIR: &str = ".dfnode-trust";

/// Plans a copy of the `files` that the settings of `registry` name for `server`, unless the node reads them.
pub(crate) fn share(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    registry: &str,
    server: Option<&str>,
    files: &[PathBuf],
) {
    let (host, name) = (&context.host, server.unwrap_or(registry));
    let known: String = NODE_TRUSTS
        .iter()
        .flat_map(|root| host.list(Path::new(root).join(name), ".crt"))
        .map(|file| host.text(file))
        .collect();
    // Only certificates are copied, because the file may hold a key too.
    let texts: String = files.iter().map(|file| host.text(file)).collect();
    let blocks = texts.split_inclusive("-----END CERTIFICATE-----");
    let certificates =
        blocks.filter_map(|block| Some(&block[block.find("-----BEGIN CERTIFICATE-----")?..]));
    let missing: Vec<_> = certificates
        .filter(|certificate| !known.contains(certificate))
        .collect();
    let Some(file) = files
        .first()
        .filter(|_| !missing.is_empty() || texts.is_empty())
    else {
        return;
    };
    let problem = format!(
        "the node does not read the certificate authority of {name}, {}",
        file.display()
    );
    let root = match context.hosts_dir {
        Some(folder) if host.is_local() && folder != Path::new(CONTAINERD_HOSTS_DIR) => None,
        Some(folder) => Some(folder.join(IN_HOSTS_DIR)),
        None => Some(NODE_TRUSTS[0].into()),
    };
    let Some(root) = root.filter(|_| server.is_some() && !missing.is_empty()) else {
        let folder = server.unwrap_or("REGISTRY");
        let remedy =
            format!("copy it to {CONTAINERD_HOSTS_DIR}/{folder}/ca.crt, then run setup again");
        return plan.lacks(AffectedPulls::Some, problem, remedy);
    };
    // Several registries can name one mirror, each with other files.
    let copy = if server_name(registry).as_deref() == server {
        "dfnode-copy.crt".to_owned()
    } else {
        format!("dfnode-copy-for-{registry}.crt")
    };
    let change = Change {
        path: root.join(name).join(copy),
        text: missing.join("\n") + "\n",
        scope: AffectedPulls::Some,
        problem,
        excerpt: format!("a copy of {}", file.display()),
    };
    plan.needs(host, change);
}
