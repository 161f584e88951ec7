//! The `dfnode` command.

mod args;
mod ca;
mod config;
mod config_command;
mod daemon;
mod data_dir;
mod demo;
mod dfget;
mod doctor;
mod exec;
mod exit;
mod get;
mod identity;
mod keep_free;
mod key;
mod list;
mod log;
mod manual;
mod print;
mod rate;
mod reload;
mod run;
mod setup;
mod signals;
mod start;
mod steer;
mod systemd;
mod text_file;
mod threads;
mod traces;
mod value_parsers;
mod view;
mod zone;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};

use args::{
    Cli, Command, ConfigCommand, LogArgs, NodeArgs, habits, ignore_empty_variables, leaf,
    with_examples,
};
use config::Settings;
use exit::{Exit, Failure};

/// How long to wait for blocking threads at exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    let (name, outcome) = match words.split_first() {
        Some((program, words)) if Path::new(program).ends_with(dfget::NAME) => {
            raise_file_limit();
            (dfget::NAME, dfget::command(words.to_vec()))
        }
        _ => ("dfnode", dfnode(&words)),
    };
    let exit = match outcome {
        Ok(exit) => exit,
        Err(failure) if print::is_broken_pipe(&failure) => Exit::Ok,
        Err(failure) => {
            print::note(format!("{name}: {:#}", failure.error));
            failure.exit
        }
    };
    // Threads that are stuck in a slow read or write are not waited for.
    std::process::exit(exit.code().into())
}

/// Runs the command line `words`, which begins with the program's name.
fn dfnode(words: &[OsString]) -> Result<Exit, Failure> {
    let parser = args::with_groups(with_examples(ignore_empty_variables(Cli::command())));
    let explain = |error| habits::explain(error, words);
    let matches = parser.try_get_matches_from(words).map_err(explain)?;
    let cli = Cli::from_arg_matches(&matches).map_err(explain)?;
    // Another program would inherit the limit.
    if !matches!(cli.command, Command::Exec(_)) {
        raise_file_limit();
    }
    dispatch(cli, leaf(&matches))
}

/// Raises the open file limit to the hard limit, because every caller and peer needs descriptors.
fn raise_file_limit() {
    let most = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: most,
        maximum: most,
    };
    // On failure the current limit stays.
    let _ = setrlimit(Resource::Nofile, limit);
}

fn dispatch(cli: Cli, matches: &ArgMatches) -> Result<Exit, Failure> {
    match cli.command {
        Command::Demo(args) if !args.node.is_empty() => demo::become_node(&args.node),
        Command::Demo(_) => run_on(one_thread(&cli.log)?, demo::command()),
        Command::Run(args) => {
            let load = |config| {
                let args = NodeArgs {
                    config,
                    ..(*args).clone()
                };
                Settings::load(&args, &cli.log, matches)
            };
            let settings = load(args.config.clone())?;
            let values = &settings.values;
            log::start(
                values.log_format,
                values.log_level.as_deref(),
                log::DEFAULT_LEVEL,
            )?;
            for warning in &settings.warnings {
                tracing::warn!("{warning}");
            }
            run_on(threads::of_node()?, run::command(settings, &load))
        }
        Command::Get(args) => {
            print::warnings(config::warnings::of_get(&args));
            run_on(one_thread(&cli.log)?, get::command(*args))
        }
        Command::Exec(args) => run_on(one_thread(&cli.log)?, exec::command(&args)),
        Command::Env(args) => run_on(one_thread(&cli.log)?, exec::env::command(&args)),
        Command::Status(args) if args.all => {
            run_on(one_thread(&cli.log)?, view::status(&args.common))
        }
        Command::Status(args) => run_on(one_thread(&cli.log)?, list::status(&args.common)),
        Command::View(command) => run_on(one_thread(&cli.log)?, view::command(command)),
        Command::Peers(args) => run_on(one_thread(&cli.log)?, list::peers(&args)),
        Command::Tasks(args) => run_on(one_thread(&cli.log)?, list::tasks(&args)),
        Command::Rm(args) => run_on(one_thread(&cli.log)?, list::remove(args)),
        Command::Steer(command) => run_on(one_thread(&cli.log)?, steer::command(command)),
        Command::Reload(args) => run_on(one_thread(&cli.log)?, reload::command(&args)),
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Man { folder } => manual::write_pages(&folder),
        Command::Doctor(args) => run_on(one_thread(&cli.log)?, doctor::command(&args)),
        Command::Key(command) => key::command(command),
        Command::Ca(command) => ca::command(command),
        Command::Setup(args) => setup::command(&args),
        Command::Config(ConfigCommand::Check(args)) => {
            config_command::check(&args, &cli.log, matches)
        }
        Command::Config(ConfigCommand::Print(args)) => {
            let settings = Settings::load(&args, &cli.log, matches)?;
            let runtime = Builder::new_current_thread().enable_all().build()?;
            run_on(runtime, config_command::print(settings))
        }
        Command::Config(ConfigCommand::Set(args)) => {
            run_on(one_thread(&cli.log)?, steer::settings::set(args))
        }
        Command::Config(ConfigCommand::Unset(args)) => {
            run_on(one_thread(&cli.log)?, steer::settings::unset(args))
        }
        Command::Config(ConfigCommand::List(args)) => {
            run_on(one_thread(&cli.log)?, steer::settings::list(args))
        }
    }
}

/// Runs `command` on `runtime`, then shuts the runtime down with a timeout.
///
/// Dropping the runtime would wait forever for a thread blocked on a pipe that nobody reads.
fn run_on<T>(runtime: Runtime, command: impl Future<Output = T>) -> T {
    let outcome = runtime.block_on(async {
        signals::ignore_sigxfsz();
        command.await
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    outcome
}

/// Starts logging and builds a single-threaded runtime, which starts quickly, for a client command.
fn one_thread(log: &LogArgs) -> Result<Runtime, Failure> {
    log::start(log.log_format, log.log_level.as_deref(), log::QUIET_LEVEL)?;
    Ok(Builder::new_current_thread().enable_all().build()?)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stuck_thread_does_not_block_exit() {
        let (news, never) = mpsc::channel::<()>();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let word = run_on(runtime, async move {
            drop(tokio::task::spawn_blocking(move || never.recv()));
            "done"
        });
        assert_eq!(word, "done");
        drop(news);
    }
}
