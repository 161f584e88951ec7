//! Plans for podman and buildah.
//!
//! They take variables from `engine.env` in `containers.conf`. The last file with that key replaces the whole list,
//! and a variable that the user already has stays as it is.

mod container_env;
mod drop_in;
mod settings;

use std::path::{Path, PathBuf};

use self::settings::{ENV, SYSTEM, Settings};
use crate::engine::{self, Engine, Mode};
use crate::finding::Finding;
use crate::host_files::{HostFiles, file_name};
use crate::plan::{AffectedPulls, Plan, PlanInput};
use crate::variables::Variables;
use crate::{proxy_mode, registries_conf, trust};

/// Plans for podman.
pub(crate) fn plan(context: &PlanInput<'_>) -> Result<Plan, Finding> {
    let host = &context.host;
    let mut plan = Plan::new("podman", Mode::Proxy);
    let settings = Settings::load(host, &SYSTEM.map(Path::new))?;
    let path = engine::drop_in(Engine::Podman);
    trust::check(context, &mut plan);
    drop_in::plan(context, &mut plan, &settings, &path, AffectedPulls::All)?;
    // If a group of users has its own folder, a drop-in of the same name there replaces the drop-in for all users.
    for folders in user_groups(host) {
        let settings = Settings::load_with(host, &folders)?;
        let own = Path::new(SYSTEM[1]).join(&folders[folders.len() - 1]);
        let path = own.join(file_name(&path));
        drop_in::plan(context, &mut plan, &settings, &path, AffectedPulls::Some)?;
    }
    let wanted = proxy_mode::assignments(context, &Variables::default(), false);
    check_shells(context, &mut plan)?;
    check_prefix(host, &mut plan);
    check_later_files(context, &mut plan, &wanted);
    registries_conf::check(host, &mut plan);
    plan.notes.push(format!(
        "skopeo does not read these settings, and needs {}",
        wanted[1]
    ));
    Ok(plan)
}

/// Returns the further folders of drop-ins for root, for all other users and for single ones, where these have any.
fn user_groups(host: &HostFiles) -> Vec<Vec<PathBuf>> {
    let [rootful, rootless] = ["containers.rootful.conf.d", "containers.rootless.conf.d"];
    let list = |folder: &Path, suffix| {
        let paths = SYSTEM.map(|root| host.list(Path::new(root).join(folder), suffix));
        paths.concat()
    };
    let mut groups = vec![vec![PathBuf::from(rootful)], vec![rootless.into()]];
    for folder in list(Path::new(rootless), "") {
        let group = vec![
            rootless.into(),
            Path::new(rootless).join(file_name(&folder)),
        ];
        if file_name(&folder).parse::<u32>().is_ok() && !groups.contains(&group) {
            groups.push(group);
        }
    }
    groups.retain(|folders| !list(&folders[folders.len() - 1], ".conf").is_empty());
    groups
}

/// Reports the files that podman reads after all drop-ins of the system: users' own, and podman 5's for rootless use.
fn check_later_files(context: &PlanInput<'_>, plan: &mut Plan, wanted: &[String]) {
    let host = &context.host;
    let folder = Path::new(SYSTEM[1]).join("containers.rootless.d");
    let mut rootless = vec![folder.with_extension("conf")];
    for folder in std::iter::once(folder.clone()).chain(host.list(&folder, "")) {
        rootless.extend(host.list(folder, ".conf"));
    }
    let of_users = host.homes().into_iter();
    let of_users = of_users.map(|home| Settings::load(host, &[&home.join(".config/containers")]));
    for own in of_users
        .chain([Settings::of_files(host, rootless)])
        .flatten()
    {
        if let Some((path, _)) = own.get(&ENV)
            && !proxy_mode::uses_node(context, &own.variables(Variables::of(wanted, path)))
        {
            let problem = format!(
                "{} replaces engine.env, so its users' pulls bypass the node",
                path.display()
            );
            let remedy = format!("add \"{}\" to that list", wanted[1]);
            plan.lacks(AffectedPulls::Some, problem, remedy);
        }
        if let Some((path, item)) = own.get(&["containers", "http_proxy"])
            && item.as_bool() == Some(true)
        {
            let problem = format!(
                "{} gives containers a proxy that they cannot reach",
                path.display()
            );
            plan.lacks(AffectedPulls::Some, problem, "remove http_proxy there");
        }
    }
}

/// Reports a podman that is built to read its settings below its own prefix, as conda's is.
fn check_prefix(host: &HostFiles, plan: &mut Plan) {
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
            AffectedPulls::All,
            "this podman has its own settings folder instead of /etc/containers",
            format!("ln -sT /{DROP_INS} {}", own.display()),
        );
    }
}

/// Reports variables that users already have. `sudo` hides them, so their usual files are read too.
fn check_shells(context: &PlanInput<'_>, plan: &mut Plan) -> Result<(), Finding> {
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
        check_shell(context, plan, &variables, AffectedPulls::All);
    }
    for home in host.homes() {
        for file in [".profile", ".bash_profile", ".bashrc", ".zshenv", ".zshrc"] {
            check_shell(context, plan, &script(home.join(file)), AffectedPulls::Some);
        }
    }
    Ok(())
}

fn check_shell(
    context: &PlanInput<'_>,
    plan: &mut Plan,
    variables: &Variables,
    scope: AffectedPulls,
) {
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
