//! Makes the node a mirror of every registry in a `certs.d` folder.
//!
//! An engine uses exactly one folder for a registry: its own, or else `_default`. With several roots, the first root
//! that has either of them decides. So `_default` hides all later roots, and their settings must be carried over.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dfnode_base::IMAGE_REGISTRY;

use crate::engine::{DEFAULT_HOSTS, HOSTS_FILE, MARK};
use crate::finding::Finding;
use crate::host_files::{HostFiles, file_name};
use crate::hosts_file::{HostsFile, MirrorChain, is_registry, server_name};
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};
use crate::registry_ca_import;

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
    /// If there must be no `_default`, the registries that get a folder instead.
    pub(crate) instead_of_default: Option<&'static [&'static str]>,
}

impl HostsDir {
    /// Plans all `hosts.toml` files.
    pub(crate) fn plan(&self, context: &PlanInput<'_>, plan: &mut Plan) -> Result<(), Finding> {
        plan.hosts_dir = Some(self.root.clone());
        let mut folders = self.folders(&context.host);
        let default = folders
            .remove(DEFAULT_HOSTS)
            .unwrap_or_else(|| self.root.join(DEFAULT_HOSTS));
        // Only the node may answer for a shared image. Another mirror would learn its name, and could send any image.
        let has_others = |file: HostsFile| file.has_other_mirrors(context);
        if self.instead_of_default.is_some()
            || HostsFile::load(&context.host, &default).is_ok_and(has_others)
        {
            let folder = self.root.join(IMAGE_REGISTRY);
            folders.entry(IMAGE_REGISTRY.to_owned()).or_insert(folder);
        }
        for registry in &self.excluded {
            if folders.remove(registry).is_none() && self.instead_of_default.is_none() {
                let excerpt = "# This registry does not use _default.\n[host]\n".to_owned();
                let change = Change {
                    path: self.root.join(registry).join(HOSTS_FILE),
                    text: format!("{MARK}\n{excerpt}"),
                    scope: AffectedPulls::Some,
                    problem: format!("_default would turn off insecure-registries for {registry}"),
                    excerpt,
                };
                plan.needs(&context.host, change);
            }
        }
        for (registry, folder) in &folders {
            if let Err(finding) = self.registry(context, plan, registry, folder) {
                plan.manual.push((AffectedPulls::Some, finding));
            }
        }
        if self.instead_of_default.is_some() {
            return Ok(());
        }
        // `_default` is written last, so that it never hides a registry's settings.
        self.registry(context, plan, DEFAULT_HOSTS, &default)
    }

