//! Finds a host's engines and how each reaches the node. It changes nothing.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use clap::ValueEnum as _;

use crate::engine::{DOCKER_SETTINGS, Engine, Mode, drop_in, name};
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::journal::Journal;
use crate::plan::{AffectedPulls, Plan, PlanInput};
use crate::{containerd, docker, engine_in_use, podman, proxy_mode, report};

/// The remedy for an engine whose files are right, but that lacks trust. It assumes the service's data folder.
pub const INSTALL_AUTHORITY: &str = "run `sudo dfnode ca install`, then restart the engines";

/// The state of one engine.
#[derive(Debug)]
pub struct EngineReport {
    /// Its kind.
    pub engine: Engine,
    /// Such as `docker` or `containerd of k3s`.
    pub name: String,
    /// How it reaches the node, if it does.
    pub route: Option<Mode>,
    /// Whether the running daemon sends HTTPS to the node, whatever its files say.
    pub runs_with_proxy: bool,
    /// The only registries that use that route, which include Docker Hub.
    pub only: Option<&'static str>,
    /// The evidence that nobody pulls with this engine. It is given only for an engine that is not set up.
    pub unused: Option<&'static str>,
    /// Whether some pulls may bypass the node even if a test pull does not.
    pub has_exceptions: bool,
    /// The daemon's socket on the host.
    pub socket: Option<PathBuf>,
    /// Whether that socket serves the Container Runtime Interface.
    pub has_cri: bool,
    /// The folder of its `hosts.toml` files on the host.
    pub hosts_dir: Option<PathBuf>,
    /// Empty if all pulls go through the node.
    pub findings: Vec<Finding>,
    /// Limits that need not be faults.
    pub caveats: Vec<String>,
    /// What must hold of the engine for `route` to be right.
    pub condition: Option<&'static str>,
}

/// Lists the engines of the surveyed host, except those in `skipped`.
pub fn engines(survey: &HostInspector, skipped: &[Engine]) -> Vec<EngineReport> {
    let host = &survey.host;
    let mut reports = Vec::new();
    let is_wanted = |engine: &&Engine| match survey.hosts_dir {
        _ if skipped.contains(engine) => false,
        Some(_) => **engine == Engine::Containerd,
        None => is_installed(host, **engine),
    };
    for &engine in Engine::value_variants().iter().filter(is_wanted) {
        let plans = survey
            .in_use(engine)
            .map_or_else(|| survey.in_mode(engine, None), Ok);
        let plans = plans.unwrap_or_else(|refusal| {
            let mut plan = Plan::new(name(engine), Mode::Proxy);
            plan.manual.push((AffectedPulls::All, refusal));
            vec![plan]
        });
        let pulling = plans
            .into_iter()
            .filter(|plan| !only_serves_docker(host, engine, plan));
        reports.extend(pulling.map(|plan| summarize(survey, engine, plan)));
    }
    reports
}

/// Whether this is the containerd that comes with docker, and never pulls.
fn only_serves_docker(host: &HostFiles, engine: Engine, plan: &Plan) -> bool {
    engine == Engine::Containerd
        && plan.hosts_dir.is_some()
        && !plan.has_cri
        && is_installed(host, Engine::Docker)
        && host.program("nerdctl").is_none()
}

fn summarize(survey: &HostInspector, engine: Engine, plan: Plan) -> EngineReport {
    let lacks_only_trust =
        plan.untrusted && survey.host.is_local() && plan.pending().next().is_none();
    let remedy = match survey.hosts_dir {
        Some(_) => {
            "see why in the log of the container `mirror`, or of `dfnode setup --watch`".to_owned()
        }
        None if lacks_only_trust => INSTALL_AUTHORITY.to_owned(),
        None => format!("run as root: dfnode setup {} --write", name(engine)),
    };
    let is_set_up =
        !plan.is_blocked() || survey.hosts_dir.is_some() || Journal::exists(&survey.host, engine);
    let findings = plan
        .pending()
        // The node itself knows whether it can read the layers.
        .filter(|change| change.scope != AffectedPulls::Layers)
        .map(|change| {
            if plan.runs_with_proxy && change.scope == AffectedPulls::All {
                "it runs with the node as its proxy, but its files would not start it that way"
            } else {
                change.problem.as_str()
            }
        })
        .chain(plan.untrusted.then_some(report::UNTRUSTED))
        .map(|problem| Finding::new(problem, &remedy))
        .chain(plan.manual.iter().map(|(scope, step)| {
            if lacks_only_trust && plan.runs_with_proxy && *scope == AffectedPulls::Reload {
                Finding::new(&step.problem, &remedy)
            } else {
                step.clone()
            }
        }))
        .collect();
    EngineReport {
        engine,
        route: plan.reaches_node().then_some(plan.mode),
        runs_with_proxy: plan.runs_with_proxy,
        has_exceptions: plan.misses(AffectedPulls::Some) || plan.misses(AffectedPulls::Reload),
        name: plan.name,
        only: plan.only,
        unused: engine_in_use::why_unused(&survey.host, engine).filter(|_| !is_set_up),
        socket: plan.socket,
        has_cri: plan.has_cri,
        hosts_dir: plan.hosts_dir,
        findings,
        caveats: plan.caveats.into_iter().map(|(_, note)| note).collect(),
        condition: plan.condition,
    }
}

