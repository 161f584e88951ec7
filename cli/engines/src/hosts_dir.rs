//! Makes the node the first mirror of every registry in a `certs.d` folder.
//!
//! An engine uses exactly one folder for a registry: its own, or else `_default`. With several roots, the first root
//! that has either of them decides. So `_default` hides all later roots, and their settings must be carried over.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::engine::{DEFAULT_HOSTS, HOSTS_FILE, MARK};
use crate::finding::Finding;
use crate::host::{Host, file_name};
use crate::hosts_file::{self, HostsFile};
use crate::plan::{Change, Context, Plan, Scope};

/// Where the node looks for a registry's certificate authorities. A new folder in the first hides no `_default`.
const NODE_TRUSTS: [&str; 3] = [
    "/etc/containers/certs.d",
    "/etc/docker/certs.d",
    "/etc/containerd/certs.d",
];

/// The folders that an engine reads.
#[derive(Default)]
pub(crate) struct HostsDir {
    pub(crate) root: PathBuf,
    /// The roots that it reads after the first.
    pub(crate) later: Vec<PathBuf>,
    /// Mirrors of Docker Hub that docker ignores as soon as a `hosts.toml` names one.
    pub(crate) hub_mirrors: Vec<String>,
    /// Registries that must stay without a mirror.
    pub(crate) excluded: Vec<String>,
}

impl HostsDir {
    /// Plans all `hosts.toml` files.
    pub(crate) fn plan(&self, context: &Context<'_>, plan: &mut Plan) -> Result<(), Finding> {
        plan.hosts_dir = Some(self.root.clone());
        let mut folders = self.folders(&context.host);
        let default = folders
            .remove(DEFAULT_HOSTS)
            .unwrap_or_else(|| self.root.join(DEFAULT_HOSTS));
        for registry in &self.excluded {
            if folders.remove(registry).is_none() {
                let excerpt = "# This registry does not use _default.\n[host]\n".to_owned();
                let change = Change {
                    path: self.root.join(registry).join(HOSTS_FILE),
                    text: format!("{MARK}\n{excerpt}"),
                    scope: Scope::Some,
                    problem: format!("_default would turn off insecure-registries for {registry}"),
                    excerpt,
                };
                plan.needs(&context.host, change);
            }
        }
        for (registry, folder) in &folders {
            if let Err(finding) = self.registry(context, plan, registry, folder) {
                plan.manual.push((Scope::Some, finding));
            }
        }
        // `_default` is written last, so that it never hides a registry's settings.
        self.registry(context, plan, DEFAULT_HOSTS, &default)
    }

    /// Returns the folder that holds each registry's settings.
    fn folders(&self, host: &Host) -> BTreeMap<String, PathBuf> {
        let mut folders = BTreeMap::new();
        for root in std::iter::once(&self.root).chain(&self.later) {
            // `host_5000_` takes precedence over `host:5000`.
            for folder in host.list(root, "").into_iter().rev() {
                let name = file_name(&folder);
                let is_registry = name == DEFAULT_HOSTS || !name.starts_with(['.', '_']);
                let is_for_docker = *root != self.root
                    && host.text(folder.join(HOSTS_FILE)).starts_with(MARK)
                    && host.list(&folder, "").len() == 1;
                if is_registry && !is_for_docker && host.locate(&folder).is_dir() {
                    folders.entry(registry_of(name)).or_insert(folder);
                }
            }
            if folders.contains_key(DEFAULT_HOSTS)
                && !host
                    .text(root.join(DEFAULT_HOSTS).join(HOSTS_FILE))
                    .starts_with(MARK)
            {
                break;
            }
        }
        if !self.hub_mirrors.is_empty() {
            folders
                .entry("docker.io".to_owned())
                .or_insert_with(|| self.root.join("docker.io"));
        }
        folders
    }

