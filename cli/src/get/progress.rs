//! Download progress on stderr: a bar on a terminal, periodic lines otherwise.
//!
//! A timer drives the display, so it stays current while nothing arrives.

mod figures;
mod layout;
mod stall;
mod terminal;

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_node::ambient::Clock;
use dfnode_node::get::{GetProgress, WaitReasonCell};
use dfnode_source::{Pause, is_web};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

use super::output::{self, default_name};
use crate::print;
use figures::Figures;
use stall::{Stall, WaitStep};
use terminal::Terminal;

/// The interval between updates of the display.
const TICK: Duration = Duration::from_millis(200);

/// The interval between progress lines.
const LINE_PERIOD: Duration = Duration::from_secs(10);

/// The time until the first progress line on a terminal. It doubles up to [`LINE_PERIOD`].
const FIRST_LINE_ON_TERMINAL: Duration = Duration::from_secs(1);

/// A longer file name is shortened.
const MAX_NAME_COLUMNS: usize = 60;

/// The progress display. The default shows nothing.
#[derive(Debug, Default)]
pub(super) struct ProgressDisplay {
    display: Option<Arc<Mutex<DisplayState>>>,
    timer: Option<AbortOnDropHandle<()>>,
    /// Set if this is one file of several: the progress that it has already added to their total.
    part: Option<Mutex<GetProgress>>,
    /// The bytes from a parent cluster that it has added to the display.
    from_parent: Mutex<u64>,
}

#[derive(Debug)]
struct DisplayState {
    name: String,
    /// The name without the count of files.
    bare_name: String,
    /// The progress of several files.
    sum: GetProgress,
    is_stdout: bool,
    terminal: Option<Terminal>,
    figures: Figures,
    stall: Stall,
    /// The end of the last pause that the user was told of.
    paused_until: Now,
    last_line: Now,
    line_period: Duration,
}

impl ProgressDisplay {
    /// Starts the display for a download of `url` to `path`, unless `quiet`.
    pub(super) fn new(quiet: bool, url: &Url, path: &Path) -> Self {
        if quiet {
            return Self::default();
        }
        let display = Some(Arc::new(Mutex::new(DisplayState::new(url, path))));
        let shared = Self {
            display: display.clone(),
            ..Self::default()
        };
        let timer = tokio::spawn(async move {
            loop {
                sleep(TICK).await;
                shared.with(|display| display.tick(Clock::now()));
            }
        });
        let timer = Some(AbortOnDropHandle::new(timer));
        Self {
            display,
            timer,
            ..Self::default()
        }
    }

    /// Returns the display for one file of several.
    pub(super) fn part(&self) -> Self {
        Self {
            display: self.display.clone(),
            part: Some(Mutex::default()),
            ..Self::default()
        }
    }

    /// Begins a round of files, and shows the length of all if it is known.
    pub(super) fn show_total(&self, length: Option<u64>) {
        self.with(|display| (display.sum.length, display.figures.length) = (length, length));
        self.waits_for(WaitStep::Files);
    }

    /// Takes a file that is not downloaded out of the sum.
    pub(super) fn drop_part(&self, length: Option<u64>) {
        self.show(&GetProgress::default());
        self.with(|display| {
            let total = display.sum.length.zip(length);
            display.sum.length = total.map(|(total, length)| total.saturating_sub(length));
        });
    }

    /// Shows how many of the files are done. While the listing `is_growing`, `all` is not the total yet.
    pub(super) fn show_count(&self, done: usize, all: usize, is_growing: bool) {
        let more = if is_growing { "+" } else { "" };
        self.with(|it| it.name = format!("{} ({done} of {all}{more})", it.bare_name));
        self.waits_for(WaitStep::Files);
    }

    /// Records `progress` for the next update.
    pub(super) fn show(&self, progress: &GetProgress) {
        self.with(|display| {
            let Some(part) = &self.part else {
                return display.figures.update(progress);
            };
            let mut old = part.lock();
            let sum = &mut display.sum;
            sum.done_bytes = sum.done_bytes - old.done_bytes + progress.done_bytes;
            sum.from_peers = sum.from_peers - old.from_peers + progress.from_peers;
            sum.from_source = sum.from_source - old.from_source + progress.from_source;
            sum.from_cache = sum.from_cache - old.from_cache + progress.from_cache;
            sum.peers = sum.peers.max(progress.peers);
            old.clone_from(progress);
            display.figures.update(sum);
        });
    }

    /// Records how many of the bytes from the source a parent cluster has supplied.
    pub(super) fn show_parent(&self, bytes: u64) {
        let old = std::mem::replace(&mut *self.from_parent.lock(), bytes);
        self.with(|it| it.figures.from_parent = it.figures.from_parent - old + bytes);
    }

    /// Shows the `length` before the first block arrives.
    pub(super) fn show_length(&self, length: u64) {
        if self.part.is_none() {
            self.with(|display| display.figures.length = Some(length.max(display.figures.done)));
        }
    }

    /// Records that the download is looking for a node.
    pub(super) fn waits_for_node(&self) {
        self.waits_for(WaitStep::Node);
    }

