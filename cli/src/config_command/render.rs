//! `dfnode config print`: renders a valid configuration file, annotated with the origin of each value.

use std::fmt::Write as _;
use std::path::PathBuf;

use dfnode_base::redact;
use dfnode_daemon::settings::{NodeArgs, keys};
use toml::{Table, Value};

use crate::config::{
    SchemeProxy, SettingOrigin, Settings, UpstreamProxies, table_of, without_login,
};
use crate::exit::ExitError;

/// Values are padded to this width to align the origins.
const VALUE_WIDTH: usize = 44;

/// Renders the resolved settings. The cluster key and the logins in URLs are never shown.
pub(crate) fn render(settings: &Settings, defaults: &NodeArgs) -> Result<String, ExitError> {
    let mut values = table_of(&without_secrets(settings.values.clone()))?;
    for (key, url) in [
        ("upstream-proxy", &settings.values.upstream_proxy),
        ("mirror-upstream", &settings.values.mirror_upstream),
    ] {
        if let Some(url) = url {
            values.insert(key.to_owned(), without_login(url).into());
        }
    }
    let defaults = table_of(defaults)?;
    let mut text = String::new();
    if let Some(file) = &settings.file {
        let _ = writeln!(text, "# read from {}", file.display());
    }
    for key in keys() {
        match values.get(&key).map(|value| (value, settings.origin(&key))) {
            Some((value, origin)) => line(&mut text, &key, value, origin),
            None => match defaults.get(&key) {
                Some(value) => line(&mut text, &key, value, &SettingOrigin::Default),
                None => {
                    let _ = writeln!(text, "# {key} is not set");
                }
            },
        }
    }
    upstream(&mut text, &UpstreamProxies::of(settings));
    if let Some(Value::Table(get)) = values.get("get") {
        part(&mut text, get, settings.origin("get"));
    }
    Ok(text)
}

/// Masks the secrets that stand in the place of their files' names.
fn without_secrets(mut values: NodeArgs) -> NodeArgs {
    let files = [
        &mut values.cluster_key,
        &mut values.parent_token_file,
        &mut values.status_cert,
        &mut values.status_key,
    ];
    let of_sources = values.source.values_mut().map(|key| &mut key.credentials);
    for file in files.into_iter().chain(of_sources).flatten() {
        *file = PathBuf::from(redact::file_name(file));
    }
    for key in values.source.values_mut() {
        key.endpoint = key.endpoint.as_deref().map(redact::message);
    }
    values
}

/// Adds the routes in effect. They are comments, because no key can hold a proxy for one scheme.
fn upstream(text: &mut String, upstream: &UpstreamProxies) {
    text.push_str("\n# How sources and registries are reached:\n");
    for (scheme, choice) in [("http", &upstream.http), ("https", &upstream.https)] {
        let route = match choice {
            None => "direct".to_owned(),
            Some(SchemeProxy {
                origin,
                is_own: true,
                ..
            }) => format!("direct ({origin} names dfnode's own proxy)"),
            Some(SchemeProxy { url, origin, .. }) => {
                format!("through {} ({origin})", without_login(url))
            }
        };
        let _ = writeln!(text, "# {scheme}: {route}");
    }
    if !upstream.direct.is_empty() {
        let rules: Vec<_> = upstream.direct.iter().map(ToString::to_string).collect();
        let (rules, origin) = (rules.join(", "), &upstream.direct_origin);
        let _ = writeln!(text, "# direct: {rules} ({origin})");
    }
    for ignored in &upstream.ignored {
        let _ = writeln!(text, "# {}", ignored.replace(char::is_control, " "));
    }
}

fn part(text: &mut String, values: &Table, origin: &SettingOrigin) {
    text.push_str("\n[get]\n");
    for (key, value) in values {
        line(text, key, value, origin);
    }
}

fn line(text: &mut String, key: &str, value: &Value, origin: &SettingOrigin) {
    let setting = format!("{key} = {value}");
    let _ = writeln!(text, "{setting:VALUE_WIDTH$} # {origin}");
}
