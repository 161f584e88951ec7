//! `dfnode setup`: configures a container engine to pull through this host's node.

mod mirror_watchdog;
mod pull_test;

use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};

use dfnode_daemon::settings::ListenAddrOrOff;
use dfnode_engines::engine::{Engine, Mode};
use dfnode_engines::inspect::HostInspector;
use dfnode_engines::{HostFiles, Plan, apply, proxy_probe, report};
use dfnode_node::get::HeaderRole;
use dfnode_proxy::{Ca, is_own_certificate};

use crate::args::SetupArgs;
use crate::config::{node_folder, read_default_file};
use crate::exit::{Exit, ExitError};
use crate::{ca, print};

/// `dfnode setup …`.
pub(crate) fn command(args: &SetupArgs) -> Result<Exit, ExitError> {
    check(args)?;
    if args.undo {
        let host = HostFiles::new(&args.root, print::note);
        print::note(apply::undo(&host, args.engine, args.hosts_dir.as_deref())?);
        return Ok(Exit::Ok);
    }
    let in_file = read_default_file()?.and_then(|values| values.proxy);
    let proxy = proxy_addr(args.proxy, in_file)?;
    // With --hosts-dir, setup prepares for a node that starts later.
    let (data, answer) = match args.hosts_dir {
        Some(_) => (PathBuf::new(), Ok(())),
        None => (
            node_folder(args.data.as_deref())?,
            proxy_probe::check(proxy),
        ),
    };
    let survey = HostInspector {
        hosts_dir: args.hosts_dir.clone(),
        ..survey(&args.root, proxy, &data)
    };
    if args.watch {
        return mirror_watchdog::run(args, &survey, || make_changes(args, &survey, &data));
    }
    if args.write {
        answer?;
        return write(args, &survey, &data);
    }
    let mut plans = survey.plans(args.engine, args.mode)?;
    if args.probe && plans.iter().any(Plan::has_work) {
        print::note("The mirror is not written yet; the log of the container `mirror` says why.");
        return Ok(Exit::Other);
    }
    for plan in &mut plans {
        if let Err(silent) = &answer {
            plan.block(silent);
        }
        print::line(report::describe(plan))?;
    }
    if plans.iter().any(Plan::has_work) {
        print::line("Nothing was changed; add --write to make these changes.")?;
    }
    Ok(Exit::Ok)
}

fn check(args: &SetupArgs) -> Result<(), ExitError> {
    if matches!(args.engine, Engine::Podman | Engine::Crio)
        && args.mode == Some(Mode::Mirror)
        && !args.undo
    {
        return Err(ExitError::usage(
            "podman and CRI-O do not tell a mirror which registry an image is from; use --mode proxy",
        ));
    }
    let Some(folder) = &args.hosts_dir else {
        return Ok(());
    };
    if args.engine != Engine::Containerd || args.mode == Some(Mode::Proxy) {
        return Err(ExitError::usage(
            "--hosts-dir is only for containerd in mirror mode",
        ));
    }
    if !folder.is_absolute() || folder.components().any(|part| part == Component::ParentDir) {
        return Err(ExitError::usage(
            "--hosts-dir needs the folder's absolute path on the host, such as /etc/containerd/certs.d",
        ));
    }
    Ok(())
}

/// Returns the proxy's address. The command line overrides the configuration file.
fn proxy_addr(
    typed: Option<ListenAddrOrOff>,
    in_file: Option<ListenAddrOrOff>,
) -> Result<SocketAddr, ExitError> {
    match typed.or(in_file) {
        Some(ListenAddrOrOff::At(proxy)) => Ok(proxy),
        None => Ok(dfnode_proxy::Config::new(PathBuf::new()).listen),
        Some(ListenAddrOrOff::Off) => Err(ExitError::usage(
            "the proxy is off: there is nothing for an engine to pull through; give its address with --proxy",
        )),
    }
}

/// Describes the host under `root`, whose node has this proxy address and data folder.
pub(crate) fn survey(root: &Path, proxy: SocketAddr, data: &Path) -> HostInspector {
    let file = read_default_file().ok().flatten().unwrap_or_default();
    HostInspector {
        host: HostFiles::new(root, print::note),
        proxy,
        certificate: Ca::certificate_path(data),
        containerd_root: file.containerd_root(),
        has_upstream: file.upstream_proxy.is_some(),
        mirror_upstream: file.mirror_upstream.map(String::from),
        hosts_dir: None,
        is_credential: |name| HeaderRole::of(name) == HeaderRole::Credential,
    }
}

fn make_changes(args: &SetupArgs, survey: &HostInspector, data: &Path) -> Result<(), ExitError> {
    let authority = || match ca::load_or_create(data) {
        Ok(ca) => Ok(ca.pem().to_owned()),
        Err(failure) => Err(failure.error),
    };
    apply::write(
        survey,
        args.engine,
        args.mode,
        authority,
        is_own_certificate,
    )?;
    Ok(())
}

fn write(args: &SetupArgs, survey: &HostInspector, data: &Path) -> Result<Exit, ExitError> {
    make_changes(args, survey, data)?;
    let mut exit = Exit::Ok;
    for plan in survey.plans(args.engine, args.mode)? {
        print::note(report::describe(&plan));
        if plan.is_blocked() && args.hosts_dir.is_none() {
            exit = Exit::Other;
        }
    }
    Ok(exit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_flag_overrides_the_configuration() {
        let addr = |text: &str| Some(text.parse::<ListenAddrOrOff>().unwrap());
        let found = |typed, in_file| {
            proxy_addr(typed, in_file)
                .ok()
                .map(|found| found.to_string())
        };
        let (typed, in_file) = (addr("127.0.0.1:1"), addr("127.0.0.1:2"));
        assert_eq!(found(typed, in_file).unwrap(), "127.0.0.1:1");
        assert_eq!(found(None, in_file).unwrap(), "127.0.0.1:2");
        assert_eq!(found(None, None).unwrap(), "127.0.0.1:65001");
        assert_eq!(found(None, addr("off")), None);
    }
}
