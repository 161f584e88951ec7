//! `dfnode setup`: configures a container engine to pull through this host's node.
//!
//! Each engine's module reads the effective configuration from a [`host::Host`] and fills a [`Plan`]. `--write` applies
//! the plan through a [`Journal`], then inspects the host again and reports what it finds. No engine is restarted,
//! because that can stop containers.

mod containerd;
mod docker;
mod documents;
pub(crate) mod engine;
mod finding;
pub(crate) mod host;
mod hosts_dir;
mod hosts_file;
pub(crate) mod inspect;
mod journal;
mod plan;
mod podman;
mod probe;
mod process;
mod proxy_mode;
mod report;
mod revert;
mod service;
pub(crate) mod trust;
mod variables;
mod watch;

use std::net::SocketAddr;
use std::path::{Component, PathBuf};

use crate::args::SetupArgs;
use crate::config::{node_folder, read_default_file};
use crate::exit::{Exit, Failure};
use crate::value_parsers::StatusAddr;
use crate::{ca, print};

use engine::{Engine, HOSTS_FILE, Mode};
use host::Host;
use inspect::Survey;
use journal::Journal;
use plan::{Plan, Scope};

/// `dfnode setup …`.
pub(crate) fn command(args: &SetupArgs) -> Result<Exit, Failure> {
    check(args)?;
    if args.undo {
        return undo(args);
    }
    let in_file = read_default_file()?.and_then(|values| values.proxy);
    let proxy = proxy_addr(args.proxy, in_file)?;
    // With --hosts-dir, setup prepares for a node that starts later.
    let (data, answer) = match args.hosts_dir {
        Some(_) => (PathBuf::new(), Ok(())),
        None => (node_folder(args.data.as_deref())?, probe::check(proxy)),
    };
    let survey = Survey {
        root: &args.root,
        proxy,
        data: &data,
        hosts_dir: args.hosts_dir.as_deref(),
    };
    if args.watch {
        return watch::run(args, &survey);
    }
    if args.write {
        answer?;
        return write(args, &survey);
    }
    let mut plans = survey.plans(args.engine, args.mode)?;
    for plan in &mut plans {
        if let Err(silent) = &answer {
            plan.lacks(Scope::All, &silent.problem, &silent.remedy);
        }
        print::line(report::describe(plan))?;
    }
    if plans.iter().any(Plan::has_work) {
        print::line("Nothing was changed; add --write to make these changes.")?;
    }
    Ok(Exit::Ok)
}

fn check(args: &SetupArgs) -> Result<(), Failure> {
    if matches!(args.engine, Engine::Podman | Engine::Crio)
        && args.mode == Some(Mode::Mirror)
        && !args.undo
    {
        return Err(Failure::usage(
            "podman and CRI-O do not tell a mirror which registry an image is from; use --mode proxy",
        ));
    }
    let Some(folder) = &args.hosts_dir else {
        return Ok(());
    };
    if args.engine != Engine::Containerd || args.mode == Some(Mode::Proxy) {
        return Err(Failure::usage(
            "--hosts-dir is only for containerd in mirror mode",
        ));
    }
    if !folder.is_absolute() || folder.components().any(|part| part == Component::ParentDir) {
        return Err(Failure::usage(
            "--hosts-dir needs the folder's absolute path on the host, such as /etc/containerd/certs.d",
        ));
    }
    Ok(())
}

/// Returns the proxy's address. The command line overrides the configuration file.
fn proxy_addr(
    typed: Option<StatusAddr>,
    in_file: Option<StatusAddr>,
) -> Result<SocketAddr, Failure> {
    match typed.or(in_file) {
        Some(StatusAddr::At(proxy)) => Ok(proxy),
        None => Ok(dfnode_proxy::Config::new(PathBuf::new()).listen),
        Some(StatusAddr::Off) => Err(Failure::usage(
            "the proxy is off: there is nothing for an engine to pull through; give its address with --proxy",
        )),
    }
}

fn write(args: &SetupArgs, survey: &Survey<'_>) -> Result<Exit, Failure> {
    let host = Host::new(&args.root);
    let mut journal = Journal::of_engine(&host, args.engine, survey.hosts_dir)?;
    let plans = survey.plans(args.engine, args.mode)?;
    // An engine that uses the proxy without trusting it cannot pull, so trust comes first.
    if plans.iter().any(|plan| plan.untrusted) {
        trust::add(&host, ca::load_or_create(survey.data)?.pem())?;
    }
    for change in plans.iter().flat_map(|plan| &plan.changes) {
        journal.write(&change.path, &change.text)?;
    }
    for path in plans.iter().flat_map(|plan| &plan.obsolete) {
        journal.restore(path)?;
    }
    let mut exit = Exit::Ok;
    for plan in survey.plans(args.engine, args.mode)? {
        print::note(report::describe(&plan));
        if plan.is_blocked() && args.hosts_dir.is_none() {
            exit = Exit::Other;
        }
    }
    Ok(exit)
}

fn undo(args: &SetupArgs) -> Result<Exit, Failure> {
    let host = Host::new(&args.root);
    let restored = Journal::of_engine(&host, args.engine, args.hosts_dir.as_deref())?.undo()?;
    if args.hosts_dir.is_none() {
        trust::remove_if_unused(&host)?;
    }
    if restored.is_empty() {
        print::note("nothing to undo: found no files written by dfnode");
    } else if args.engine == Engine::Podman
        || restored.iter().all(|path| path.ends_with(HOSTS_FILE))
    {
        print::note("There is nothing to restart.");
    } else {
        let service = service::Service::load(&host, engine::name(args.engine));
        print::note(format!("Then: {}", service.restart()));
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_flag_overrides_the_configuration() {
        let addr = |text: &str| Some(text.parse::<StatusAddr>().unwrap());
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