    fn registry(
        &self,
        context: &Context<'_>,
        plan: &mut Plan,
        registry: &str,
        folder: &Path,
    ) -> Result<(), Finding> {
        let host = &context.host;
        let (scope, name) = if registry == DEFAULT_HOSTS {
            (Scope::All, "all registries")
        } else {
            (Scope::Some, registry)
        };
        let is_hidden = folder.parent() != Some(&self.root);
        let mut file = HostsFile::load(host, folder)?;
        let mut first = Vec::new();
        if let Some(obstacle) = file.obstacle(registry) {
            plan.manual.push((scope, obstacle.finding(name, folder)));
        } else {
            share_authorities(context, plan, registry, &file.authorities(registry));
            first.extend((!file.starts_with_node(context)).then(|| context.url()));
        }
        if first.is_empty() && !is_hidden {
            return Ok(());
        }
        let path = self.root.join(file_name(folder)).join(HOSTS_FILE);
        if let Some(finding) = generated(context, &path, registry) {
            plan.manual.push((scope, finding));
            return Ok(());
        }
        if registry == "docker.io" && file.mirrors().is_empty() {
            first.extend(self.hub_mirrors.iter().cloned());
        }
        if first.len() > 1
            || file
                .mirrors()
                .iter()
                .any(|(url, _)| !hosts_file::is_registry(url, registry) && !context.is_node(url))
        {
            plan.notes.push(fallback_note(name));
        }
        let mut excerpt = hosts_file::mirror(&context.url());
        let problem = if is_hidden {
            file.relocate();
            excerpt = format!("the settings of {}", folder.display());
            format!(
                "_default hides the certificates and settings in {}",
                folder.display()
            )
        } else if registry == DEFAULT_HOSTS {
            format!("the node is not the first mirror in {}", folder.display())
        } else {
            format!("{registry} has settings of its own, so it does not use _default")
        };
        let mut text = file.with_first(&first)?;
        if !host.has(&path) && !text.starts_with(MARK) {
            text = format!("{MARK}\n{text}");
        }
        plan.needs(
            host,
            Change {
                path,
                text,
                scope,
                problem,
                excerpt,
            },
        );
        Ok(())
    }
}

/// Explains what becomes of a registry's other mirrors.
pub(crate) fn fallback_note(registry: &str) -> String {
    format!(
        "the other mirrors of {registry} stay as fallbacks; the node reads from the registry itself"
    )
}

/// Returns the registry that a folder is named after.
fn registry_of(folder: &str) -> String {
    let parts = folder
        .strip_suffix('_')
        .and_then(|name| name.rsplit_once('_'));
    parts.map_or_else(
        || folder.to_owned(),
        |(host, port)| format!("{host}:{port}"),
    )
}

/// Returns the remedy for a file that k3s or RKE2 writes again at each start.
fn generated(context: &Context<'_>, path: &Path, registry: &str) -> Option<Finding> {
    let text = context.host.text(path);
    let program = ["k3s", "rke2"]
        .into_iter()
        .find(|name| text.starts_with(&format!("# File generated by {name}")))?;
    let key = if registry == DEFAULT_HOSTS {
        "*"
    } else {
        registry
    };
    Some(Finding::new(
        format!(
            "{program} generates {} without the node as its first mirror",
            path.display()
        ),
        format!(
            "in /etc/rancher/{program}/registries.yaml, make {} the first endpoint of the mirror \"{key}\", then restart {program}",
            context.url()
        ),
    ))
}

/// Gives the node the certificate authorities that the engine trusts for a registry.
pub(crate) fn share_authorities(
    context: &Context<'_>,
    plan: &mut Plan,
    registry: &str,
    files: &[PathBuf],
) {
    let host = &context.host;
    let folders = NODE_TRUSTS.map(|root| Path::new(root).join(registry));
    let known: String = folders
        .iter()
        .flat_map(|folder| host.list(folder, ".crt"))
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
        "the node does not read the certificate authority of {registry}, {}",
        file.display()
    );
    if context.hosts_dir.is_some() || registry == DEFAULT_HOSTS || missing.is_empty() {
        return plan.lacks(
            Scope::Some,
            problem,
            "copy it to /etc/containerd/certs.d/REGISTRY/ca.crt, then run setup again",
        );
    }
    let change = Change {
        path: folders[0].join("dfnode-copy.crt"),
        text: missing.join("\n") + "\n",
        scope: Scope::Some,
        problem,
        excerpt: format!("a copy of {}", file.display()),
    };
    plan.needs(host, change);
}
