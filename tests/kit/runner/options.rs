//! The arguments of libtest that the runner understands.

use std::env;
use std::num::NonZeroUsize;

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags")]
pub(crate) struct Options {
    /// The arguments that select tests. The suite itself applies them.
    pub(crate) selection: Vec<String>,
    pub(crate) threads: Option<usize>,
    pub(crate) runs_ignored: bool,
    pub(crate) shows_output: bool,
    pub(crate) is_quiet: bool,
    /// The tests come from other runners, so none is left again.
    pub(crate) takes_left: bool,
}

impl Options {
    /// Returns `None` for any other argument, such as `--list` or a wrong one, which libtest answers by itself.
    pub(crate) fn parse(arguments: &[String]) -> Option<Self> {
        let mut options = Self {
            shows_output: env::var("RUST_TEST_NOCAPTURE").is_ok_and(|value| value != "0"),
            ..Self::default()
        };
        let mut threads = env::var("RUST_TEST_THREADS").ok();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let (flag, attached) = argument.split_once('=').unzip();
            let mut value = || {
                attached
                    .map(str::to_owned)
                    .or_else(|| arguments.next().cloned())
            };
            match flag.unwrap_or(argument) {
                "--test-threads" => threads = Some(value()?),
                "--color" => drop(value()?),
                "--nocapture" | "--no-capture" | "--show-output" => options.shows_output = true,
                "-q" | "--quiet" => options.is_quiet = true,
                "--skip" => options.selection.push(format!("--skip={}", value()?)),
                "--ignored" | "--include-ignored" => {
                    options.runs_ignored = true;
                    options.selection.push(argument.clone());
                }
                other if other.starts_with('-') && other != "--exact" => return None,
                _ => options.selection.push(argument.clone()),
            }
        }
        if let Some(threads) = threads {
            options.threads = Some(threads.parse::<NonZeroUsize>().ok()?.get());
        }
        Some(options)
    }
}
