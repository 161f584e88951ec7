//! Resolves the upstream proxies from dfnode's own settings, else from the usual proxy variables.

use std::collections::BTreeMap;
use std::env;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dfnode_node::get::Role;
use dfnode_node::outbound::{DirectRule, HttpProxy, Routes, UnusableProxy};
use dfnode_proxy::PROXY_PORT;
use url::{Host, Url};

use super::{SettingOrigin, Settings};
use crate::exit::{Exit, ExitError};
use crate::settings::ListenAddrOrOff;

/// The variables for each purpose, in order of precedence.
const HTTP: &[&str] = &["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"];
const HTTPS: &[&str] = &["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];
const DIRECT: &[&str] = &["no_proxy", "NO_PROXY"];

pub(crate) const DEFAULT_LISTEN: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PROXY_PORT);

/// The proxy variables that are set and not empty.
#[derive(Debug, Clone, Default)]
pub struct ProxyVariables(BTreeMap<&'static str, String>);

impl ProxyVariables {
    /// Reads this process's environment.
    pub fn read() -> Self {
        // A web server passes a client's `Proxy` header to CGI programs as HTTP_PROXY.
        let is_cgi = env::var_os("REQUEST_METHOD").is_some();
        let names = [HTTP, HTTPS, DIRECT].concat().into_iter();
        let names = names.filter(|name| !is_cgi || *name != "HTTP_PROXY");
        let set = names.filter_map(|name| {
            let value = env::var_os(name)?;
            let value = value.to_string_lossy();
            // Docker's `--env-file` keeps the quotes.
            let value = value.trim().trim_matches(['"', '\'']);
            (!value.is_empty()).then(|| (name, value.to_owned()))
        });
        Self(set.collect())
    }

    /// Returns a note for the user if a download of `url` may not have used the proxy that these variables name.
    pub fn explain(
        &self,
        url: &Url,
        is_embedded: bool,
        failure: Option<&ExitError>,
    ) -> Option<String> {
        let names = if url.scheme() == "http" { HTTP } else { HTTPS };
        let (name, text) = self.among(names).next()?;
        let exit = failure.map(|failure| failure.exit);
        let is_unreached = matches!(exit, Some(Exit::SourceFailed | Exit::Timeout));
        match parse(name, text) {
            Err(fault) if is_embedded => Some(fault),
            Ok(proxy) if !is_embedded && is_unreached && !is_at(&proxy, DEFAULT_LISTEN) => {
                Some(format!(
                    "the running node uses its own proxy settings, not this command's {name}; \
                     if it has none, set upstream-proxy in its configuration and restart it"
                ))
            }
            Ok(_) | Err(_) => None,
        }
    }

    fn among(&self, names: &'static [&str]) -> impl Iterator<Item = (&str, &str)> {
        let names = names.iter();
        names.filter_map(|name| Some((*name, self.0.get(name)?.as_str())))
    }
}

/// The proxy for one URL scheme.
#[derive(Debug, Clone)]
pub struct SchemeProxy {
    /// The proxy's address.
    pub url: Url,
    /// Where it is set.
    pub origin: SettingOrigin,
    /// Whether a variable names the address of dfnode's own proxy, as it does when set for the whole host.
    pub is_own: bool,
}

/// The upstream settings in effect.
#[derive(Debug)]
pub struct UpstreamProxies {
    /// The proxy for http URLs.
    pub http: Option<SchemeProxy>,
    /// The proxy for https URLs.
    pub https: Option<SchemeProxy>,
    /// The hosts that are reached without a proxy.
    pub direct: Vec<DirectRule>,
    /// Where those are set.
    pub direct_origin: SettingOrigin,
    /// The unusable variables and entries. They do not stop a node, because they may be meant for other programs.
    pub ignored: Vec<String>,
}

impl UpstreamProxies {
    /// Takes the settings first, and then the variables.
    pub fn of(settings: &Settings) -> Self {
        let mut ignored = Vec::new();
        let http = choose(settings, HTTP, &mut ignored);
        let https = choose(settings, HTTPS, &mut ignored);
        let mut direct = settings.values.upstream_direct.clone();
        let mut direct_origin = settings.origin("upstream-direct").clone();
        if direct.is_empty()
            && (http.is_some() || https.is_some())
            && let Some((name, text)) = settings.proxy_variables.among(DIRECT).next()
        {
            direct_origin = SettingOrigin::Variable(name.to_owned());
            for entry in text.replace([',', ';'], " ").split_whitespace() {
                match entry.parse() {
                    Ok(rule) => direct.push(rule),
                    Err(error) => ignored.push(format!("an entry of {name} is ignored: {error}")),
                }
            }
        }
        ignored.sort();
        ignored.dedup();
        Self {
            http,
            https,
            direct,
            direct_origin,
            ignored,
        }
    }
}

/// Returns the routes of a node with these settings, and logs them.
pub fn routes(settings: &Settings, role: Role) -> Result<Arc<Routes>, ExitError> {
    let upstream = UpstreamProxies::of(settings);
    for fault in &upstream.ignored {
        tracing::warn!("{fault}");
    }
    let has_proxy = role == Role::Daemon && settings.values.proxy != Some(ListenAddrOrOff::Off);
    let proxy = |scheme: &str, choice: Option<SchemeProxy>| {
        let choice = choice.filter(|choice| !(choice.is_own && has_proxy));
        let proxy = choice.map(
            |SchemeProxy {
                 url,
                 origin,
                 is_own,
             }| {
                let mut proxy = HttpProxy::new(&url)?;
                proxy.skips_host_local = settings.values.upstream_proxy.is_none();
                proxy.is_optional = is_own;
                tracing::info!("{scheme} goes through {} ({origin})", without_login(&url));
                Ok::<_, UnusableProxy>(proxy)
            },
        );
        proxy.transpose()
    };
    let (http, https) = (
        proxy("http", upstream.http)?,
        proxy("https", upstream.https)?,
    );
    Ok(Arc::new(Routes::new(http, https, upstream.direct)))
}

/// Replaces the user and the password, for display. Either may be a secret.
pub fn without_login(url: &Url) -> String {
    let text = url.as_str();
    let scheme = text.find("://").map_or("", |end| &text[..end + 3]);
    match text.rsplit_once('@') {
        Some((_, rest)) => format!("{scheme}***@{rest}"),
        None => text.to_owned(),
    }
}

/// Chooses `upstream-proxy`, else the first usable variable. One that names dfnode's own proxy comes last.
fn choose(
    settings: &Settings,
    names: &'static [&str],
    ignored: &mut Vec<String>,
) -> Option<SchemeProxy> {
    if let Some(url) = &settings.values.upstream_proxy {
        return Some(SchemeProxy {
            url: url.clone(),
            origin: settings.origin("upstream-proxy").clone(),
            is_own: false,
        });
    }
    let listen = match settings.values.proxy {
        Some(ListenAddrOrOff::At(address)) => address,
        Some(ListenAddrOrOff::Off) | None => DEFAULT_LISTEN,
    };
    let mut own = None;
    for (name, text) in settings.proxy_variables.among(names) {
        let choice = parse(name, text).map(|url| SchemeProxy {
            is_own: is_at(&url, listen),
            url,
            origin: SettingOrigin::Variable(name.to_owned()),
        });
        match choice {
            Ok(mut choice) if choice.is_own => {
                // dfnode's proxy speaks no TLS. Changing between these two schemes cannot fail.
                let _ = choice.url.set_scheme("http");
                own = own.or(Some(choice));
            }
            Ok(choice) => return Some(choice),
            Err(fault) => ignored.push(fault),
        }
    }
    own
}

/// Parses a variable, in which the scheme is optional. The error omits the value, which may hold a password.
fn parse(name: &str, text: &str) -> Result<Url, String> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let url = Url::parse(&format!("{scheme}{text}")).ok();
    url.filter(|url| HttpProxy::new(url).is_ok())
        .ok_or_else(|| format!("{name} is ignored: {UnusableProxy}"))
}

/// Whether `url` evidently names the listener at `listen`. The `Via` header reveals the other cases.
fn is_at(url: &Url, listen: SocketAddr) -> bool {
    let ip: IpAddr = match url.host() {
        Some(Host::Ipv4(ip)) => ip.into(),
        Some(Host::Ipv6(ip)) => ip.into(),
        Some(Host::Domain("localhost")) => Ipv4Addr::LOCALHOST.into(),
        Some(Host::Domain(_)) | None => return false,
    };
    url.port_or_known_default() == Some(listen.port())
        && (ip == listen.ip() || ip.is_loopback() && listen.ip().is_unspecified())
}
