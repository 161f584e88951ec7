//! The one place that writes to stdout and stderr.

use std::fmt::Display;
use std::io::{self, Write};

use dfnode_base::redact;
use serde::Serialize;

use crate::exit::{Exit, ExitError};

/// A write to stdout failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to stdout")]
pub(crate) struct PrintError(#[from] io::Error);

/// Writes a line to stdout.
pub(crate) fn line(what: impl Display) -> Result<Exit, ExitError> {
    let mut out = io::stdout().lock();
    let written = writeln!(out, "{what}").and_then(|()| out.flush());
    written.map_err(PrintError)?;
    Ok(Exit::Ok)
}

/// Writes `what` to stdout as it is.
pub(crate) fn text(what: &str) -> Result<Exit, ExitError> {
    let mut out = io::stdout().lock();
    let written = out.write_all(what.as_bytes()).and_then(|()| out.flush());
    written.map_err(PrintError)?;
    Ok(Exit::Ok)
}

/// Writes pretty-printed JSON to stdout.
pub(crate) fn json<T: Serialize>(what: &T) -> Result<Exit, ExitError> {
    line(serde_json::to_string_pretty(what)?)
}

/// Writes a line to stderr with its secrets masked, ignoring errors.
pub(crate) fn note(what: impl Display) {
    to_stderr(&(redact::message(&what.to_string()) + "\n"));
}

/// Writes a line to stderr for each warning.
pub(crate) fn warnings(warnings: impl IntoIterator<Item = impl Display>) {
    for warning in warnings {
        note(format!("warning: {warning}"));
    }
}

/// Writes `text` to stderr, ignoring errors. A single write keeps it apart from the output of other processes.
pub(crate) fn to_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Whether `failure` means that the reader of stdout closed the pipe.
pub(crate) fn is_broken_pipe(failure: &ExitError) -> bool {
    failure
        .error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<PrintError>())
        .any(|error| error.0.kind() == io::ErrorKind::BrokenPipe)
}

/// A parent cluster's entry in a list of origins, with its comma. It is empty if the parent has supplied nothing.
pub(crate) fn parent_text(amount: u64, show: fn(u64) -> String) -> String {
    if amount == 0 {
        return String::new();
    }
    format!("{} from the parent cluster, ", show(amount))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_broken_stdout_pipes_are_ignored() {
        let broken = || io::Error::from(io::ErrorKind::BrokenPipe);
        let printed: ExitError = PrintError(broken()).into();
        assert!(is_broken_pipe(&printed));
        let other: ExitError = broken().into();
        assert!(!is_broken_pipe(&other));
    }
}
