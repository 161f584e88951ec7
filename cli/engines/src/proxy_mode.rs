//! Points an engine's proxy variables at the node.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::engine::{Engine, MARK, Mode, drop_in};
use crate::finding::Finding;
use crate::host_files::HostFiles;
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};
use crate::process::{Process, flag};
use crate::registries_conf;
use crate::service_unit::Service;
use crate::trust::{self, TrustStore};
use crate::variables::{VariableValue, Variables};

/// Hosts that always bypass the proxy.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// The names and networks of pods and services. Network plugins inherit the engine's variables and call them.
#[rustfmt::skip]
const CLUSTER: [&str; 7] = [
    ".svc", ".cluster.local", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7",
];

/// Plans for CRI-O, which needs only its variables.
pub(crate) fn crio(context: &PlanInput<'_>) -> Result<Plan, Finding> {
    let mut plan = Plan::new("crio", Mode::Proxy);
    (plan.socket, plan.has_cri) = (Some("/run/crio/crio.sock".into()), true);
    let service = Service::load(&context.host, "crio");
    configure(context, &mut plan, Engine::Crio, &service)?;
    registries_conf::check(&context.host, &mut plan);
    let process = Process::daemons(&context.host, "crio").next();
    check_running(context, &mut plan, &service, process.as_ref(), None);
    Ok(plan)
}

/// Plans the variables of a daemon, and its trust.
pub(crate) fn configure(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    engine: Engine,
    service: &Service,
) -> Result<(), Finding> {
    let (host, present) = (&context.host, &service.variables);
    check_upstream(context, present)?;
    check_exceptions(plan, present);
    trust::check(context, plan);
    if plan.has_cri {
        plan.notes.push(
            "NO_PROXY covers pods, services and all private networks, so name a private registry by its host name, not its address".into(),
        );
    }
    if uses_node(context, present) && (!plan.has_cri || present.exceptions().contains(&".svc")) {
        return Ok(());
    }
    let wanted = assignments(context, present, plan.has_cri);
    let lines = |form: fn(&String) -> String| wanted.iter().map(form).collect::<String>();
    let path = drop_in(engine);
    let unit = format!(
        "[Service]\n{}",
        lines(|pair| format!("Environment=\"{pair}\"\n"))
    );
    let mut files = vec![(path.clone(), unit)];
    if let Some(script) = &service.script {
        files.push((script.clone(), lines(|pair| format!("export \"{pair}\"\n"))));
    }
    if overriding_file(host, service, &files, &wanted).is_some() {
        // systemd lets the last environment file override every other setting.
        let file = path.with_extension("env");
        files[0].1 = format!("{}EnvironmentFile={}\n", files[0].1, file.display());
        files.insert(0, (file, lines(|pair| format!("{pair}\n"))));
    }
    if let Some(file) = overriding_file(host, service, &files, &wanted) {
        let problem = format!(
            "{} overrides the proxy variables of dfnode's drop-in",
            file.display()
        );
        return Err(Finding::new(problem, "remove them there"));
    }
    let problem = format!(
        "the service files of {} do not set the proxy variables, such as HTTPS_PROXY={}",
        plan.name,
        context.url()
    );
    // The first release sets the proxy without the exceptions for pods.
    let works = host.read_from_disk(&path)?.is_some_and(|text| {
        text.contains(&wanted[1]) && service.script.is_none() && files.len() == 1
    });
    let scope = if works {
        AffectedPulls::Some
    } else {
        AffectedPulls::All
    };
    for (path, excerpt) in files {
        let text = appended(&host.read(&path)?.unwrap_or_default(), &excerpt);
        plan.needs(
            host,
            Change {
                path,
                text,
                scope,
                problem: problem.clone(),
                excerpt,
            },
        );
    }
    Ok(())
}

fn appended(old: &str, lines: &str) -> String {
    let end = if old.is_empty() || old.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    format!("{old}{end}{MARK}\n{lines}")
}

/// Returns the file that would still override a wanted variable after these lines are added.
fn overriding_file(
    host: &HostFiles,
    service: &Service,
    files: &[(PathBuf, String)],
    wanted: &[String],
) -> Option<PathBuf> {
    let mut changed = host.clone();
    for (path, lines) in files {
        changed
            .overlay
            .insert(path.clone(), Some(appended(&host.text(path), lines)));
    }
    let result = Service::load(&changed, &service.name).variables;
    wanted
        .iter()
        .filter_map(|pair| pair.split_once('='))
        .find_map(|(name, value)| match result.0.get(name) {
            Some(setting) => (setting.value != value).then(|| setting.source.clone()),
            None => Some("a later drop-in".into()),
        })
}

/// Returns the variables as `NAME=value`. The present exceptions stay.
pub(crate) fn assignments(
    context: &PlanInput<'_>,
    present: &Variables,
    has_pods: bool,
) -> [String; 3] {
    let mut direct = LOCAL.to_vec();
    // Other characters match no host, and would need quoting.
    let is_plain = |entry: &&str| {
        entry
            .chars()
            .all(|c| c.is_alphanumeric() || "._-:/*[]".contains(c))
    };
    let cluster = CLUSTER.into_iter().filter(|_| has_pods);
    for entry in present
        .exceptions()
        .into_iter()
        .filter(is_plain)
        .chain(cluster)
    {
        if !direct.contains(&entry) {
            direct.push(entry);
        }
    }
    let url = context.url();
    [
        format!("HTTP_PROXY={url}"),
        format!("HTTPS_PROXY={url}"),
        format!("NO_PROXY={}", direct.join(",")),
    ]
}

