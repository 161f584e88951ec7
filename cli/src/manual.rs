//! `dfnode man` and `dfnode completions`, both generated from the definition of the command line.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::args::Cli;
use crate::exit::{Exit, Failure};
use crate::print;

/// Writes one man page for each command into `folder`.
pub(crate) fn write_pages(folder: &Path) -> Result<Exit, Failure> {
    fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), folder))
        .with_context(|| format!("cannot write the man pages to {}", folder.display()))?;
    Ok(Exit::Ok)
}

/// Prints the completion script for `shell`.
pub(crate) fn print_completions(shell: Shell) -> Result<Exit, Failure> {
    // The generator panics if a write fails, so it does not get stdout.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "dfnode", &mut script);
    print::text(&String::from_utf8_lossy(&script))
}
