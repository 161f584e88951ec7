//! All the names of what a URL asks for.
//!
//! A rule and a request each become a few *keys*, and match if they have one in common. A key that ends in `/` covers
//! all keys below it. Keys exist only in memory.

use dfnode_source::hubs::usual_host;
use dfnode_source::{is_web, normalize, served_at};
use percent_encoding::percent_decode_str;
use url::Url;

use super::hub_name::HubName;

const DOCKER_HUB: [&str; 4] = [
    "registry-1.docker.io",
    "docker.io",
    "index.docker.io",
    "registry.hub.docker.com",
];
/// For each vendor's store: its scheme, the label that follows a bucket's name in a host, and its domain.
const VENDORS: [(&str, &str, &str); 6] = [
    ("s3", "s3", ".amazonaws.com"),
    ("s3", "s3", ".amazonaws.com.cn"),
    ("gs", "storage", ".googleapis.com"),
    ("oss", "oss", ".aliyuncs.com"),
    ("cos", "cos", ".myqcloud.com"),
    ("obs", "obs", ".myhuaweicloud.com"),
];

/// A self-hosted store or hub: the scheme of its names, and its URL.
pub type Server = (&'static str, Url);

/// The keys of a rule that is a URL. A web URL covers no other server that has the same bucket or repository.
pub(super) fn of_rule(url: &Url) -> Vec<String> {
    if !is_web(url) {
        let hub = HubName::of_url(url).map(|name| name.key("", &name.revision));
        return vec![hub.unwrap_or_else(|| key(url))];
    }
    let hub = hub_name(url, &[]).map(|name| {
        // A web URL cannot leave the revision out, and clients ask for the default branch by its commit.
        let revision = Some(&*name.revision).filter(|it| *it != name.default_revision());
        name.key(&server(url), revision.unwrap_or_default())
    });
    let at_vendor = at_vendor(url).map(|(_, key)| key);
    [key(url)].into_iter().chain(hub).chain(at_vendor).collect()
}

/// The keys of a request. `commit` is what a hub has resolved its revision to.
pub(super) fn of_request(url: &Url, commit: Option<&str>, servers: &[Server]) -> Vec<String> {
    let mut keys = vec![key(url)];
    keys.extend(hosts(url));
    if is_web(url) {
        // Most servers read the path in this way.
        let tidy = tidied(url);
        keys.push(key(&tidy));
        keys.extend(store_names(url, servers));
        if let Some(name) = hub_name(&tidy, servers) {
            keys.extend(name.keys(&server(url), commit));
        }
        // An image's name does not show which part of it precedes `/v2`.
        if let Some((prefix, rest)) = tidy.path().split_once("/v2/")
            && rest.contains("/manifests/")
        {
            keys.push(format!("https://{}/v2{prefix}/{rest}", server(url)));
        }
        // A mirror learns from this parameter which registry is meant.
        let registry = parameter(url, "ns").map(|host| format!("https://{host}{}", tidy.path()));
        if let Some(Ok(meant)) = registry.map(|it| it.parse()) {
            keys.extend(hosts(&meant).into_iter().chain([key(&meant)]));
        }
        return keys;
    }
    let served = web_urls(url);
    for web in &served {
        keys.extend(hosts(web).into_iter().chain([key(web)]));
        keys.extend(store_names(web, servers));
    }
    if let Some(name) = HubName::of_url(url) {
        keys.extend(name.keys(&served.first().map_or_default(server), commit));
    }
    keys
}

/// The web URLs of an object, a folder or a hub's file. There are none unless the URL says which server has it.
pub fn web_urls(url: &Url) -> Vec<Url> {
    let normal = normalize(url).unwrap_or_else(|_| url.clone());
    let endpoint = parameter(&normal, "endpoint");
    if is_web(url) || endpoint.is_some() && parameter(url, "endpoint").is_none() {
        return Vec::new();
    }
    let Some(endpoint) = endpoint.filter(|_| HubName::of_url(url).is_none()) else {
        return Vec::from_iter(Some(served_at(&normal)).filter(is_web));
    };
    let (bucket, path) = (normal.host_str().unwrap_or_default(), normal.path());
    let in_host = endpoint.replacen("://", &format!("://{bucket}."), 1);
    let both = [
        format!("{endpoint}/{bucket}{path}"),
        format!("{in_host}{path}"),
    ];
    both.iter().filter_map(|it| it.parse().ok()).collect()
}

/// The one name of a host.
pub(super) fn host(name: &str) -> String {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    if DOCKER_HUB.contains(&name.as_str()) {
        return DOCKER_HUB[0].to_owned();
    }
    usual_host(&name).to_owned()
}

fn host_of(url: &Url) -> String {
    host(url.host_str().unwrap_or_default())
}

fn hosts(url: &Url) -> [String; 2] {
    let port = url.port_or_known_default().unwrap_or_default();
    [format!("{}:{port}", host_of(url)), host_of(url)]
}

/// The host and any unusual port. A site has the same content with and without TLS.
fn server(url: &Url) -> String {
    match url.port() {
        None | Some(80 | 443) => host_of(url),
        Some(port) => format!("{}:{port}", host_of(url)),
    }
}

fn key(url: &Url) -> String {
    let scheme = if is_web(url) { "https" } else { url.scheme() };
    format!("{scheme}://{}{}", server(url), path(url))
}

fn path(url: &Url) -> String {
    decode(url.path())
}

/// Undoes the escapes of a URL, and keeps different bytes apart even if they are not UTF-8.
pub(super) fn decode(text: &str) -> String {
    percent_decode_str(text).map(char::from).collect()
}

pub(super) fn parameter(url: &Url, name: &str) -> Option<String> {
    let found = url.query_pairs().find(|(its, _)| its == name);
    found.map(|(_, value)| value.into_owned())
}

/// `url` without doubled slashes, and without dots between escaped ones.
fn tidied(url: &Url) -> Url {
    let (mut tidy, mut written) = (url.clone(), url.path().to_owned());
    let decoded = path(url);
    if ["//", "/./", "/../"].iter().any(|it| decoded.contains(it)) {
        written = written.replace("%2F", "/").replace("%2f", "/");
        while written.contains("//") {
            written = written.replace("//", "/");
        }
        tidy.set_path(&written);
    }
    tidy
}

fn hub_name(url: &Url, servers: &[Server]) -> Option<HubName> {
    let at = server(url);
    let public = [("hf", "huggingface.co"), ("modelscope", "modelscope.cn")];
    let public = public.iter().filter(|it| it.1 == at).map(|it| (it.0, ""));
    let own = servers.iter().filter(|it| server(&it.1) == at);
    let mut known = public.chain(own.map(|it| (it.0, it.1.path().trim_end_matches('/'))));
    known
        .find_map(|(scheme, prefix)| HubName::at_hub(scheme, url.path().strip_prefix(prefix)?, url))
        .or_else(|| HubName::at_any_server(url))
}

/// The names that the stores' own schemes give a web URL.
fn store_names(url: &Url, servers: &[Server]) -> Vec<String> {
    let (at, path) = (server(url), path(url));
    let mut names = at_vendor(url).map_or_else(Vec::new, |(name, key)| vec![name, key]);
    if at.ends_with(".blob.core.windows.net") {
        names.push(format!("abs:/{path}"));
    }
    if let Some(path) = path.strip_prefix("/webhdfs/v1") {
        for scheme in ["hdfs", "webhdfs", "swebhdfs"] {
            let is_usual = matches!(url.port(), Some(9870 | 9871));
            names.push(format!("{scheme}://{at}{path}"));
            names.extend(is_usual.then(|| format!("{scheme}://{}{path}", host_of(url))));
        }
    }
    for (_, store) in servers.iter().filter(|(scheme, _)| *scheme == "s3") {
        let own = server(store);
        let Some(object) = at.strip_suffix(&own).and_then(|it| object(it, &path)) else {
            continue;
        };
        let (bucket, rest) = object.split_once('/').unwrap_or((&object, ""));
        names.push(format!("s3://{object}"));
        names.push(format!("https://{own}/{object}"));
        names.push(format!("https://{bucket}.{own}/{rest}"));
        names.extend(hosts(store));
    }
    names
}

/// `BUCKET/KEY`. `front` is what precedes the store's own name in the host.
fn object(front: &str, path: &str) -> Option<String> {
    match front {
        "" => Some(path.strip_prefix('/')?.to_owned()).filter(|it| !it.is_empty()),
        front => Some(format!("{}{path}", front.strip_suffix('.')?)),
    }
}

/// The name of an object in a vendor's store, and the key that all its regions and styles of URL share.
fn at_vendor(url: &Url) -> Option<(String, String)> {
    let (host, mut path) = (host_of(url), path(url));
    let (scheme, label, domain) = VENDORS.into_iter().find(|it| host.ends_with(it.2))?;
    let dotted = format!(".{host}");
    let starts = ['.', '-'].map(|end| dotted.rfind(&format!(".{label}{end}")));
    let front = &host[..starts.into_iter().max()??];
    // Google's libraries read objects through its JSON API.
    if let Some(rest) = path
        .trim_start_matches("/download")
        .strip_prefix("/storage/v1/b")
        && scheme == "gs"
    {
        path = rest.replacen("/o/", "/", 1);
    }
    let object = object(front, &path)?;
    Some((format!("{scheme}://{object}"), format!("{domain} {object}")))
}
