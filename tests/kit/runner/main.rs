//! Runs a suite of ordinary `#[test]` functions, each in a process of its own, and reports as libtest does.
//!
//! libtest cannot count a test as ignored once it has started, and cannot run some tests alone. `.cargo/config.toml`
//! puts this program in front of every suite. It uses only the standard library, so that `start` needs only rustc.
//!
//! It runs one test per processor, up to two more while the processors have spare time, and up to six more while they
//! stay mostly idle. The tests in `longest.txt` start first. It prints every duration of a second or more.
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "it measures real time and prints results"
)]

#[path = "../src/notes.rs"]
mod notes;
mod options;
mod process;
mod processors;
mod queue;
mod report;
mod schedule;
mod test;

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::mpsc;
use std::{env, io, thread};

use self::options::Options;
use self::report::Report;
use self::test::Test;

fn main() -> io::Result<ExitCode> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => Err(io::Error::other(
            "usage: test-runner SUITE [ARGUMENTS], or test-runner --left",
        )),
        [flag] if flag == "--left" => run_left(),
        [program, arguments @ ..] => run_suite(program, arguments),
    }
}

fn run_suite(program: &str, arguments: &[String]) -> io::Result<ExitCode> {
    let Some(options) = Options::parse(arguments) else {
        return Err(Command::new(program).args(arguments).exec());
    };
    let tests = Test::list(program, &options.selection)?;
    let plural = if tests.len() == 1 { "" } else { "s" };
    println!("\nrunning {} test{plural}", tests.len());
    let mut report = Report::begin(&options, Test::list(program, &[])?.len() - tests.len());
    schedule::run(&schedule::all_at_once(tests), &options, &mut report)?;
    Ok(report.end())
}

/// Runs the tests that other runners have left, as their lines arrive on stdin.
fn run_left() -> io::Result<ExitCode> {
    let options = Options {
        takes_left: true,
        ..Options::default()
    };
    let (sender, tests) = mpsc::channel();
    let reader = thread::spawn(move || {
        io::stdin().lines().try_for_each(|line| {
            sender
                .send(Test::from_line(&line?)?)
                .map_err(io::Error::other)
        })
    });
    let mut report = Report::begin(&options, 0);
    schedule::run(&tests, &options, &mut report)?;
    reader
        .join()
        .map_err(|_| io::Error::other("cannot read stdin"))??;
    Ok(report.end())
}
