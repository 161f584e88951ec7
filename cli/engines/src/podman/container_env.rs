//! Keeps the node's address out of podman's containers, which cannot reach the host's loopback.
//!
//! `podman run` obeys `http_proxy = false`. Builds ignore that key, `containers.env` and `hooks_dir`, so a script in
//! front of the OCI runtime removes the variables from each build step.

use std::path::Path;

use toml_edit::Array;

use super::drop_in::Edit;
use super::settings::Settings;
use crate::config_formats::strings;
use crate::engine::MARK;
use crate::plan::{AffectedPulls, Change, Plan, PlanInput};

const SCRIPTS: &str = "/etc/containers/dfnode";
/// Where podman looks for a runtime, in its order.
const RUNTIME_FOLDERS: [&str; 7] = [
    "/usr/bin",
    "/usr/sbin",
    "/usr/local/bin",
    "/usr/local/sbin",
    "/sbin",
    "/bin",
    "/usr/lib/cri-o-runc/sbin",
];
const PROBLEM: &str = "`podman build` would give its containers a proxy that they cannot reach";

/// Plans the scripts, and returns the keys to set in `containers.conf`.
pub(super) fn plan(context: &PlanInput<'_>, plan: &mut Plan, settings: &Settings) -> Vec<Edit> {
    let get = |keys: &[&str]| settings.get(keys).map(|(_, item)| item);
    let mut edits = Vec::new();
    let runtimes = ["crun", "runc"];
    if let Some(other) = strings(get(&["engine", "runtime"]))
        .into_iter()
        .find(|name| !runtimes.contains(name))
    {
        plan.lacks(
            AffectedPulls::Some,
            format!("with the runtime {other}, {PROBLEM}"),
            "build with --http-proxy=false",
        );
    }
    let mut wrapped = Vec::new();
    for name in runtimes {
        let keys = vec!["engine", "runtimes", name];
        let path = format!("{SCRIPTS}/{name}");
        let named = strings(get(&keys));
        let usual = RUNTIME_FOLDERS.map(|folder| format!("{folder}/{name}"));
        let elsewhere = context.host.program(name);
        let mut candidates = named
            .iter()
            .copied()
            .chain(usual.iter().map(String::as_str))
            .chain(elsewhere.as_deref().and_then(Path::to_str));
        let Some(runtime) = candidates.find(|other| *other != path && context.host.has(other))
        else {
            continue;
        };
        wrapped.push(name);
        if named.first() != Some(&path.as_str()) {
            edits.push((keys, Array::from_iter([path.as_str(), runtime]).into()));
        }
        let change = Change {
            path: Path::new(&path).to_owned(),
            text: script(runtime, &context.url()),
            scope: AffectedPulls::Some,
            problem: PROBLEM.to_owned(),
            excerpt: format!(
                "a script that removes the proxy from build steps, then runs {runtime}"
            ),
        };
        if plan.changes.iter().all(|other| other.path != change.path) {
            plan.needs(&context.host, change);
        }
    }
    // podman prefers crun as soon as it is installed, which would then have no script.
    if wrapped == ["runc"] && get(&["engine", "runtime"]).is_none() {
        edits.push((vec!["engine", "runtime"], "runc".into()));
    }
    edits
}

fn script(runtime: &str, url: &str) -> String {
    let runtime = shlex::try_quote(runtime).unwrap_or_default();
    let url = url.replace('.', r"\.").replace('[', r"\[");
    format!(
        r#"#!/bin/sh
{MARK}
# Removes dfnode's proxy from the steps of a build, which cannot reach it. Other containers are not changed.
previous=
for argument; do
    case "$previous ${{argument##*/}}" in
    "--bundle buildah"*) sed -i -E 's#"HTTPS?_PROXY={url}",##g' "$argument/config.json" ;;
    esac
    previous=$argument
done
exec {runtime} "$@"
"#
    )
}
