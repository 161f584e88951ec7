//! The environment variables that stand for flags.

use std::error::Error as _;

use clap::Arg;

use crate::exit::ExitError;

/// Returns the environment variable for `key`.
pub fn variable_of(key: &str) -> String {
    format!("DFNODE_{}", key.replace('-', "_").to_uppercase())
}

/// Returns the error in the value of an argument's environment variable, if there is one.
pub fn variable_error(argument: &Arg) -> Option<ExitError> {
    let name = argument.get_env()?;
    std::env::var_os(name).filter(|value| !value.is_empty())?;
    let alone = clap::Command::new("dfnode").arg(argument.clone());
    let error = alone.try_get_matches_from(["dfnode"]).err()?;
    let why = error
        .source()
        .map_or_else(|| error.kind().to_string(), ToString::to_string);
    Some(ExitError::usage(format!("{}: {why}", name.display())))
}

/// Makes `command` and its subcommands treat empty environment variables as unset. `config check` does so
/// with invalid ones too, and reports them with the other errors.
pub fn ignore_empty_variables(command: clap::Command) -> clap::Command {
    let names: Vec<_> = command
        .get_subcommands()
        .map(|command| command.get_name().to_owned())
        .collect();
    let is_check = command.get_name() == "check";
    let command = command.mut_args(|argument| {
        let is_empty = argument
            .get_env()
            .and_then(std::env::var_os)
            .is_some_and(|value| value.is_empty());
        if is_empty || is_check && variable_error(&argument).is_some() {
            argument.env(None::<&'static str>)
        } else {
            argument
        }
    });
    names.iter().fold(command, |command, name| {
        command.mut_subcommand(name, ignore_empty_variables)
    })
}
