//! Runs a suite of ordinary `#[test]` functions, each in a process of its own, and reports as libtest does.
//!
//! libtest cannot count a test as ignored once it has started, and cannot run some tests alone. `.cargo/config.toml`
//! puts this program in front of every suite. It uses only the standard library, so that `start` needs only rustc.
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "it measures real time and prints results"
)]

#[path = "../src/notes.rs"]
mod notes;
mod options;
mod processors;
mod report;
mod suite;

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use self::options::Options;
use self::processors::{Processors, Ticks};
use self::report::Report;
use self::suite::Suite;

/// A test that runs for longer is named, so that the log shows which one hangs.
const LONG: Duration = Duration::from_mins(1);

fn main() -> io::Result<ExitCode> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let Some((program, arguments)) = arguments.split_first() else {
        return Err(io::Error::other("usage: test-runner SUITE [ARGUMENTS]"));
    };
    let Some(options) = Options::parse(arguments) else {
        return Err(Command::new(program).args(arguments).exec());
    };
    let suite = Suite::new(program, &options)?;
    let names = suite.list(&options.selection)?;
    let mut report = Report::begin(&options, names.len(), suite.list(&[])?.len());
    let postponed = run(&suite, names, Processors::new(options.threads), &mut report);
    run(&suite, postponed, Processors::new(Some(1)), &mut report);
    Ok(report.end())
}

/// Runs as many tests at once as `processors` allows. Returns those that want to run alone and could not.
fn run(
    suite: &Suite<'_>,
    mut waiting: VecDeque<String>,
    mut processors: Processors,
    report: &mut Report<'_>,
) -> VecDeque<String> {
    let is_alone = processors.takes_only_one();
    let first_began = Instant::now();
    let ticks = Ticks::read();
    let (sender, ended) = mpsc::channel();
    // When each running test began, until it is named as long.
    let mut running = BTreeMap::new();
    let mut postponed = VecDeque::new();
    thread::scope(|scope| {
        while !(waiting.is_empty() && running.is_empty()) {
            while processors.has_room(running.len())
                && let Some(name) = waiting.pop_front()
            {
                let (sender, began) = (sender.clone(), Instant::now());
                running.insert(name.clone(), Some(began));
                scope.spawn(move || sender.send((suite.run(&name, is_alone), name, began)));
            }
            if let Ok((outcome, name, began)) = ended.recv_timeout(processors::INTERVAL) {
                running.remove(&name);
                match outcome {
                    Some(outcome) => report.add(name, outcome, began.elapsed()),
                    None => postponed.push_back(name),
                }
            }
            for (name, began) in &mut running {
                if began.take_if(|began| began.elapsed() > LONG).is_some() {
                    println!("test {name} has been running for over 60 seconds");
                }
            }
        }
    });
    if first_began.elapsed() > LONG {
        println!(
            "the tests that ran {} took {} s, and left {} % of the processors' time spare",
            if is_alone { "alone" } else { "side by side" },
            first_began.elapsed().as_secs(),
            Ticks::read().spare_percent_since(&ticks)
        );
    }
    postponed
}
