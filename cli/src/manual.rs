//! `dfnode man` and `dfnode completions`, both generated from the definition of the command line.

#[cfg(test)]
mod reference;

use std::path::Path;
use std::{fs, io};

use anyhow::Context as _;
use clap::{Command, CommandFactory as _};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args::{Cli, with_examples};
use crate::exit::{Exit, ExitError};
use crate::print;

/// Writes one man page for each command into `folder`.
pub(crate) fn write_pages(folder: &Path) -> Result<Exit, ExitError> {
    let mut dfnode = with_examples(Cli::command()).disable_help_subcommand(true);
    dfnode.build();
    fs::create_dir_all(folder)
        .and_then(|()| write_tree(&dfnode, folder))
        .with_context(|| format!("cannot write the man pages to {}", folder.display()))?;
    Ok(Exit::Ok)
}

fn write_tree(command: &Command, folder: &Path) -> io::Result<()> {
    let page = Man::new(command.clone()).source("dfnode");
    let mut file = fs::File::create(folder.join(page.get_filename()))?;
    page.render(&mut file)?;
    if let Some(examples) = command.get_before_help() {
        let mut section = Roff::new();
        section.control("SH", ["EXAMPLES"]).control("nf", []);
        // The first line is the heading.
        for line in examples.to_string().lines().skip(1) {
            section.text([roman(line.trim())]);
        }
        section.control("fi", []).to_writer(&mut file)?;
    }
    let mut inner = command.get_subcommands().filter(|it| !it.is_hide_set());
    inner.try_for_each(|command| write_tree(command, folder))
}

/// Prints the completion script for `shell`.
pub(crate) fn print_completions(shell: Shell) -> Result<Exit, ExitError> {
    // The generator panics if a write fails, so it does not get stdout.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "dfnode", &mut script);
    print::text(&String::from_utf8_lossy(&script))
}
