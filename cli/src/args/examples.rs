//! The examples with which every `--help` begins.

use std::fmt::Write as _;

use clap::Command;

/// The examples of `dfnode --help`: arguments, and what they do.
const OVERVIEW: &[(&str, &str)] = &[
    ("run", "run this host's node"),
    (
        "get https://example.org/a.iso",
        "download, sharing with other hosts",
    ),
    ("setup docker --write", "pull images through the node"),
    ("status", "see what the node does"),
    ("doctor", "find out what is wrong"),
];

/// The examples of all subcommands. Each shows those that begin with its name.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str)] = &[
    ("run", "find peers on this network"),
    ("run --join host-a --cluster-key FILE", "join the cluster of host-a"),
    ("run --cache-size 50G --total-limit 100M", "limit disk and bandwidth"),
    ("get https://example.org/a.iso", "save as a.iso"),
    ("get URL -o b.iso", "choose the name"),
    ("get URL --digest-from SHA256SUMS", "verify the published checksum"),
    ("get URL --netrc", "log in with ~/.netrc"),
    ("get URL -o - | tar -xz", "unpack during the download"),
    ("status", "show the node, its cluster and its cache"),
    ("status --json", "the same for scripts"),
    ("peers", "list the other hosts"),
    ("peers --json", "the same for scripts"),
    ("tasks", "list files, and what downloads wait for"),
    ("tasks --json", "the same for scripts"),
    ("rm https://example.org/a.iso", "remove it from this host's cache"),
    ("rm URL --cluster", "remove it from every host's cache"),
    ("reload", "apply the edited configuration file (as root)"),
    ("key new", "print a key for a new cluster"),
    ("key show", "print this host's key, to copy it to another host"),
    ("ca install", "make this host trust the proxy (as root)"),
    ("ca path", "show where the certificate is"),
    ("ca print > dfnode.crt", "save the certificate"),
    ("ca remove", "undo the installation (as root)"),
    ("setup containerd", "show what would change"),
    ("setup docker --write", "configure docker (as root)"),
    ("setup docker --undo", "take the change back"),
    ("doctor", "check everything (as root, to test all engines)"),
    ("doctor --json", "the same for scripts; exit code 1 if a check fails"),
    ("config check", "check this host's configuration"),
    ("config check --config new.toml", "check a file before installing it"),
    ("config print", "show each setting and its origin"),
    ("doctor", "check this host, its cluster and its engines"),
    ("completions bash > ~/.dfnode.bash", "a script for .bashrc to source"),
    ("man ~/.local/share/man/man1", "install the man pages for this user"),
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
