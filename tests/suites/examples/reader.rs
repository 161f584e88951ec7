//! Follows a page as a reader would: it types each command, and looks at the exit code and the output.

use std::thread;
use std::time::{Duration, Instant};

use regex::Regex;

use crate::output::{Comparison, GAP};
use crate::page::{Command, Page, Shown, Step, Trait};
use crate::site::Site;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Compare,
    /// An output that differs is no fault, and is kept for the page.
    Write,
}

impl Mode {
    /// How long a command is repeated, or watched in the background, until its output matches.
    const fn patience(self) -> Duration {
        match self {
            Self::Compare => Duration::from_secs(30),
            // An output that has changed uses up all of this time.
            Self::Write => Duration::from_secs(10),
        }
    }
}

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) faults: Vec<String>,
    /// The outputs to write, in the page's order.
    pub(crate) outputs: Vec<Shown>,
}

/// Runs the steps of `page` until a command ends wrongly.
pub(crate) fn follow(page: &Page, mode: Mode) -> Findings {
    let mut findings = Findings::default();
    let (mut site, mut masks) = (None, Vec::<Regex>::new());
    for step in &page.steps {
        let command = match step {
            Step::Mask(mask) => {
                masks.push(mask.clone());
                continue;
            }
            Step::Lab(start) => {
                masks.clear();
                site = None;
                start
            }
            Step::Run(command) => command,
        };
        let site = site.get_or_insert_with(Site::new);
        let comparison = Comparison {
            masks: &masks,
            is_unordered: command.has(Trait::Unordered),
        };
        let place = format!("{}:{}: {}", page.path, command.number + 1, command.typed());
        match (run(site, command, comparison, mode), command.shown.clone()) {
            (Err(why), _) => {
                let fault = format!("{place}\n{why}\n{}", site.ends_of_logs());
                findings.faults.push(fault);
                break;
            }
            (Ok(Some(printed)), Some(mut shown)) if mode == Mode::Write => {
                shown.text = printed;
                findings.outputs.push(shown);
            }
            (Ok(Some(printed)), Some(shown)) => {
                let difference = comparison.difference(&shown.text, &printed);
                findings.faults.push(format!("{place}\n{difference}"));
            }
            (Ok(_), _) => {}
        }
    }
    findings
}

/// Returns what `command` has printed if the page shows something else, or an error if it has ended wrongly.
fn run(
    site: &mut Site,
    command: &Command,
    comparison: Comparison<'_>,
    mode: Mode,
) -> Result<Option<String>, String> {
    let shell = site.shell(&command.prompt);
    let is_watched = command.has(Trait::Background) || command.ends_with_ampersand();
    let shown = match &command.shown {
        None => GAP.to_owned(),
        Some(shown) if is_watched => format!("{}\n{GAP}", shown.text),
        Some(shown) => shown.text.clone(),
    };
    let script = if command.has(Trait::Background) {
        format!("({}\n) &", command.script)
    } else {
        command.script.clone()
    };
    let give_up = Instant::now() + mode.patience();
    let mut code = shell.run(&script)?;
    loop {
        let printed = shell.printed();
        let has_ended_well = (code != 0) == command.has(Trait::Fails);
        if has_ended_well && comparison.matches(&shown, &printed) {
            return Ok(None);
        }
        if !(is_watched || command.has(Trait::Retry)) || Instant::now() > give_up {
            return if has_ended_well {
                Ok(Some(printed))
            } else {
                Err(format!("It exited with {code}, and printed:\n{printed}"))
            };
        }
        thread::sleep(RETRY_INTERVAL);
        if !is_watched {
            code = shell.run(&script)?;
        }
    }
}