    /// Returns the folder that holds each registry's settings.
    fn folders(&self, host: &HostFiles) -> BTreeMap<String, PathBuf> {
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
            let default = root.join(DEFAULT_HOSTS).join(HOSTS_FILE);
            if folders.contains_key(DEFAULT_HOSTS) && !is_from_setup(host, &default) {
                break;
            }
        }
        let hub = self.hub_mirrors.first().map(|_| &"docker.io");
        let named = self.instead_of_default.unwrap_or_default();
        for registry in named.iter().chain(hub) {
            folders
                .entry((*registry).to_owned())
                .or_insert_with(|| self.root.join(registry));
        }
        folders
    }

    fn registry(
        &self,
        context: &PlanInput<'_>,
        plan: &mut Plan,
        registry: &str,
        folder: &Path,
    ) -> Result<(), Finding> {
        let host = &context.host;
        let (scope, name) = if registry == DEFAULT_HOSTS {
            (AffectedPulls::All, "all registries")
        } else {
            (AffectedPulls::Some, registry)
        };
        let is_hidden = folder.parent() != Some(&self.root);
        let path = self.root.join(file_name(folder)).join(HOSTS_FILE);
        let mut file = self.load(host, registry, folder)?;
        let route = MirrorChain::of(context, &file, registry)
            .inspect_err(|obstacle| plan.manual.push((scope, obstacle.finding(name, folder))))
            .ok();
        if let Some(route) = &route {
            for (server, files) in &route.trust {
                registry_ca_import::share(context, plan, registry, server.as_deref(), files);
            }
            if let Some(program) = generator(host, &path) {
                let step = generated(context, plan, &file, route, program, registry, &path);
                plan.manual.extend(step.map(|step| (scope, step)));
                return Ok(());
            }
            describe(plan, route, name, folder);
        }
        if !is_hidden && route.iter().all(|route| file.follows(context, route)) {
            return Ok(());
        }
        let (scope, problem) = self.lack(context, registry, folder, &path, scope);
        let excerpt = match &route {
            Some(route) if !is_hidden => file.excerpt(context, route),
            Some(_) | None => {
                file.relocate();
                format!("the settings of {}", folder.display())
            }
        };
        let mut text = match &route {
            Some(route) => file.with_node(context, route)?,
            None => file.text(),
        };
        if (!host.has(&path) || is_from_setup(host, &path)) && !text.starts_with(MARK) {
            text = format!("{MARK}\n{text}");
        }
        let change = Change {
            path,
            text,
            scope,
            problem,
            excerpt,
        };
        plan.needs(host, change);
        Ok(())
    }

    fn load(&self, host: &HostFiles, registry: &str, folder: &Path) -> Result<HostsFile, Finding> {
        let mut file = HostsFile::load(host, folder)?;
        if registry == "docker.io" && !file.has_mirrors() {
            for url in &self.hub_mirrors {
                let name = server_name(url).unwrap_or_default();
                let is_insecure = self.excluded.iter().any(|other| is_registry(&name, other));
                file.add_mirror(url, is_insecure)?;
            }
        }
        Ok(file)
    }

    /// Returns what is wrong until `path` has been written.
    fn lack(
        &self,
        context: &PlanInput<'_>,
        registry: &str,
        folder: &Path,
        path: &Path,
        scope: AffectedPulls,
    ) -> (AffectedPulls, String) {
        let mut on_disk = context.host.clone();
        on_disk.overlay.clear();
        let present = HostsFile::load(&on_disk, path.parent().unwrap_or(path));
        let (folder_name, path) = (folder.display(), path.display());
        if present.is_ok_and(|file| file.starts_with_node(context)) {
            let problem =
                format!("the node's entry in {path} does not match the file's other settings");
            return (AffectedPulls::Some, problem);
        }
        let problem = if folder.parent() != Some(&self.root) {
            format!("_default hides the certificates and settings in {folder_name}")
        } else if registry == DEFAULT_HOSTS {
            format!("the node is not the first mirror in {folder_name}")
        } else if self.instead_of_default.is_some() {
            format!("the node is not a mirror of {registry}")
        } else if registry == IMAGE_REGISTRY {
            format!("the other mirrors in _default can answer for the shared images of {registry}")
        } else {
            format!("{registry} has settings of its own, so it does not use _default")
        };
        (scope, problem)
    }
}

/// Says what becomes of a registry's other mirrors.
fn describe(plan: &mut Plan, route: &MirrorChain, registry: &str, folder: &Path) {
    if let Some((mirrors, why)) = &route.unshared {
        plan.lacks(
            AffectedPulls::Some,
            format!(
                "images of {registry} are not shared if they come from {}, because in {} a mirror {why}",
                mirrors.join(" or "),
                folder.display()
            ),
            "remove that setting if the mirror works without it; until then the mirror is asked before the node",
        );
    }
    if !route.mirrors.is_empty() {
        plan.notes.push(format!(
            "the node reads through the other mirrors of {registry}, which stay as fallbacks"
        ));
    }
}

/// Whether setup has created the file, even if somebody has edited it since.
fn is_from_setup(host: &HostFiles, path: &Path) -> bool {
    matches!(host.read_from_disk(path), Ok(Some(text)) if text.starts_with(MARK))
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

/// Returns k3s or RKE2, if it writes the file again at each start.
fn generator(host: &HostFiles, path: &Path) -> Option<&'static str> {
    let text = host.text(path);
    ["k3s", "rke2"]
        .into_iter()
        .find(|name| text.starts_with(&format!("# File generated by {name}")))
}

/// Returns the step that is left for a file that `program` generates. Its settings cannot give the node a route.
fn generated(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    file: &HostsFile,
    route: &MirrorChain,
    program: &str,
    registry: &str,
    path: &Path,
) -> Option<Finding> {
    let path = path.display();
    if route.unshared.is_some() || route.registry_url.is_some() || !route.mirrors.is_empty() {
        plan.notes.push(format!(
            "as the first endpoint in {path}, the node reads from the registry, not from the other endpoints"
        ));
    }
    let key = if registry == DEFAULT_HOSTS {
        "*"
    } else {
        registry
    };
    (!file.starts_with_node(context)).then(|| Finding::new(
        format!("{program} generates {path} without the node as its first mirror"),
        format!(
            "in /etc/rancher/{program}/registries.yaml, make {} the first endpoint of the mirror \"{key}\", then restart {program}",
            context.url()
        ),
    ))
}
