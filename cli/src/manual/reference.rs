//! Renders `docs/reference/commands.md` and `docs/reference/settings.md` from the definition of the command line.
//!
//! ```text
//! DFNODE_WRITE_PAGE=1 cargo test --workspace --bins manual::reference
//! ```
//! rewrites the pages; without the variable the tests compare them.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use clap::{Arg, Args as _, Command, CommandFactory as _};
use dfnode_daemon::settings::{ReloadScope, keys, keys_with};

use crate::args::{Cli, GetOptions};

/// The environment variable that makes the tests write the pages.
const WRITE: &str = "DFNODE_WRITE_PAGE";

const COMMANDS: &str = "\
# Commands

<!-- Written by cli/src/manual/reference.rs. -->

`dfnode COMMAND --help` adds examples. See also [the chapter on files](../book/files.md).

| command | purpose |
|---|---|
";

const SETTINGS: &str = "\
# Settings

<!-- Written by cli/src/manual/reference.rs. -->

A flag of `dfnode run` overrides its variable, which overrides the [configuration file](../book/configure.md).
There the key is the flag's name: `total-limit = \"40M\"`. A boolean flag also takes a value, as in `--open=false`.
";

#[test]
fn the_page_of_commands_is_current() {
    compare("commands.md", &commands());
}

#[test]
fn the_page_of_settings_is_current() {
    compare("settings.md", &settings());
}

fn compare(name: &str, page: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference");
    let path = folder.join(name);
    if env::var_os(WRITE).is_some() {
        fs::write(&path, page).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == page,
        "docs/reference/{name} is outdated: run this test once with {WRITE}=1"
    );
}

fn commands() -> String {
    let dfnode = Cli::command();
    let settings = rows(dfnode.find_subcommand("run").unwrap());
    let mut page = COMMANDS.to_owned();
    let mut arguments = Vec::new();
    for (name, command) in leaves(&dfnode) {
        let mut own = rows(command);
        let mut purpose = command.get_about().unwrap().to_string();
        if settings.iter().all(|row| own.contains(row)) {
            own.retain(|row| !settings.contains(row));
            purpose.push_str("; takes the [settings](settings.md)");
        }
        writeln!(page, "| `{name}` | {purpose} |").unwrap();
        arguments.push((name, own));
    }

    // An argument that several commands have alike stands once, at the end.
    let mut shared = Vec::new();
    for (name, own) in &arguments {
        let mut table = String::new();
        for row in own {
            let having = arguments.iter().filter(|(_, rows)| rows.contains(row));
            let having: Vec<_> = having.map(|(name, _)| name.as_str()).collect();
            if having.len() == 1 {
                writeln!(table, "{row}").unwrap();
            } else if having[0] == name {
                shared.push(format!("{row} {} |\n", having.join(", ")));
            }
        }
        if !table.is_empty() {
            let head = "| argument | meaning |\n|---|---|";
            write!(page, "\n## `{name}`\n\n{head}\n{table}").unwrap();
        }
    }
    page.push_str("\n## Shared flags\n\n| flag | meaning | commands |\n|---|---|---|\n");
    page.extend(shared);
    page.push_str("\nEvery command takes the [log flags](settings.md#log).\n");
    page
}

fn settings() -> String {
    let dfnode = Cli::command();
    let run = dfnode.find_subcommand("run").unwrap();
    let keys = keys();
    let mut page = SETTINGS.to_owned();
    let mut section = None;
    for setting in shown(run).chain(shown(&dfnode)) {
        let heading = setting.get_help_heading().unwrap();
        if section.replace(heading) != Some(heading) {
            let head = "| flag | variable | meaning |\n|---|---|---|";
            writeln!(page, "\n## {heading}\n\n{head}").unwrap();
        }
        let variable = variable(setting).unwrap_or_default();
        let mut meaning = meaning(setting);
        if !keys.iter().any(|key| setting.get_long() == Some(key)) {
            meaning.push_str(" It has no key.");
        }
        writeln!(page, "| {} | {variable} | {meaning} |", spelling(setting)).unwrap();
    }
    writeln!(
        page,
        "\n## Live settings\n\nA [reload](../book/configure.md#change-a-setting) applies these keys; the others need a restart:\n`{}`.",
        keys_with(ReloadScope::LiveOnHost).join("`, `")
    )
    .unwrap();
    let get = GetOptions::augment_args(Command::new("get"));
    let keys = shown(&get).map(|option| format!("`{}`", option.get_long().unwrap()));
    writeln!(
        page,
        "\n## `[get]`\n\nThis table of the file holds defaults for [`get`](commands.md#get):\n{}.",
        keys.collect::<Vec<_>>().join(", ")
    )
    .unwrap();
    page
}

/// The commands below `parent` that have no subcommands, by their full names.
fn leaves(parent: &Command) -> Vec<(String, &Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
        let name = command.get_name();
        if !command.has_subcommands() {
            all.push((name.to_owned(), command));
        }
        for (inner, leaf) in leaves(command) {
            all.push((format!("{name} {inner}"), leaf));
        }
    }
    all
}

fn shown(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|it| !it.is_hide_set())
}

fn rows(command: &Command) -> Vec<String> {
    let row = |argument| {
        let variable = variable(argument).map(|name| format!(" Variable: {name}."));
        let meaning = meaning(argument) + &variable.unwrap_or_default();
        format!("| {} | {meaning} |", spelling(argument))
    };
    shown(command).map(row).collect()
}

/// The argument as it is typed, like `-o, --output FILE`.
fn spelling(argument: &Arg) -> String {
    let value = argument.get_value_names().filter(|_| needs_value(argument));
    let words = [
        argument.get_short().map(|short| format!("-{short},")),
        argument.get_long().map(|long| format!("--{long}")),
        value.map(|names| names[0].replace('|', "\\|")),
    ];
    let words: Vec<_> = words.into_iter().flatten().collect();
    format!("`{}`", words.join(" "))
}

fn needs_value(argument: &Arg) -> bool {
    argument.get_action().takes_values() && !argument.is_require_equals_set()
}

fn variable(argument: &Arg) -> Option<String> {
    let name = argument.get_env()?;
    Some(format!("`{}`", name.display()))
}

/// The help as sentences, with the possible values and the default.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_help().unwrap().to_string().replace('|', "\\|");
    let (help, default) = match help.split_once(" [default: ") {
        Some((help, default)) => (help, format!(" Default: {}.", default.replacen(']', "", 1))),
        None => (help.as_str(), String::new()),
    };
    let values = argument.get_possible_values();
    if values.is_empty() || !needs_value(argument) {
        return format!("{help}.{default}");
    }
    let values = values.iter().map(|it| format!("`{}`", it.get_name()));
    let values: Vec<_> = values.collect();
    format!("{help}: {}.{default}", values.join(", "))
}
