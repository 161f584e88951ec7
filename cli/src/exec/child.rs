//! Runs the program as if it had been started directly: it gets the signals, and decides how this process ends.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};

use futures::{StreamExt as _, stream};
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use rustix::termios::tcgetpgrp;
use tokio::signal::unix::{SignalKind, signal};

use super::variables::Variable;
use crate::print;
use crate::runtime::raise_file_limit;

/// The exit codes of shells.
const CANNOT_RUN: i32 = 126;
const NOT_FOUND: i32 = 127;
const KILLED: i32 = 128;
/// The signals that a terminal sends to the program by itself.
const FROM_TERMINAL: [Signal; 2] = [Signal::INT, Signal::QUIT];
const FROM_OTHERS: [Signal; 4] = [Signal::TERM, Signal::HUP, Signal::USR1, Signal::USR2];

/// How the program ended.
pub(super) struct ChildExit(ExitStatus);

impl ChildExit {
    pub(super) fn is_success(&self) -> bool {
        self.0.success()
    }

    pub(super) fn repeat(self) -> ! {
        let killed = self.0.signal().map(|signal| KILLED + signal);
        std::process::exit(self.0.code().or(killed).unwrap_or(CANNOT_RUN))
    }
}

fn command_of(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}

fn fail(words: &[OsString], error: &io::Error) -> ! {
    print::note(format!(
        "dfnode: cannot run {}: {error}",
        words[0].display()
    ));
    let is_missing = error.kind() == io::ErrorKind::NotFound;
    std::process::exit(if is_missing { NOT_FOUND } else { CANNOT_RUN })
}

pub(super) fn replace_this_process(words: &[OsString]) -> ! {
    fail(words, &command_of(words).exec())
}

pub(super) async fn run(words: &[OsString], variables: &[Variable]) -> ChildExit {
    let mut command = tokio::process::Command::from(command_of(words));
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    let mut child = command.spawn().unwrap_or_else(|error| fail(words, &error));
    // A node in this process needs descriptors, but the program must not inherit that limit.
    raise_file_limit();
    let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    // The handlers come after the program has started, so that it still ignores what this process ignored.
    let listen = |kind: Signal| {
        let mut arrivals = signal(SignalKind::from_raw(kind.as_raw())).ok()?;
        let next = move |context: &mut std::task::Context<'_>| arrivals.poll_recv(context);
        Some(stream::poll_fn(next).map(move |()| kind))
    };
    let kinds = FROM_TERMINAL.into_iter().chain(FROM_OTHERS);
    let mut signals = stream::select_all(kinds.filter_map(listen));
    loop {
        tokio::select! {
            biased;
            status = child.wait() => {
                return ChildExit(status.unwrap_or_else(|error| fail(words, &error)));
            }
            Some(kind) = signals.next() => {
                let has_it = FROM_TERMINAL.contains(&kind) && is_in_foreground();
                if let Some(pid) = pid.filter(|_| !has_it) {
                    // It fails only if the program has just ended.
                    let _ = kill_process(pid, kind);
                }
            }
        }
    }
}

fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
