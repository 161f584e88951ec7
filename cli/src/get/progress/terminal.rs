//! Shares a terminal with other downloads and with the shell.
//!
//! The process that holds a lock on the terminal draws its bar on the cursor's line. All others print whole lines,
//! which go above the bar. The lock is a POSIX lock, because processes inherit one open file and would share a `flock`.

use std::env;
use std::io::{IsTerminal as _, stderr};

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::getpgrp;
use rustix::termios::{tcgetpgrp, tcgetwinsize};

use crate::print;

/// Returns to the start of the line and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// The width of a terminal that reports none.
const DEFAULT_COLUMNS: u16 = 80;

/// The terminal on stderr.
#[derive(Debug)]
pub(super) struct Terminal {
    has_bar: bool,
}

impl Terminal {
    /// Returns `None` unless stderr is a terminal that can erase a line.
    pub(super) fn of_stderr() -> Option<Self> {
        let is_dumb = env::var_os("TERM").is_some_and(|kind| kind == "dumb");
        (stderr().is_terminal() && !is_dumb).then_some(Self { has_bar: false })
    }

    /// Draws what `bar` makes of the terminal's width. Returns `false` if the line belongs to another process.
    pub(super) fn draw_bar(&mut self, bar: impl FnOnce(usize) -> String) -> bool {
        let is_background = tcgetpgrp(stderr()).is_ok_and(|group| group != getpgrp());
        self.has_bar = !is_background && try_lock();
        if self.has_bar {
            let columns = tcgetwinsize(stderr()).ok().map(|size| size.ws_col);
            let columns = columns.filter(|columns| *columns > 0);
            let bar = bar(columns.unwrap_or(DEFAULT_COLUMNS).into());
            print::to_stderr(&format!("\r{bar}"));
        } else {
            unlock();
        }
        self.has_bar
    }

    /// Erases this process's bar, and lets another download draw its own.
    pub(super) fn remove_bar(&mut self) {
        if std::mem::take(&mut self.has_bar) {
            print::to_stderr(ERASE_LINE);
            unlock();
        }
    }

    /// Prints `line` in place of any bar, which its owner redraws below. Other text, such as a prompt, stays.
    pub(super) fn print(&self, line: &str) {
        if self.has_bar || !try_lock() {
            print::note(format!("{ERASE_LINE}{line}"));
        } else {
            print::note(line);
            unlock();
        }
    }
}

/// Returns `false` only if another process holds the lock, so that a terminal without locks gets a bar.
fn try_lock() -> bool {
    let locked = fcntl_lock(stderr(), FlockOperation::NonBlockingLockExclusive);
    !matches!(locked, Err(Errno::AGAIN | Errno::ACCESS))
}

fn unlock() {
    // The lock ends with the process at the latest.
    let _ = fcntl_lock(stderr(), FlockOperation::NonBlockingUnlock);
}
