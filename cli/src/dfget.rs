//! The program when it is called `dfget`: `dfnode get` with the flags of Dragonfly's client.

mod command_line;
mod flags;
mod stores;
mod translate;

use std::ffi::OsString;
use std::fs;
use std::io::{Write as _, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::CommandFactory as _;
use dfnode_node::ambient::Clock;
use rustix::fs::{Stat, fstat, stat};
use tempfile::NamedTempFile;

use crate::args::{Cli, GetArgs, warnings};
use crate::config::certificates;
use crate::exit::{Exit, ExitError};
use crate::runtime::{one_thread, run_on};
use crate::{get, print};
use command_line::CommandLine;

/// The file name that selects this program.
pub(crate) const NAME: &str = "dfget";

/// Runs `dfget` with the arguments `words`.
pub(crate) fn command(words: Vec<OsString>) -> Result<Exit, ExitError> {
    if words
        .first()
        .is_some_and(|word| word == "server" || word == "daemon")
    {
        return Err(ExitError::usage("start this host's node with `dfnode run`"));
    }
    let line = CommandLine::parse(command_line::from_environment().chain(words).collect())?;
    if line.is_on("--help") || line.operands == ["help"] {
        return print::line(flags::help());
    }
    if line.is_on("--version") || line.operands == ["version"] {
        return print::text(&Cli::command().render_version());
    }
    let (mut args, log) = translate::arguments(&line)?;
    for note in translate::notes(&line, &args) {
        print::note(format!("{NAME}: {note}"));
    }
    let _bundle = trust(&line, &mut args)?;
    print::warnings(warnings::of_get(&args));
    let runtime = one_thread(&log)?;
    if get::folder::parallel_downloads::is_batch(&args) {
        return run_on(
            runtime,
            get::folder::parallel_downloads::command(&args, translate::dfget(&line)?),
        );
    }
    let (path, options, started) = (get::output_path(&args), get::options(&args)?, Clock::now());
    run_on(runtime, download(&line, args))?;
    if is_stdout(&path) || options.json == Some(true) || options.quiet == Some(true) {
        return Ok(Exit::Ok);
    }
    print::line(success(&line, &path, Clock::now() - started))
}

/// Downloads one file, and creates its folder as Dragonfly does.
async fn download(line: &CommandLine, args: GetArgs) -> Result<Exit, ExitError> {
    let path = get::output_path(&args);
    if line.last("--overwrite") == Some("false") && path.is_file() {
        return Err(anyhow!("{} exists; use --overwrite to replace it", path.display()).into());
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
    }
    Box::pin(get::command(args)).await
}

/// Applies `--cacerts`. `get` takes one file, so several are joined in a temporary one, which is returned.
fn trust(line: &CommandLine, args: &mut GetArgs) -> Result<Option<NamedTempFile>, ExitError> {
    let files = line.all("--cacerts").flat_map(|list| list.split(','));
    let mut files: Vec<_> = files.map(PathBuf::from).collect();
    if files.len() <= 1 {
        args.options.cacert = files.pop().or_else(|| args.options.cacert.take());
        return Ok(None);
    }
    let mut bundle = NamedTempFile::new().context("cannot join the files of --cacerts")?;
    for file in files {
        let pem = certificates(&file).map_err(|error| ExitError::new(Exit::Usage, error))?;
        bundle.write_all(&pem)?;
        writeln!(bundle)?;
    }
    args.options.cacert = Some(bundle.path().to_owned());
    Ok(Some(bundle))
}

/// The last line of Dragonfly's output, which scripts look for.
fn success(line: &CommandLine, path: &Path, took: Duration) -> String {
    if line.is_version_1() {
        let length = fs::metadata(path).map_or(0, |found| found.len());
        let seconds = took.as_secs_f64();
        format!("download SUCCESS cost:{seconds:.3}s length:{length} reason:0")
    } else {
        format!("download success: true, cost: {} ms", took.as_millis())
    }
}

/// Whether `path` names this process's stdout in any way, so that a message there would become part of the content.
fn is_stdout(path: &Path) -> bool {
    let id = |found: Stat| (found.st_dev, found.st_ino);
    path == Path::new("-") || stat(path).is_ok_and(|found| fstat(stdout()).map(id) == Ok(id(found)))
}

#[cfg(test)]
mod tests;