    /// Awaits the node's next `event` for `url`. Meanwhile `cell` explains the wait.
    pub(super) async fn wait<T>(
        &self,
        url: &Url,
        cell: WaitReasonCell,
        event: impl Future<Output = T>,
    ) -> T {
        self.waits_for(WaitStep::Data {
            host: stall::server_of(url),
            cell: cell.clone(),
        });
        let (mut event, mut attempt) = (pin!(event), None);
        let event = loop {
            tokio::select! {
                biased;
                event = &mut event => break event,
                // A retry may succeed before the next tick.
                () = cell.retried() => {}
            }
            // A daemon repeats the last retry with each sign of life.
            let retry = cell.source().and_then(|it| it.retry);
            if let Some(retry) = retry.filter(|it| attempt.replace(it.attempt) != Some(it.attempt))
                && let Some(pause) = Pause::in_text(&retry.cause).filter(|_| !is_web(url))
            {
                self.show_pause(pause);
            }
            self.with(|display| display.tick(Clock::now()));
        };
        self.waits_for(if self.part.is_some() {
            WaitStep::Files
        } else {
            WaitStep::Output
        });
        event
    }

    /// Tells of a pause, once for all files that meet it.
    pub(super) fn show_pause(&self, pause: Pause) {
        self.with(|display| {
            let until = Clock::now() + pause.length;
            if until.saturating_since(display.paused_until) > Pause::SHORT {
                display.print(&format!("{}: {}", display.name, pause_message(pause)));
                display.paused_until = until;
            }
        });
    }

    /// Records that another program writes `output`.
    pub(super) fn waits_for_writer(&self, output: String) {
        self.waits_for(WaitStep::Writer(output));
    }

    fn waits_for(&self, awaited: WaitStep) {
        self.with(|display| display.stall = Stall::new(awaited, Clock::now()));
    }

    /// Whether anything is displayed.
    pub(super) const fn is_shown(&self) -> bool {
        self.display.is_some()
    }

    /// Prints a message, above the bar if there is one.
    pub(super) fn note(&self, what: &str) {
        self.with(|display| display.print(what));
    }

    /// Removes the bar and prints the final `line`.
    pub(super) fn end(&mut self, line: Option<&str>) {
        self.timer = None;
        self.with(|display| {
            if let Some(terminal) = &mut display.terminal {
                terminal.remove_bar();
            }
            if let Some(line) = line {
                display.print(line);
            }
        });
    }

    fn with(&self, change: impl FnOnce(&mut DisplayState)) {
        if let Some(display) = &self.display {
            change(&mut display.lock());
        }
    }
}

impl DisplayState {
    fn new(url: &Url, path: &Path) -> Self {
        let (is_stdout, now) = (output::is_stdout(path), Clock::now());
        let in_url = default_name::of(url);
        let is_named = !is_stdout && path.parent() != Some(Path::new("/dev"));
        let name = path.file_name().filter(|_| is_named);
        let name = name.unwrap_or(in_url.as_os_str()).to_string_lossy();
        // A bar would overwrite content that goes to the same screen.
        let terminal = Terminal::of_stderr().filter(|_| !(is_stdout && io::stdout().is_terminal()));
        let name = layout::shorten(&name.replace(char::is_control, "?"), MAX_NAME_COLUMNS);
        Self {
            bare_name: name.clone(),
            name,
            sum: GetProgress::default(),
            is_stdout,
            line_period: terminal
                .as_ref()
                .map_or(LINE_PERIOD, |_| FIRST_LINE_ON_TERMINAL),
            terminal,
            figures: Figures::new(now),
            stall: Stall::new(WaitStep::Node, now),
            paused_until: now,
            last_line: now,
        }
    }

    fn tick(&mut self, now: Now) {
        self.figures.sample(now);
        if self.is_stdout && self.stall.is_output_blocked(now) {
            // The reader may be a pager, which owns the screen.
            return;
        }
        if let Some(message) = self.stall.message(now, &self.figures)
            && now >= self.paused_until
        {
            self.print(&format!("{}: {message}", self.name));
        }
        let bar = |columns| layout::bar(&self.name, &self.figures, columns);
        let has_bar = self.terminal.as_mut().is_some_and(|it| it.draw_bar(bar));
        if !has_bar && now.saturating_since(self.last_line) >= self.line_period {
            self.print(&layout::line(&self.name, &self.figures));
            self.last_line = now;
            self.line_period = LINE_PERIOD.min(self.line_period * 2);
        }
    }

    fn print(&self, line: &str) {
        match &self.terminal {
            Some(terminal) => terminal.print(line),
            None => print::note(line),
        }
    }
}

pub(super) fn pause_message(pause: Pause) -> String {
    format!("the source {pause}; waiting for its rate limit, then trying again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_packs_do_not_wait_for_the_node() {
        let display = DisplayState::new(&"s3://bucket/".parse().unwrap(), Path::new("all"));
        let progress = ProgressDisplay {
            display: Some(Arc::new(Mutex::new(display))),
            ..ProgressDisplay::default()
        };
        for step in [
            |it: &ProgressDisplay| it.show_total(None),
            |it: &ProgressDisplay| it.show_count(1, 2, false),
        ] {
            progress.waits_for_node();
            step(&progress);
            progress.with(|display| {
                let later = Clock::now() + Duration::from_mins(1);
                let said = display.stall.message(later, &display.figures).unwrap();
                assert!(
                    said.starts_with("waiting for the remaining files"),
                    "{said}"
                );
            });
        }
    }
}