/// Whether these variables send HTTPS to the node.
pub(crate) fn uses_node(context: &PlanInput<'_>, variables: &Variables) -> bool {
    variables
        .effective("HTTPS_PROXY")
        .is_some_and(|proxy| names_node(context, proxy))
}

/// Whether a proxy variable names the node. Its scheme is optional.
pub(crate) fn names_node(context: &PlanInput<'_>, proxy: &VariableValue) -> bool {
    context.is_node(&proxy.value) || context.is_node(&format!("http://{}", proxy.value))
}

/// Fails if the engine needs another proxy to reach registries, and the node has none.
pub(crate) fn check_upstream(
    context: &PlanInput<'_>,
    variables: &Variables,
) -> Result<(), Finding> {
    let proxies = ["HTTPS_PROXY", "HTTP_PROXY"].map(|name| variables.effective(name));
    match proxies.into_iter().flatten().next() {
        Some(other)
            if !names_node(context, other)
                && !is_from_setup(&other.source)
                && !node_has_upstream(context) =>
        {
            Err(Finding::new(
                format!(
                    "{} sets another proxy already, and the node does not use one",
                    other.source.display()
                ),
                "restart the node with that proxy (dfnode run --upstream-proxy URL), then run setup again",
            ))
        }
        Some(_) | None => Ok(()),
    }
}

fn is_from_setup(path: &Path) -> bool {
    path.file_stem()
        .is_some_and(|stem| stem == "dfnode" || stem == "60-dfnode")
}

fn node_has_upstream(context: &PlanInput<'_>) -> bool {
    let has_upstream = |node: Process| {
        let variables = node.variables(&context.host).unwrap_or_default();
        let proxies =
            ["DFNODE_UPSTREAM_PROXY", "HTTPS_PROXY"].map(|name| variables.effective(name));
        !flag(&node.args, &["--upstream-proxy"]).is_empty()
            || proxies
                .into_iter()
                .flatten()
                .any(|proxy| !names_node(context, proxy))
    };
    context.has_upstream || Process::nodes(&context.host).any(has_upstream)
}

/// Reports the entries of `NO_PROXY` that can name a registry.
pub(crate) fn check_exceptions(plan: &mut Plan, variables: &Variables) {
    let mut entries = variables.exceptions();
    entries.retain(|entry| {
        let address = entry
            .split('/')
            .next()
            .and_then(|address| address.parse::<IpAddr>().ok());
        let is_of_pods = plan.has_cri && (address.is_some() || CLUSTER.contains(entry));
        !(is_of_pods
            || LOCAL.contains(entry)
            || address.is_some_and(|address| address.is_loopback()))
    });
    if let Some(list) = variables
        .effective("NO_PROXY")
        .filter(|_| !entries.is_empty())
    {
        plan.lacks(
            if entries.contains(&"*") { AffectedPulls::All } else { AffectedPulls::Some },
            format!("NO_PROXY in {} lets pulls from {} bypass the node", list.source.display(), entries.join(", ")),
            "remove registries from that list, then run setup again; the node has its own list, --upstream-direct",
        );
    }
}

/// Reports a daemon that has not loaded its variables or trust. `loaded` is the daemon's own answer, if there is one.
pub(crate) fn check_running(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    service: &Service,
    process: Option<&Process>,
    loaded: Option<bool>,
) {
    let host = &context.host;
    let Some(process) = process else {
        return plan.needs_start(host, &service.restart());
    };
    let loaded = loaded.or_else(|| Some(uses_node(context, &process.variables(host)?)));
    plan.runs_with_proxy = loaded == Some(true);
    let mut files = plan
        .changes
        .iter()
        .map(|change| change.path.clone())
        .collect::<Vec<_>>();
    if loaded.is_none() {
        files.extend(
            service
                .variables
                .effective("HTTPS_PROXY")
                .map(|proxy| proxy.source.clone()),
        );
    }
    let is_stale = loaded == Some(false) || files.iter().any(|file| process.predates(host, file));
    let why = if is_stale {
        if plan.pending().next().is_none() {
            return plan.needs_restart(&service.restart());
        }
        "after its files are changed"
    } else if plan.untrusted {
        "after the authority is installed"
    } else if process.predates(host, &TrustStore::of(host).path) {
        "to load the node's certificate authority"
    } else {
        return;
    };
    let problem = format!("the running {} needs a restart {why}", plan.name);
    plan.lacks(AffectedPulls::Reload, problem, service.restart());
}

/// Reports proxy variables that get in the way of a mirror.
pub(crate) fn check_beside_mirror(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    service: &Service,
    process: Option<&Process>,
) {
    if let Err(finding) = check_upstream(context, &service.variables) {
        plan.manual.push((AffectedPulls::Some, finding));
    }
    let running = process.and_then(|process| process.variables(&context.host));
    if running.is_some_and(|running| uses_node(context, &running))
        && !uses_node(context, &service.variables)
    {
        plan.needs_restart(&service.restart());
    }
}
