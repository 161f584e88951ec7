//! Plans for dockerd.

mod settings;

use std::path::Path;

use serde_json::Value;

use self::settings::{COMMAND_LINE, DockerSettings, PROXIES};
use crate::engine::{DEFAULT_HOSTS, DOCKER_HOSTS_DIR, Engine, HOSTS_FILE, Mode};
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::hosts_dir::HostsDir;
use crate::hosts_file::{UnservedReason, is_registry, server_name};
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};
use crate::process::{Process, flag};
use crate::proxy_mode;
use crate::variables::Variables;

/// The registries that each get their own mirror when one mirror cannot be configured for all registries.
#[rustfmt::skip]
const PUBLIC_REGISTRIES: [&str; 8] = [
    "docker.io", "gcr.io", "ghcr.io", "mcr.microsoft.com", "nvcr.io", "public.ecr.aws", "quay.io", "registry.k8s.io",
];

/// Plans for dockerd. Without `mode`, it uses a mirror if that covers all registries.
pub(crate) fn plan(context: &PlanInput<'_>, mode: Option<Mode>) -> Result<Plan, Finding> {
    let docker = DockerSettings::load(&context.host)?;
    let reads_hosts_files = docker.reads_hosts_files(&context.host);
    let prefers_mirror = reads_hosts_files && docker.insecure_network().is_none();
    let mut plan = Plan::new(
        "docker",
        mode.unwrap_or(if prefers_mirror {
            Mode::Mirror
        } else {
            Mode::Proxy
        }),
    );
    plan.socket = Some(docker.socket());
    match plan.mode {
        Mode::Proxy => docker.proxy(context, &mut plan)?,
        Mode::Mirror if reads_hosts_files => docker.hosts_files(context, &mut plan)?,
        Mode::Mirror => docker.hub_mirror(context, &mut plan)?,
    }
    if plan.mode == Mode::Mirror {
        proxy_mode::check_beside_mirror(
            context,
            &mut plan,
            &docker.service,
            docker.process.as_ref(),
        );
    } else if prefers_mirror {
        plan.notes
            .push("with --mode mirror, this docker keeps pulling while the node is down".into());
    }
    Ok(plan)
}

impl DockerSettings {
    fn proxy(&self, context: &PlanInput<'_>, plan: &mut Plan) -> Result<(), Finding> {
        if flag(&self.args, &["--https-proxy"])
            .iter()
            .any(|url| !context.is_node(url))
        {
            return Err(Finding::new(
                format!("{COMMAND_LINE} sets another proxy already, with --https-proxy"),
                "remove that flag, and give the proxy to the node (dfnode run --upstream-proxy URL)",
            ));
        }
        proxy_mode::configure(context, plan, Engine::Docker, &self.service)?;
        let mut settings = self.settings.clone();
        for (key, _) in &PROXIES[..2] {
            if settings["proxies"][key]
                .as_str()
                .is_some_and(|url| !url.is_empty() && !context.is_node(url))
            {
                settings["proxies"][key] = context.url().into();
            }
        }
        if settings != self.settings {
            let excerpt = format!("\"proxies\": {{ \"https-proxy\": \"{}\" }}", context.url());
            self.change(
                context,
                plan,
                &settings,
                "\"proxies\" names another proxy",
                excerpt,
            );
        }
        let loaded = match &self.info {
            Some(info) => {
                let proxy = format!(
                    "HTTPS_PROXY={}",
                    info["HttpsProxy"].as_str().unwrap_or_default()
                );
                Some(proxy_mode::uses_node(
                    context,
                    &Variables::of([proxy], &self.path),
                ))
            }
            None => settings["proxies"]["https-proxy"]
                .is_string()
                .then(|| !self.has_older_settings(&context.host)),
        };
        proxy_mode::check_running(context, plan, &self.service, self.process.as_ref(), loaded);
        for registry in self.insecure() {
            plan.manual.push((AffectedPulls::Some, Finding::new(
                format!("{registry} is in insecure-registries, and the node shares nothing from a registry whose certificate it cannot verify"),
                format!("put the registry's certificate authority in {DOCKER_HOSTS_DIR}/REGISTRY/ca.crt, and remove that entry"),
            )));
        }
        Ok(())
    }

    /// Plans `hosts.toml` files. A mirror in one turns off `registry-mirrors` and `insecure-registries`.
    fn hosts_files(&self, context: &PlanInput<'_>, plan: &mut Plan) -> Result<(), Finding> {
        if let Some(network) = self.insecure_network() {
            return Err(Finding::new(
                format!("a mirror would turn off insecure-registries for {network}"),
                "list those registries by name, or use --mode proxy",
            ));
        }
        let others = self
            .mirrors()
            .into_iter()
            .filter(|url| !context.is_node(url));
        let has_default = self.may_have_default(&context.host, plan);
        let folder = HostsDir {
            root: DOCKER_HOSTS_DIR.into(),
            later: Vec::new(),
            hub_mirrors: others.map(str::to_owned).collect(),
            excluded: self.insecure().into_iter().map(str::to_owned).collect(),
            instead_of_default: (!has_default).then_some(&PUBLIC_REGISTRIES[..]),
        };
        folder.plan(context, plan)?;
        for registry in &folder.excluded {
            plan.manual.push((
                AffectedPulls::Some,
                UnservedReason::Insecure.finding(registry, Path::new("insecure-registries")),
            ));
        }
        check_logins(&context.host, plan);
        if !self
            .runs_with_hosts_files()
            .unwrap_or_else(|| !self.has_older_settings(&context.host))
        {
            plan.needs_restart(&self.service.restart());
        }
        Ok(())
    }

