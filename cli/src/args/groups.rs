//! The list of commands in `dfnode --help`, grouped by task. clap itself has only one heading for them.

use std::fmt::Write as _;

use clap::Command;

/// The headings and their commands. A command that no group names is listed under [`OTHERS`].
#[rustfmt::skip]
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "run", "setup", "doctor"]),
    ("Download and share", &["get", "exec", "env", "share", "unshare"]),
    ("See what happens", &["status", "top", "why", "ls", "hosts", "has"]),
    ("Steer the cluster", &["preheat", "pin", "unpin", "jobs", "rm", "block", "unblock", "apply"]),
    ("Configure and secure", &["config", "reload", "key", "ca", "access", "audit"]),
];
const OTHERS: &str = "Other commands";
/// `hosts`, `ls` and `jobs` stand for these in the list. They keep their own help, man pages and completions.
const UNLISTED: [&str; 3] = ["peers", "tasks", "shares"];

/// Makes the help of `dfnode` list its commands in groups.
pub(crate) fn with_groups(dfnode: Command) -> Command {
    let styles = dfnode.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let names = || dfnode.get_subcommands().map(Command::get_name);
    let width = names().map(str::len).max().unwrap_or_default();
    let is_grouped = |name: &&str| GROUPS.iter().any(|(_, names)| names.contains(name));
    let others: Vec<_> = names()
        .filter(|name| !is_grouped(name) && !UNLISTED.contains(name))
        .collect();

    let mut template = "{before-help}{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS.iter().copied().chain([(OTHERS, &others[..])]) {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        let commands = names.iter().filter_map(|name| dfnode.find_subcommand(name));
        for command in commands.filter(|it| !it.is_hide_set()) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}");
    dfnode.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_help_lists_each_main_command_once() {
        let dfnode = Cli::command().subcommand(Command::new("newcomer").about("Has no group"));
        let help = with_groups(dfnode.clone()).render_help().to_string();
        for command in dfnode.get_subcommands().filter(|it| !it.is_hide_set()) {
            let start = format!("  {} ", command.get_name());
            let lines = help.lines().filter(|line| line.starts_with(&start));
            let is_listed = !UNLISTED.contains(&command.get_name());
            assert_eq!(lines.count(), usize::from(is_listed), "{start} in {help}");
        }
        let (grouped, others) = help.split_once(OTHERS).unwrap();
        assert!(grouped.contains("Get started:\n  demo "), "{help}");
        assert!(others.contains("  newcomer ") && others.contains("--log-level"));
    }
}