/// Whether the host has the engine. A mounted host may show only its settings.
fn is_installed(host: &HostFiles, engine: Engine) -> bool {
    let (program, settings) = match engine {
        Engine::Containerd if containerd::is_bundled(host) => return true,
        Engine::Containerd => ("containerd", "/etc/containerd"),
        Engine::Docker => ("dockerd", DOCKER_SETTINGS),
        Engine::Podman => ("podman", "/etc/containers/containers.conf"),
        Engine::Crio => ("crio", "/etc/crio"),
    };
    host.program(program).is_some()
        || !host.is_local() && (host.has(settings) || host.has(drop_in(engine)))
}

/// The host to inspect, and its node.
#[derive(Debug)]
pub struct HostInspector {
    /// The host as it is on disk.
    pub host: HostFiles,
    /// The address on which the node's proxy listens.
    pub proxy: SocketAddr,
    /// The file of the node's certificate authority, which need not exist.
    pub certificate: PathBuf,
    /// Whether the node's configuration file names an upstream proxy.
    pub has_upstream: bool,
    /// The `mirror-upstream` in that file.
    pub mirror_upstream: Option<String>,
    /// The root folder of the containerd whose layers the node offers.
    pub containerd_root: Option<PathBuf>,
    /// The only folder that may be changed.
    pub hosts_dir: Option<PathBuf>,
    /// Whether the node takes a header of this name for a credential.
    pub is_credential: fn(&str) -> bool,
}

impl HostInspector {
    /// Returns a plan for each installation of an engine. Without `mode`, one that covers all registries is kept.
    ///
    /// # Errors
    /// If its settings cannot be read, or rule the mode out.
    pub fn plans(&self, engine: Engine, mode: Option<Mode>) -> Result<Vec<Plan>, Finding> {
        if mode.is_none()
            && self.hosts_dir.is_none()
            && let Some(plans) = self.in_use(engine)
            && !plans.iter().any(|plan| plan.only.is_some())
        {
            return Ok(plans);
        }
        self.in_mode(engine, mode)
    }

    /// Returns the plans for the mode that the engine's files are set to.
    fn in_use(&self, engine: Engine) -> Option<Vec<Plan>> {
        [Mode::Proxy, Mode::Mirror]
            .into_iter()
            .filter_map(|mode| self.in_mode(engine, Some(mode)).ok())
            .find(|plans| !plans.iter().any(|plan| plan.misses(AffectedPulls::All)))
    }

    fn in_mode(&self, engine: Engine, mode: Option<Mode>) -> Result<Vec<Plan>, Finding> {
        let (host, hosts_dir) = (&self.host, self.hosts_dir.as_deref());
        // Only root can read a journal. Other users see setup's changes as the administrator's.
        let journal = Journal::of_engine(host, engine, hosts_dir);
        let context = PlanInput {
            host: journal.map_or_else(|_| host.clone(), |journal| journal.original_host()),
            proxy: reachable(self.proxy),
            certificate: &self.certificate,
            containerd_root: self.containerd_root.as_deref(),
            has_upstream: self.has_upstream,
            mirror_upstream: self.mirror_upstream.as_deref(),
            hosts_dir,
            is_credential: self.is_credential,
        };
        let mut plans = match engine {
            Engine::Containerd => containerd::plans(&context, mode.unwrap_or(Mode::Mirror))?,
            Engine::Docker => vec![docker::plan(&context, mode)?],
            Engine::Podman => vec![podman::plan(&context)?],
            Engine::Crio => vec![proxy_mode::crio(&context)?],
        };
        let mut obsolete = context.host.overlay;
        for change in plans.iter().flat_map(|plan| &plan.changes) {
            obsolete.remove(&change.path);
        }
        if let Some(first) = plans.first_mut() {
            first.obsolete = obsolete.into_keys().collect();
        }
        Ok(plans)
    }
}

/// Replaces a wildcard listen address by loopback.
pub fn reachable(mut proxy: SocketAddr) -> SocketAddr {
    match &mut proxy {
        SocketAddr::V4(any) if any.ip().is_unspecified() => any.set_ip(Ipv4Addr::LOCALHOST),
        SocketAddr::V6(any) if any.ip().is_unspecified() => any.set_ip(Ipv6Addr::LOCALHOST),
        SocketAddr::V4(_) | SocketAddr::V6(_) => {}
    }
    proxy
}
