//! The settings that send podman's pulls to the node, and keep the node's address out of its containers.

use std::path::Path;

use toml_edit::{Array, Item, Value};

use super::container_env;
use super::settings::{ENV, Settings};
use crate::config_formats::{self, strings};
use crate::engine::MARK;
use crate::finding::Finding;
use crate::host_files::file_name;
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};
use crate::proxy_mode;
use crate::variables::Variables;

/// Nested keys, and their new value.
pub(super) type Edit = (Vec<&'static str>, Value);

/// The variables that podman takes for itself only if their upper-case forms, which name the node, are missing.
const OTHER_PROXY: [&str; 3] = ["http_proxy", "https_proxy", "no_proxy"];
/// What `containers.env` is unless a file sets it.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Plans `drop_in`, and the later files that would override it. `scope` says whose pulls depend on them.
pub(super) fn plan(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    settings: &Settings,
    drop_in: &Path,
    scope: AffectedPulls,
) -> Result<(), Finding> {
    let host = &context.host;
    let present = settings.variables(Variables::default());
    proxy_mode::check_upstream(context, &present)?;
    proxy_mode::check_exceptions(plan, &present);
    let wanted = proxy_mode::assignments(context, &present, false);
    let mut edits = Vec::new();
    if !proxy_mode::uses_node(context, &present) {
        edits.push(for_podman(plan, present, &wanted, drop_in));
    }
    edits.extend(for_containers(settings));
    edits.extend(container_env::plan(context, plan, settings));
    let target = |keys: &[&str]| {
        let last = settings.get(keys).map(|(path, _)| path);
        let is_later = |path: &&Path| {
            let is_drop_in = path.parent() != Some(Path::new("/etc/containers"));
            path.starts_with("/etc") && is_drop_in && file_name(path) > file_name(drop_in)
        };
        last.filter(is_later).unwrap_or(drop_in)
    };
    edits.sort_by_key(|(keys, _)| target(keys));
    for edits in edits.chunk_by(|one, other| target(&one.0) == target(&other.0)) {
        let path = target(&edits[0].0);
        if plan.changes.iter().any(|change| change.path == path) {
            continue;
        }
        let mut document = config_formats::toml(path, &host.text(path))?;
        let mut lines = Vec::new();
        for (keys, value) in edits {
            config_formats::set(path, &mut document, keys, value)?;
            // The present variables may hold passwords.
            let shown = match keys[..] {
                ["engine", "env"] => format!("{wanted:?}"),
                ["containers", "env"] => format!("{OTHER_PROXY:?}"),
                _ => value.to_string(),
            };
            lines.push(format!("{} = {shown}", keys.join(".")));
        }
        let has_proxy = host
            .read_from_disk(path)?
            .is_some_and(|text| text.contains(&wanted[1]));
        let (scope, problem) = if edits[0].0 == ENV && !has_proxy {
            (
                scope,
                "podman's engine.env does not name the node as its proxy",
            )
        } else {
            let problem = "podman's settings for containers and builds are not up to date";
            (AffectedPulls::Some, problem)
        };
        let text = if host.has(path) {
            document.to_string()
        } else {
            format!("{MARK}\n{document}")
        };
        let change = Change {
            path: path.to_owned(),
            text,
            scope,
            problem: problem.to_owned(),
            excerpt: lines.join("\n"),
        };
        plan.needs(host, change);
    }
    Ok(())
}

/// Returns `engine.env` with the node as the proxy. Another proxy stays in lower case, for containers and builds.
fn for_podman(
    plan: &mut Plan,
    mut variables: Variables,
    wanted: &[String],
    drop_in: &Path,
) -> Edit {
    for name in OTHER_PROXY {
        let setting = variables.effective(&name.to_uppercase()).cloned();
        variables.0.remove(name);
        match setting {
            // Every user can read the drop-in.
            Some(setting) if setting.value.contains('@') => plan.notes.push(format!(
                "the proxy in {} has a password, so dfnode does not copy it; containers get it only from users who set {name}",
                setting.source.display()
            )),
            Some(setting) => variables.set(name, &setting.value, drop_in),
            None => {}
        }
    }
    variables.extend(Variables::of(wanted, drop_in));
    let pairs = variables.0.iter();
    let list: Array = pairs
        .map(|(name, setting)| format!("{name}={}", setting.value))
        .collect();
    (ENV.to_vec(), list.into())
}

/// Stops podman from giving containers all its proxy variables, and names those that they still get.
fn for_containers(settings: &Settings) -> Vec<Edit> {
    let (switch, list) = (vec!["containers", "http_proxy"], vec!["containers", "env"]);
    let is_on = settings.get(&switch).map(|(_, item)| item);
    if is_on.and_then(Item::as_bool) == Some(false) {
        return Vec::new();
    }
    // A name without a value takes that of podman's environment, if it has one. A later entry overrides it.
    let mut all = OTHER_PROXY.to_vec();
    all.extend(["ftp_proxy", "FTP_PROXY"]);
    let lists = settings.lists(&list);
    all.extend(lists.is_empty().then_some(DEFAULT_PATH));
    all.extend(lists.into_iter().flat_map(|(_, item)| strings(Some(item))));
    vec![(switch, false.into()), (list, Value::from_iter(all))]
}
