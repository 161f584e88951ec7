//! A progress line on stderr.

use std::fmt::Display;
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

/// On a terminal, each line overwrites the previous one.
const ON_A_TERMINAL: PrintInterval = PrintInterval {
    first: Duration::from_secs(1),
    every: Duration::from_secs(1),
};
/// In a log, lines accumulate, so short runs print none.
const IN_A_LOG: PrintInterval = PrintInterval {
    first: Duration::from_secs(5),
    every: Duration::from_secs(10),
};

struct PrintInterval {
    first: Duration,
    every: Duration,
}

/// Prints the progress of one run.
pub(super) struct Line {
    run: String,
    terminal: bool,
    began: Instant,
    /// When the next line is due, relative to `began`.
    due: Duration,
    shown: bool,
}

#[expect(
    clippy::disallowed_methods,
    reason = "progress output and `join` use real time, which the simulation never sees"
)]
pub(super) fn now() -> Instant {
    Instant::now()
}

impl Line {
    /// `run` is a prefix that identifies the run.
    pub(super) fn of(run: String) -> Self {
        let terminal = std::io::stderr().is_terminal();
        let pace = if terminal { ON_A_TERMINAL } else { IN_A_LOG };
        Self {
            run,
            terminal,
            began: now(),
            due: pace.first,
            shown: false,
        }
    }

    pub(super) fn show(&mut self, progress: &impl Display) {
        let elapsed = now().duration_since(self.began);
        if elapsed < self.due {
            return;
        }
        let pace = if self.terminal {
            ON_A_TERMINAL
        } else {
            IN_A_LOG
        };
        self.due = elapsed + pace.every;
        self.shown = true;
        let line = format!("{}{progress}, after {} s", self.run, elapsed.as_secs());
        if self.terminal {
            eprint!("\r\x1b[K{line}");
        } else {
            eprintln!("{line}");
        }
    }
}

impl Drop for Line {
    /// Clears the progress line.
    fn drop(&mut self) {
        if self.terminal && self.shown {
            eprint!("\r\x1b[K");
        }
    }
}
