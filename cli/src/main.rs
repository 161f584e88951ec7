//! The `dfnode` command.

mod args;
mod ca;
mod checksum;
mod client;
mod cluster_commands;
mod config_command;
mod csi;
mod demo;
mod dfget;
mod doctor;
mod exec;
mod find_node;
mod get;
mod helm_hooks;
mod interrupt;
mod key;
mod manual;
mod node_commands;
mod print;
mod problems;
mod reload;
mod runtime;
mod setup;
mod value_parsers;
mod view;
mod wait_for_daemon;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use dfnode_daemon::{config, exit, log, node_runtime, signals, text_file};
use tokio::runtime::Builder;

use args::{
    Cli, Command, ConfigCommand, NodeArgs, foreign_flags, ignore_empty_variables, leaf,
    with_examples,
};
use config::{Flags, Settings};
use exit::{Exit, ExitError};
use runtime::{of_service, one_thread, raise_file_limit, run_on};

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
fn dfnode(words: &[OsString]) -> Result<Exit, ExitError> {
    let parser = args::with_groups(with_examples(ignore_empty_variables(Cli::command())));
    let explain = |error| foreign_flags::explain(error, words);
    let matches = parser.try_get_matches_from(words).map_err(explain)?;
    let cli = Cli::from_arg_matches(&matches).map_err(explain)?;
    // Another program would inherit the limit.
    if !matches!(cli.command, Command::Exec(_)) {
        raise_file_limit();
    }
    dispatch(cli, leaf(&matches))
}

fn dispatch(cli: Cli, matches: &ArgMatches) -> Result<Exit, ExitError> {
    let flags = |args: Box<NodeArgs>| Flags::new(*args, cli.log.clone(), matches.clone());
    match cli.command {
        Command::Demo(args) if !args.node.is_empty() => demo::become_node(&args.node),
        Command::Demo(_) => run_on(one_thread(&cli.log)?, demo::command()),
        Command::Run(args) => {
            let settings = Settings::load(flags(args))?;
            let values = &settings.values;
            log::start(
                values.log_format,
                values.log_level.as_deref(),
                log::DEFAULT_LEVEL,
            )?;
            for warning in &settings.warnings {
                tracing::warn!("{warning}");
            }
            let daemon = dfnode_daemon::run(settings, env!("DFNODE_BUILT_COMMIT"));
            run_on(node_runtime::of_node()?, daemon)
        }
        Command::Get(args) => {
            print::warnings(args::warnings::of_get(&args));
            run_on(one_thread(&cli.log)?, get::command(*args))
        }
        Command::Exec(args) => run_on(one_thread(&cli.log)?, exec::command(&args)),
        Command::Env(args) => run_on(one_thread(&cli.log)?, exec::env_command::command(&args)),
        Command::Status(args) if args.all => run_on(
            one_thread(&cli.log)?,
            view::status(&args.common, args.check),
        ),
        Command::Status(args) => run_on(
            one_thread(&cli.log)?,
            node_commands::status(&args.common, args.check),
        ),
        Command::View(command) => run_on(one_thread(&cli.log)?, view::command(command)),
        Command::Peers(args) => run_on(one_thread(&cli.log)?, node_commands::peers(&args)),
        Command::Tasks(args) => run_on(one_thread(&cli.log)?, node_commands::tasks(&args)),
        Command::Rm(args) => run_on(one_thread(&cli.log)?, node_commands::remove(args)),
        Command::Steer(command) => {
            run_on(one_thread(&cli.log)?, cluster_commands::command(command))
        }
        Command::Reload(args) => run_on(one_thread(&cli.log)?, reload::command(&args)),
        Command::Csi(args) => run_on(of_service(&cli.log)?, csi::command(args)),
        Command::Chart(command) => run_on(of_service(&cli.log)?, helm_hooks::command(command)),
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Man { folder } => manual::write_pages(&folder),
        Command::Doctor(args) => run_on(one_thread(&cli.log)?, doctor::command(&args)),
        Command::Key(command) => key::command(command),
        Command::Ca(command) => ca::command(command),
        Command::Setup(args) => setup::command(&args),
        Command::Config(ConfigCommand::Check(args)) => config_command::check(flags(args)),
        Command::Config(ConfigCommand::Print(args)) => {
            let settings = Settings::load(flags(args))?;
            let runtime = Builder::new_current_thread().enable_all().build()?;
            run_on(runtime, config_command::print(settings))
        }
        Command::Config(ConfigCommand::Set(args)) if !args.cluster => {
            config_command::edit::set(&args)
        }
        Command::Config(ConfigCommand::Unset(args)) if !args.cluster => {
            config_command::edit::unset(&args)
        }
        Command::Config(ConfigCommand::Set(args)) => {
            run_on(one_thread(&cli.log)?, cluster_commands::settings::set(args))
        }
        Command::Config(ConfigCommand::Unset(args)) => run_on(
            one_thread(&cli.log)?,
            cluster_commands::settings::unset(args),
        ),
        Command::Config(ConfigCommand::List(args)) => run_on(
            one_thread(&cli.log)?,
            cluster_commands::settings::list(args),
        ),
    }
}
