//! Download progress on stderr: a bar on a terminal, periodic lines otherwise.

use std::io::{self, IsTerminal};
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_node::get::GetProgress;
use indicatif::{BinaryBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::print;

/// The interval between progress lines.
const LINE_PERIOD: Duration = Duration::from_secs(10);

/// The bar's maximum refresh rate.
const DRAWS_PER_SEC: u8 = 10;

/// The template of the bar.
const BAR: &str =
    "{wide_bar} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} eta {eta} {msg}";

/// The template while the length is unknown.
const SPINNER: &str = "{spinner} {binary_bytes} {binary_bytes_per_sec} {msg}";

/// The progress display.
#[derive(Debug)]
pub(super) enum Progress {
    /// No output.
    Quiet,
    /// A bar on a terminal.
    Bar(ProgressBar),
    /// Periodic lines.
    Lines(Lines),
}

/// The time and byte count of the last line.
#[derive(Debug)]
pub(super) struct Lines {
    last: Now,
    bytes_before: u64,
}

impl Progress {
    /// Chooses the display that suits stderr.
    pub(super) fn new(quiet: bool, now: Now) -> Self {
        if quiet {
            Self::Quiet
        } else if io::stderr().is_terminal() {
            let bar = ProgressBar::with_draw_target(
                None,
                ProgressDrawTarget::stderr_with_hz(DRAWS_PER_SEC),
            );
            Self::Bar(bar.with_style(style(SPINNER)))
        } else {
            Self::Lines(Lines {
                last: now,
                bytes_before: 0,
            })
        }
    }

    /// Shows `progress`.
    pub(super) fn show(&mut self, progress: &GetProgress, now: Now) {
        match self {
            Self::Quiet => {}
            Self::Bar(bar) => draw(bar, progress),
            Self::Lines(lines) => lines.show(progress, now),
        }
    }

    /// Prints a message, above the bar if there is one.
    pub(super) fn note(&self, what: &str) {
        match self {
            Self::Quiet => {}
            Self::Bar(bar) => bar.suspend(|| print::note(what)),
            Self::Lines(_) => print::note(what),
        }
    }

    /// Clears the bar and prints the final `line`.
    pub(super) fn end(&self, line: Option<&str>) {
        if let Self::Bar(bar) = self {
            bar.finish_and_clear();
        }
        match (self, line) {
            (Self::Bar(_) | Self::Lines(_), Some(line)) => print::note(line),
            (Self::Quiet, _) | (_, None) => {}
        }
    }
}

fn draw(bar: &ProgressBar, progress: &GetProgress) {
    if bar.length() != progress.length
        && let Some(length) = progress.length
    {
        bar.set_length(length);
        bar.set_style(style(BAR));
    }
    bar.set_message(split(progress));
    bar.set_position(progress.done_bytes);
}

fn style(template: &str) -> ProgressStyle {
    // The templates are constants; a wrong one would show in the test below.
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

impl Lines {
    fn show(&mut self, progress: &GetProgress, now: Now) {
        let passed = now.saturating_since(self.last);
        if passed < LINE_PERIOD {
            return;
        }
        let bytes = progress.done_bytes.saturating_sub(self.bytes_before);
        let rate = BinaryBytes(bytes / passed.as_secs());
        let whole = progress
            .length
            .map(|length| format!(" of {}", BinaryBytes(length)))
            .unwrap_or_default();
        print::note(format!(
            "{}{whole}, {rate}/s, {}",
            BinaryBytes(progress.done_bytes),
            split(progress)
        ));
        self.bytes_before = progress.done_bytes;
        self.last = now;
    }
}

/// Formats the percentages from peers, source and cache.
fn split(progress: &GetProgress) -> String {
    let whole = progress.done_bytes.max(1);
    let share = |bytes: u64| bytes.saturating_mul(100) / whole;
    format!(
        "peers {}% source {}% cache {}% ({} peers)",
        share(progress.from_peers),
        share(progress.from_source),
        share(progress.from_cache),
        progress.peers
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_templates_are_sound() {
        for template in [BAR, SPINNER] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }

    #[test]
    fn percentages_refer_to_downloaded_bytes() {
        let progress = GetProgress {
            done_bytes: 200,
            from_peers: 100,
            from_source: 50,
            from_cache: 50,
            peers: 3,
            ..GetProgress::default()
        };
        assert_eq!(split(&progress), "peers 50% source 25% cache 25% (3 peers)");
        assert_eq!(
            split(&GetProgress::default()),
            "peers 0% source 0% cache 0% (0 peers)"
        );
    }
}
