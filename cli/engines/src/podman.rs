//! Plans for podman and buildah.
//!
//! They take variables from `engine.env` in `containers.conf`. The last file with that key replaces the whole list,
//! and a variable that the user already has stays as it is.

mod build;
mod settings;

use std::path::{Path, PathBuf};

use toml_edit::Array;

use self::settings::{ENV, Settings};
use crate::documents;
use crate::engine::{self, Engine, MARK, Mode};
use crate::finding::Finding;
use crate::host::Host;
use crate::plan::{Change, Context, Plan, Scope};
use crate::variables::Variables;
use crate::{proxy_mode, trust};

/// Plans for podman.
pub(crate) fn plan(context: &Context<'_>) -> Result<Plan, Finding> {
    let host = &context.host;
    let mut plan = Plan::new("podman", Mode::Proxy);
    let settings = Settings::load(
        host,
        &["/usr/share/containers", "/etc/containers"].map(Path::new),
    )?;
    let present = settings.variables(Variables::default());
    proxy_mode::check_upstream(context, &present)?;
    proxy_mode::check_exceptions(&mut plan, &present);
    trust::check(context, &mut plan);
    let wanted = proxy_mode::assignments(context, &present, false);
    configure(context, &mut plan, &settings, &wanted)?;
    check_shells(context, &mut plan)?;
    check_prefix(host, &mut plan);
    for home in host.homes() {
        if let Ok(own) = Settings::load(host, &[&home.join(".config/containers")])
            && let Some((path, _)) = own.get(&ENV)
            && !proxy_mode::uses_node(context, &own.variables(Variables::of(&wanted, path)))
        {
            let problem = format!(
                "{} replaces engine.env, so that user's pulls bypass the node",
                path.display()
            );
            plan.lacks(
                Scope::Some,
                problem,
                format!("add \"{}\" to that list", wanted[1]),
            );
        }
    }
    plan.notes.push(format!(
        "skopeo does not read these settings, and needs {}",
        wanted[1]
    ));
    Ok(plan)
}

fn configure(
    context: &Context<'_>,
    plan: &mut Plan,
    settings: &Settings,
    wanted: &[String],
) -> Result<(), Finding> {
    let host = &context.host;
    let drop_in = engine::drop_in(Engine::Podman);
    let mut edits = build::plan(context, plan, settings);
    let mut variables = settings.variables(Variables::default());
    if !proxy_mode::uses_node(context, &variables) {
        variables
            .0
            .retain(|name, _| !["http_proxy", "https_proxy", "no_proxy"].contains(&name.as_str()));
        variables.extend(Variables::of(wanted, &drop_in));
        let list: Array = variables
            .0
            .iter()
            .map(|(name, setting)| format!("{name}={}", setting.value))
            .collect();
        edits.insert(0, (ENV.to_vec(), list.into()));
    }
    // Each key goes into dfnode's drop-in, unless a later one sets it.
    let target = |keys: &[&str]| {
        let last = settings.get(keys).map(|(path, _)| path);
        last.filter(|path| path.parent() == drop_in.parent() && *path > drop_in.as_path())
            .unwrap_or(&drop_in)
    };
    edits.sort_by_key(|(keys, _)| target(keys));
    for edits in edits.chunk_by(|one, other| target(&one.0) == target(&other.0)) {
        let path = target(&edits[0].0);
        let mut document = documents::toml(path, &host.text(path))?;
        let mut lines = Vec::new();
        for (keys, value) in edits {
            documents::set(path, &mut document, keys, value)?;
            let shown = if *keys == ENV {
                format!("{wanted:?}")
            } else {
                value.to_string()
            };
            lines.push(format!("{} = {shown}", keys.join(".")));
        }
        let has_proxy = host
            .read_from_disk(path)?
            .is_some_and(|text| text.contains(&wanted[1]));
        let (scope, problem) = if edits[0].0 == ENV && !has_proxy {
            (
                Scope::All,
                "podman's engine.env does not name the node as its proxy",
            )
        } else {
            (
                Scope::Some,
                "podman's settings for containers and builds are not up to date",
            )
        };
        let text = if host.has(path) {
            document.to_string()
        } else {
            format!("{MARK}\n{document}")
        };
        plan.needs(
            host,
            Change {
                path: path.to_owned(),
                text,
                scope,
                problem: problem.to_owned(),
                excerpt: lines.join("\n"),
            },
        );
    }
    Ok(())
}

/// Reports a podman that is built to read its settings below its own prefix, as conda's is.
fn check_prefix(host: &Host, plan: &mut Plan) {
    const DROP_INS: &str = "etc/containers/containers.conf.d";
    let Some(prefix) = host.program("podman").map(|program| program.join("../..")) else {
        return;
    };
    let own = host.locate(prefix.join(DROP_INS));
    if host.locate(&prefix) != host.locate("/usr")
        && host.has(prefix.join("etc/containers"))
        && own != host.locate(DROP_INS)
    {
        plan.lacks(
            Scope::All,
            "this podman has its own settings folder instead of /etc/containers",
            format!("ln -sT /{DROP_INS} {}", own.display()),
        );
    }
}

/// Reports variables that users already have. `sudo` hides them, so their usual files are read too.
fn check_shells(context: &Context<'_>, plan: &mut Plan) -> Result<(), Finding> {
    let host = &context.host;
    let script = |path: PathBuf| Variables::of_script(&host.text(&path), &path);
    let own =
        std::env::vars_os().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let shared = ["/etc/environment", "/etc/profile"]
        .map(PathBuf::from)
        .into_iter()
        .chain(host.list("/etc/profile.d", ".sh"));
    for variables in shared
        .map(script)
        .chain([Variables::of(own, Path::new("this shell's environment"))])
    {
        // `engine.env` overrides a proxy in lower case, which podman may need to reach registries.
        if !variables.0.contains_key("HTTPS_PROXY") {
            proxy_mode::check_upstream(context, &variables)?;
        }
        check_shell(context, plan, &variables, Scope::All);
    }
    for home in host.homes() {
        for file in [".profile", ".bash_profile", ".bashrc", ".zshenv", ".zshrc"] {
            check_shell(context, plan, &script(home.join(file)), Scope::Some);
        }
    }
    Ok(())
}

fn check_shell(context: &Context<'_>, plan: &mut Plan, variables: &Variables, scope: Scope) {
    if let Some(proxy) = variables
        .0
        .get("HTTPS_PROXY")
        .filter(|proxy| !proxy_mode::names_node(context, proxy))
    {
        plan.lacks(
            scope,
            format!("{} sets HTTPS_PROXY, which podman prefers to its own settings", proxy.source.display()),
            "keep only the lower-case https_proxy there, and give that proxy to the node (dfnode run --upstream-proxy URL)",
        );
    } else if let Err(finding) = proxy_mode::check_upstream(context, variables) {
        plan.manual.push((scope, finding));
    }
    if let Some(file) = variables
        .0
        .get("CONTAINERS_CONF")
        .filter(|file| !file.value.is_empty())
    {
        let problem = format!(
            "{} sets CONTAINERS_CONF, so podman ignores the system's settings",
            file.source.display()
        );
        plan.lacks(scope, problem, "use CONTAINERS_CONF_OVERRIDE instead");
    }
    if variables.0.contains_key("NO_PROXY") {
        proxy_mode::check_exceptions(plan, variables);
    }
}
