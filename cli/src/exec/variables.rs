//! The variables that make programs use a node.

use std::fs;
use std::path::PathBuf;

use dfnode_proxy::{HUB_PATH, MODELSCOPE_PATH, ToolsView};
use url::Url;

use super::ca_bundle;

/// A name and its value.
pub(crate) type Variable = (&'static str, String);

const HUBS: [(&str, &str); 2] = [
    ("HF_ENDPOINT", HUB_PATH),
    ("MODELSCOPE_ENDPOINT", MODELSCOPE_PATH),
];
/// apt reads only the lower case, and some programs only the upper case.
const PROXIES: [&str; 4] = ["http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY"];
const EXCEPTIONS: [&str; 2] = ["no_proxy", "NO_PROXY"];
/// This host, and the services from which clouds' SDKs get their roles.
const DIRECT: &str =
    "localhost,127.0.0.1,::1,169.254.169.254,169.254.170.2,169.254.170.23,metadata.google.internal";
/// The names under which programs look for certificates. No one of them serves all.
const BUNDLES: [&str; 10] = [
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "AWS_CA_BUNDLE",
    "PIP_CERT",
    "NODE_EXTRA_CA_CERTS",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
    "CONDA_SSL_VERIFY",
    "MAMBA_SSL_VERIFY",
];
/// Run:ai's streamer gives up on a range that waits for a few seconds behind its others.
const STREAMER_TIMEOUT: (&str, &str) = ("RUNAI_STREAMER_S3_REQUEST_TIMEOUT_MS", "30000");

/// The variables to set, and what they do not cover.
#[derive(Debug, Default)]
pub(crate) struct EnvPlan {
    pub(crate) variables: Vec<Variable>,
    pub(crate) limits: Vec<String>,
}

fn own(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Why this process cannot use the node, if it cannot: the node would lack the proxy that leads out of this network.
pub(crate) fn obstacle(view: &ToolsView) -> Option<String> {
    let is_other = |name: &&str| own(name).is_some_and(|proxy| !is_node(&proxy, view));
    let mut names = PROXIES.into_iter().chain(["all_proxy", "ALL_PROXY"]);
    let name = names.find(is_other).filter(|_| !view.has_upstream_proxy)?;
    Some(format!(
        "{name} names another proxy, which the node does not use; start the node with --upstream-proxy, or unset {name}"
    ))
}

/// Whether a variable's value leads to the node's proxy.
fn is_node(value: &str, view: &ToolsView) -> bool {
    let scheme = if value.contains("://") { "" } else { "http://" };
    Url::parse(&format!("{scheme}{value}")).is_ok_and(|url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        url.port() == Some(view.proxy.port())
            && (host == "localhost" || host.parse() == Ok(view.proxy.ip()))
    })
}

/// The variables of this process that name another hub than the node's, each with a sentence about it.
pub(crate) fn other_hubs(view: &ToolsView) -> Vec<(&'static str, String)> {
    let flags = ["--hub-upstream", "--modelscope-upstream"];
    let hubs = HUBS.into_iter().zip([&view.hub, &view.modelscope]);
    let others = hubs.zip(flags).filter_map(|(((name, _), hub), flag)| {
        let named = own(name)?;
        let is_other = named.trim_end_matches('/') != hub && !is_node(&named, view);
        let what = format!(
            "{name} names another hub than the node's ({hub}) and is kept; to share that one, start the node with {flag}"
        );
        is_other.then_some((name, what))
    });
    others.collect()
}

fn hubs(address: &str) -> impl Iterator<Item = Variable> {
    let endpoint = move |(name, path)| (name, format!("http://{address}{path}"));
    HUBS.into_iter().map(endpoint)
}

fn proxies(address: &str, direct: &str) -> impl Iterator<Item = Variable> {
    let proxies = PROXIES.map(|name| (name, format!("http://{address}")));
    let exceptions = EXCEPTIONS.map(|name| (name, direct.to_owned()));
    proxies.into_iter().chain(exceptions)
}

impl EnvPlan {
    /// Adds to the variables of this process. Fails with the reason why the node cannot be used.
    pub(super) fn for_this_process(view: &ToolsView) -> Result<Self, String> {
        if let Some(why) = obstacle(view) {
            return Err(why);
        }
        let (address, mut plan) = (view.proxy.to_string(), Self::default());
        plan.variables.extend(hubs(&address));
        for (kept, why) in other_hubs(view) {
            plan.variables.retain(|(name, _)| *name != kept);
            plan.limits.push(why);
        }
        match view.authority.as_deref().map(trust).transpose() {
            Ok(trust) => plan.variables.extend(trust.into_iter().flatten()),
            Err(why) => {
                plan.limits.push(format!("only hubs are shared: {why}"));
                return Ok(plan);
            }
        }
        let direct = exceptions(&view.proxy.ip().to_string());
        plan.variables.extend(proxies(&address, &direct));
        let (name, value) = STREAMER_TIMEOUT;
        if !view.stores.is_empty() && own(name).is_none() {
            plan.variables.push((name, value.to_owned()));
        }
        Ok(plan)
    }

    /// For a container that reaches the node at `address`. Without a `bundle` it could not use the proxy for TLS.
    pub(super) fn for_container(address: &str, bundle: Option<&str>) -> Self {
        let mut plan = Self::default();
        plan.variables.extend(hubs(address));
        if let Some(bundle) = bundle {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let direct = format!("{DIRECT},{host},.svc,.cluster.local");
            plan.variables.extend(proxies(address, &direct));
            let bundles = BUNDLES.map(|name| (name, bundle.to_owned()));
            plan.variables.extend(bundles);
        }
        plan
    }
}

/// The hosts that this process already reaches directly, and those that it must.
fn exceptions(node: &str) -> String {
    let lists: Vec<_> = EXCEPTIONS.into_iter().filter_map(own).collect();
    let lists = lists.iter().map(String::as_str).chain([DIRECT, node]);
    let mut hosts = Vec::new();
    for host in lists.flat_map(|list| list.split(',')).map(str::trim) {
        if !host.is_empty() && !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    // Most programs know the wildcard only by itself.
    if hosts.contains(&"*") {
        return "*".to_owned();
    }
    hosts.join(",")
}

/// The variables that make programs trust `authority` besides what they trust now.
fn trust(authority: &str) -> Result<Vec<Variable>, String> {
    let save = |text: &str, ending| {
        ca_bundle::save(text, ending)
            .map_err(|error| format!("cannot save the certificates: {error}"))
    };
    let roots = ca_bundle::system_roots();
    if roots.is_empty() {
        // A bundle of the authority alone would replace the certificates that programs bring.
        return Err("this system has no certificates; install `ca-certificates`".to_owned());
    }
    let (usual, mut variables) = (
        save(&ca_bundle::joined(&roots, authority), "pem")?,
        Vec::new(),
    );
    for name in BUNDLES {
        // `SSL_CERT_FILE` is a part of the system's certificates.
        match own(name).filter(|_| name != BUNDLES[0]).map(fs::read) {
            None => variables.push((name, usual.clone())),
            Some(Ok(own)) => {
                let text = ca_bundle::joined(&ca_bundle::public_part(&own), authority);
                variables.push((name, save(&text, "pem")?));
            }
            // The value is a folder, or a word such as `false`.
            Some(Err(_)) => {}
        }
    }
    // apt has no variable for certificates, but one for a further file of settings.
    let theirs = std::env::var_os("APT_CONFIG").map(PathBuf::from);
    if let Some(apt) = ca_bundle::apt_settings(theirs.as_deref(), &usual) {
        variables.push(("APT_CONFIG", save(&apt, "conf")?));
    }
    Ok(variables)
}
