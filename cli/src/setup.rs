//! `dfnode setup`: configures a container engine to pull through this host's node.
//!
//! It writes only drop-in files, never the administrator's files. If an engine has no drop-in folder, it prints the
//! change instead. It never restarts an engine.

mod engines;
mod files;
mod probe;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::anyhow;
use dfnode_proxy::Ca;

use crate::args::{Engine, Mode, SetupArgs};
use crate::ca::is_trusted;
use crate::config::{node_folder, read_default_file};
use crate::exit::{Exit, Failure};
use crate::print;
use crate::value_parsers::StatusAddr;

use files::Written;

/// The setup steps for one engine.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    /// The drop-in files to write.
    files: Vec<DropIn>,
    /// Instructions for the administrator.
    manual_steps: Vec<String>,
    /// How to make the engine load the change.
    then: String,
    /// A description of the behaviour while the node is down.
    when_down: &'static str,
}

/// A drop-in file that dfnode manages.
#[derive(Debug, PartialEq, Eq)]
struct DropIn {
    /// The file's path.
    path: PathBuf,
    /// The content. Its first line marks the file as dfnode's.
    text: String,
}

/// `dfnode setup …`.
pub(crate) fn command(args: &SetupArgs) -> Result<Exit, Failure> {
    let mode = args.mode.unwrap_or(match args.engine {
        Engine::Containerd => Mode::Mirror,
        Engine::Docker | Engine::Podman | Engine::Crio => Mode::Proxy,
    });
    if args.undo {
        return undo(args);
    }
    let in_file = read_default_file()?.and_then(|values| values.proxy);
    let proxy = proxy_addr(args.proxy, in_file)?;
    let plan = engines::plan(args, mode, proxy)?;
    if !args.write {
        return show(args, &plan);
    }
    check(args, mode, proxy)?;
    for file in &plan.files {
        files::check(file)?;
    }
    for file in &plan.files {
        match files::write(file)? {
            Written::New => print::note(format!("wrote {}", file.path.display())),
            Written::Replaced(backup) => print::note(format!(
                "wrote {}; the previous version is in {}",
                file.path.display(),
                backup.display()
            )),
            Written::Same => print::note(format!("{} is up to date", file.path.display())),
        }
    }
    for step in plan.manual_steps.iter().chain([&plan.then]) {
        print::note(step);
    }
    Ok(Exit::Ok)
}

/// Returns the proxy's address. The command line overrides the configuration file.
fn proxy_addr(
    typed: Option<StatusAddr>,
    in_file: Option<StatusAddr>,
) -> Result<SocketAddr, Failure> {
    match typed.or(in_file) {
        Some(StatusAddr::At(proxy)) => Ok(proxy),
        None => Ok(default_proxy()),
        Some(StatusAddr::Off) => Err(Failure::usage(
            "the proxy is off: there is nothing for an engine to pull through; give its address with --proxy",
        )),
    }
}

fn default_proxy() -> SocketAddr {
    dfnode_proxy::Config::new(PathBuf::new()).listen
}

/// Checks that the proxy responds and, in proxy mode, that the system trusts its CA.
fn check(args: &SetupArgs, mode: Mode, proxy: SocketAddr) -> Result<(), Failure> {
    probe::check(proxy)?;
    if mode == Mode::Mirror {
        return Ok(());
    }
    match Ca::load(&node_folder(args.data.as_deref())?)? {
        Some(ca) if is_trusted(&ca) => Ok(()),
        Some(_) | None => {
            let what = "this system does not trust the proxy's certificate authority yet; run `dfnode ca install` first";
            Err(Failure::new(Exit::Other, anyhow!(what)))
        }
    }
}

fn show(args: &SetupArgs, plan: &Plan) -> Result<Exit, Failure> {
    for file in &plan.files {
        print::line(format!("# {}\n{}", file.path.display(), file.text))?;
    }
    for step in plan.manual_steps.iter().chain([&plan.then]) {
        print::line(step)?;
    }
    print::line(plan.when_down)?;
    if plan.files.is_empty() {
        return Ok(Exit::Ok);
    }
    let engine = engines::name(args.engine);
    print::line(format!(
        "Nothing was changed; `dfnode setup {engine} --write` writes it."
    ))
}

fn undo(args: &SetupArgs) -> Result<Exit, Failure> {
    let mut found = false;
    for mode in [Mode::Proxy, Mode::Mirror] {
        // Not every engine has every mode.
        let files = engines::plan(args, mode, default_proxy())
            .map_or_else(|_| Vec::new(), |plan| plan.files);
        for file in files {
            if files::undo(&file)? {
                print::note(format!("removed {}", file.path.display()));
                found = true;
            }
        }
    }
    if found {
        print::note(engines::restart(args.engine));
    } else {
        print::note("nothing to undo: found no files written by dfnode");
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests;
