//! Plans for dockerd.

mod settings;

use std::path::Path;

use serde_json::Value;

use self::settings::{COMMAND_LINE, Docker, PROXIES};
use crate::engine::{DOCKER_HOSTS_DIR, Engine, Mode};
use crate::finding::Finding;
use crate::host::Host;
use crate::hosts_dir::{self, HostsDir};
use crate::hosts_file::Obstacle;
use crate::plan::{Change, Context, Plan, Scope};
use crate::process::flag;
use crate::proxy_mode;
use crate::variables::Variables;

/// Plans for dockerd. Without `mode`, it uses a mirror if that covers all registries.
pub(crate) fn plan(context: &Context<'_>, mode: Option<Mode>) -> Result<Plan, Finding> {
    let docker = Docker::load(&context.host)?;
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

impl Docker {
    fn proxy(&self, context: &Context<'_>, plan: &mut Plan) -> Result<(), Finding> {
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
            plan.manual.push((Scope::Some, Finding::new(
                format!("{registry} is in insecure-registries, and the node shares nothing from a registry whose certificate it cannot verify"),
                format!("put the registry's certificate authority in {DOCKER_HOSTS_DIR}/REGISTRY/ca.crt, and remove that entry"),
            )));
        }
        Ok(())
    }

    /// Plans `hosts.toml` files. A mirror in one turns off `registry-mirrors` and `insecure-registries`.
    fn hosts_files(&self, context: &Context<'_>, plan: &mut Plan) -> Result<(), Finding> {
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
        let folder = HostsDir {
            root: DOCKER_HOSTS_DIR.into(),
            later: Vec::new(),
            hub_mirrors: others.map(str::to_owned).collect(),
            excluded: self.insecure().into_iter().map(str::to_owned).collect(),
        };
        folder.plan(context, plan)?;
        for registry in &folder.excluded {
            plan.manual.push((
                Scope::Some,
                Obstacle::Insecure.finding(registry, Path::new("insecure-registries")),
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

    fn hub_mirror(&self, context: &Context<'_>, plan: &mut Plan) -> Result<(), Finding> {
        plan.hub_only = true;
        let (url, mut mirrors) = (context.url(), self.mirrors());
        if !mirrors.first().is_some_and(|first| context.is_node(first)) {
            if !flag(&self.args, &["--registry-mirror"]).is_empty() {
                return Err(Finding::new(
                    format!(
                        "{COMMAND_LINE} has --registry-mirror, and dockerd does not start with mirrors in daemon.json too"
                    ),
                    format!(
                        "put --registry-mirror={url} before it, in /etc/default/docker or the unit"
                    ),
                ));
            }
            mirrors.retain(|mirror| !context.is_node(mirror));
            plan.notes.extend(
                mirrors
                    .first()
                    .map(|_| hosts_dir::fallback_note("docker.io")),
            );
            mirrors.insert(0, &url);
            let mut settings = self.settings.clone();
            settings["registry-mirrors"] = mirrors.into();
            let excerpt = format!("\"registry-mirrors\": [\"{url}\"]");
            self.change(
                context,
                plan,
                &settings,
                "the node is not the first of \"registry-mirrors\"",
                excerpt,
            );
        }
        let is_loaded = match &self.info {
            Some(info) => info["RegistryConfig"]["Mirrors"][0]
                .as_str()
                .is_some_and(|first| context.is_node(first)),
            None => !plan.has_work() && !self.has_older_settings(&context.host),
        };
        if self.process.is_none() {
            plan.needs_start(&context.host, &self.service.restart());
        } else if !is_loaded {
            plan.lacks(
                Scope::Reload,
                "the running docker has older settings",
                "systemctl reload docker",
            );
        }
        plan.notes.push("this docker uses a mirror only for Docker Hub images; --mode proxy covers all registries".into());
        Ok(())
    }

    fn has_older_settings(&self, host: &Host) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.predates(host, &self.path))
    }

    fn change(
        &self,
        context: &Context<'_>,
        plan: &mut Plan,
        settings: &Value,
        problem: &str,
        excerpt: String,
    ) {
        let change = Change {
            path: self.path.clone(),
            text: format!("{settings:#}\n"),
            scope: Scope::All,
            problem: format!("{problem} in {}", self.path.display()),
            excerpt,
        };
        plan.needs(&context.host, change);
    }
}

/// Reports the registries that users have logged in to, because docker gives a mirror no credentials.
fn check_logins(host: &Host, plan: &mut Plan) {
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
                Scope::Some,
                problem,
                "dfnode setup docker --mode proxy --write",
            );
        }
    }
}