    /// Whether `_default` breaks no pull. The names that resolve to loopback cannot be listed to exclude them.
    fn may_have_default(&self, host: &HostFiles, plan: &mut Plan) -> bool {
        let folder = Path::new(DOCKER_HOSTS_DIR).join(DEFAULT_HOSTS);
        let Some(key) = self.older_registry_key().filter(|_| !host.has(&folder)) else {
            return true;
        };
        let harm = format!(
            "the plain HTTP that {key} allows for local names such as registry.localhost:5000"
        );
        if matches!(host.read_from_disk(&folder.join(HOSTS_FILE)), Ok(Some(_))) {
            let problem = format!("{} turns off {harm}", folder.display());
            plan.lacks(AffectedPulls::Some, problem, "dfnode setup docker --write");
        }
        plan.only = Some("the registries in /etc/docker/certs.d");
        plan.notes.push(format!(
            "only registries with a folder in {DOCKER_HOSTS_DIR} use the node, because a mirror for all would turn off {harm}; to add one, make its folder and run setup again"
        ));
        false
    }

    /// Plans `registry-mirrors`. The node goes behind the mirrors that it does not read from, so that they stay in use.
    fn hub_mirror(&self, context: &PlanInput<'_>, plan: &mut Plan) -> Result<(), Finding> {
        plan.only = Some("Docker Hub");
        let (url, upstream) = (context.url(), mirror_upstream(context));
        let is_upstream = |mirror: &str| {
            let upstream = upstream.as_deref();
            upstream.is_some_and(|upstream| is_registry(upstream, mirror))
        };
        let mut mirrors = self.mirrors();
        let ahead = mirrors
            .iter()
            .take_while(|mirror| !context.is_node(mirror) && !is_upstream(mirror));
        let names: Vec<_> = ahead
            .map(|mirror| server_name(mirror).unwrap_or_default())
            .collect();
        let share = names.first().map(|first| {
            format!("give the node the URL of {first} (dfnode run --mirror-upstream URL), then run setup again")
        });
        if !mirrors
            .get(names.len())
            .is_some_and(|next| context.is_node(next))
        {
            if !flag(&self.args, &["--registry-mirror"]).is_empty() {
                return Err(Finding::new(
                    format!(
                        "{COMMAND_LINE} has --registry-mirror, and dockerd does not start with mirrors in daemon.json too"
                    ),
                    format!(
                        "give that mirror to the node (dfnode run --mirror-upstream URL), and put --registry-mirror={url} before it, in /etc/default/docker or the unit"
                    ),
                ));
            }
            mirrors.retain(|mirror| !context.is_node(mirror));
            mirrors.insert(names.len(), &url);
            let mut settings = self.settings.clone();
            settings["registry-mirrors"] = mirrors.into();
            let excerpt = format!(
                "\"{url}\" as number {} of \"registry-mirrors\"",
                names.len() + 1
            );
            self.change(
                context,
                plan,
                &settings,
                "the node is missing or in the wrong position in \"registry-mirrors\"",
                excerpt,
            );
        }
        if let Some(remedy) = share {
            let problem = format!(
                "images of docker.io are not shared if they come from {}, because the node does not read from there",
                names.join(" or ")
            );
            plan.lacks(AffectedPulls::Some, problem, remedy);
        }
        let is_loaded = match &self.info {
            Some(info) => info["RegistryConfig"]["Mirrors"][names.len()]
                .as_str()
                .is_some_and(|mirror| context.is_node(mirror)),
            None => !plan.has_work() && !self.has_older_settings(&context.host),
        };
        if self.process.is_none() {
            plan.needs_start(&context.host, &self.service.restart());
        } else if !is_loaded {
            plan.lacks(
                AffectedPulls::Reload,
                "the running docker has older settings",
                "systemctl reload docker",
            );
        }
        plan.notes.push("this docker uses a mirror only for Docker Hub images; --mode proxy covers all registries".into());
        Ok(())
    }

    fn has_older_settings(&self, host: &HostFiles) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.predates(host, &self.path))
    }

    fn change(
        &self,
        context: &PlanInput<'_>,
        plan: &mut Plan,
        settings: &Value,
        problem: &str,
        excerpt: String,
    ) {
        let change = Change {
            path: self.path.clone(),
            text: format!("{settings:#}\n"),
            scope: AffectedPulls::All,
            problem: format!("{problem} in {}", self.path.display()),
            excerpt,
        };
        plan.needs(&context.host, change);
    }
}

/// Returns the URL from which the node reads the images of a client that names no registry.
fn mirror_upstream(context: &PlanInput<'_>) -> Option<String> {
    let of_process = |node: Process| {
        let typed = flag(&node.args, &["--mirror-upstream"]).pop();
        typed.map(str::to_owned).or_else(|| {
            let mut variables = node.variables(&context.host)?;
            Some(variables.0.remove("DFNODE_MIRROR_UPSTREAM")?.value)
        })
    };
    Process::nodes(&context.host)
        .find_map(of_process)
        .or_else(|| context.mirror_upstream.map(str::to_owned))
}

/// Reports the registries that users have logged in to, because docker gives a mirror no credentials.
fn check_logins(host: &HostFiles, plan: &mut Plan) {
    plan.notes.push("docker gives a mirror no credentials, so images that need a login are shared only with --mode proxy".into());
    for home in host.homes() {
        let settings: Value = host
            .text(home.join(".docker/config.json"))
            .parse()
            .unwrap_or_default();
        let lists = ["auths", "credHelpers"]
            .into_iter()
            .filter_map(|key| settings[key].as_object());
        for (registry, _) in lists.flatten() {
            let problem = format!(
                "pulls of private images from {} bypass the node",
                registry.escape_debug()
            );
            plan.lacks(
                AffectedPulls::Some,
                problem,
                "dfnode setup docker --mode proxy --write",
            );
        }
    }
}
