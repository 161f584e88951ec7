//! The examples with which every `--help` begins.

use std::fmt::Write as _;

use clap::Command;

use super::EXAMPLES;

/// The examples of `dfnode --help`: arguments, and what they do.
const OVERVIEW: &[(&str, &str)] = &[
    ("demo", "see the idea in ten seconds"),
    ("run", "run this host's node"),
    (
        "get https://example.org/a.iso",
        "download, sharing with other hosts",
    ),
    (
        "exec -- hf download OWNER/MODEL",
        "the same with your own tools",
    ),
    ("setup docker --write", "pull images through the node"),
    ("status", "see what the node does"),
    ("doctor", "find out what is wrong"),
];

/// Puts examples at the top of the help of `dfnode` and all its subcommands.
pub(crate) fn with_examples(dfnode: Command) -> Command {
    add(dfnode, &[])
}

fn add(command: Command, path: &[&str]) -> Command {
    let examples = examples_of(path);
    let width = examples.iter().map(|(words, _)| words.len()).max();
    let Some(width) = width else {
        return command;
    };
    let style = *command.get_styles().get_header();
    let mut text = format!("{style}Examples:{style:#}");
    for (words, purpose) in examples {
        let _ = write!(text, "\n  dfnode {words:width$}  # {purpose}");
    }
    command.before_help(text).mut_subcommands(|inner| {
        let name = inner.get_name().to_owned();
        add(inner, &[path, &[&name]].concat())
    })
}

fn examples_of(path: &[&str]) -> Vec<(&'static str, &'static str)> {
    let all = if path.is_empty() { OVERVIEW } else { EXAMPLES };
    let is_of_path =
        |(words, _): &(&str, &str)| words.split(' ').take(path.len()).eq(path.iter().copied());
    all.iter().copied().filter(is_of_path).collect()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::args::Cli;

    fn check(command: &Command, path: &[&str]) {
        for flag in ["-h", "--help"] {
            let words = [&["dfnode"], path, &[flag]].concat();
            let help = with_examples(Cli::command()).try_get_matches_from(&words);
            let help = help.unwrap_err().to_string();
            let start = format!("Examples:\n  dfnode {}", path.join(" "));
            assert!(help.starts_with(&start), "add an example for {path:?}");
            let mut examples = help.lines().take_while(|line| !line.is_empty());
            assert!(examples.all(|line| line.len() <= 80), "{help}");
        }
        for (words, _) in examples_of(path) {
            let line = format!("dfnode {words}").replace("URL", "https://example.org/a");
            let words = line
                .split(' ')
                .take_while(|word| !["|", ">"].contains(word));
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        for inner in command.get_subcommands().filter(|it| !it.is_hide_set()) {
            check(inner, &[path, &[inner.get_name()]].concat());
        }
    }

    #[test]
    fn every_help_begins_with_valid_examples() {
        check(&Cli::command(), &[]);
    }
}
