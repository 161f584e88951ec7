//! `dfnode get`: downloads one URL through a running or embedded node.

mod checksum;
mod embedded;
mod name;
mod netrc;
mod node;
mod output;
mod progress;
mod report;
mod request;
mod session;
mod sums;
mod sums_place;

use std::path::PathBuf;
use std::time::Duration;

use dfnode_node::ambient::Clock;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::args::{GetArgs, GetOptions};
use crate::config;
use crate::exit::{Exit, Failure};
use crate::print;
use crate::signals;

pub(crate) use checksum::Checksum;
use name::unescape;
use node::NodeFinder;
use output::Output;
use progress::Progress;
use report::Report;
use session::Session;
pub(crate) use session::interrupted;
use sums_place::SumsPlace;

/// How long a write may take to end after Ctrl-C.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Where the report goes as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReportTarget {
    Stdout,
    /// Used when the download itself goes to stdout.
    Stderr,
}

/// Downloads one URL.
pub(crate) async fn command(args: GetArgs) -> Result<Exit, Failure> {
    let options = options(&args)?;
    let request = request::build(&args, &options)?;
    let sums = args.digest_from.as_deref();
    let sums = sums
        .map(|text| SumsPlace::of(text, &args.url))
        .transpose()?;
    let path = output_path(&args);
    let report = Report::new(&request.url, &path);
    let (quiet, json) = (options.quiet == Some(true), options.json == Some(true));
    let stop = CancellationToken::new();
    let started = Clock::now();
    let mut session = Session {
        request,
        sums,
        checksum: args.checksum().cloned(),
        finder: NodeFinder::new(args.node.clone()),
        output: None,
        report,
        progress: Progress::new(quiet || json, &args.url, &path),
        stop,
        started,
    };
    let range = session.request.range;
    let outcome = match Output::open(&path, range, session.stop.clone()) {
        Ok(output) => {
            session.output = Some(output);
            interruptible(&mut session).await
        }
        Err(error) => Err(session::unwritable(error)),
    };
    let is_stdout = output::is_stdout(&path);
    let outcome = ignore_broken_pipe(outcome, is_stdout);
    let target = json.then_some(if is_stdout {
        ReportTarget::Stderr
    } else {
        ReportTarget::Stdout
    });
    finish(session, outcome, &options, target).await
}

/// The output that `args` name or imply.
pub(crate) fn output_path(args: &GetArgs) -> PathBuf {
    args.output.clone().unwrap_or_else(|| name::of(&args.url))
}

/// Runs the download until it ends or is interrupted.
async fn interruptible(session: &mut Session) -> Result<Exit, Failure> {
    let stop = session.stop.clone();
    let mut download = Box::pin(session.run());
    tokio::select! {
        biased;
        outcome = &mut download => return outcome,
        () = signals::shutdown_requested() => stop.cancel(),
    }
    // Allow time to remove a partial file, but do not hang on a blocked pipe.
    timeout(SHUTDOWN_TIMEOUT, download)
        .await
        .unwrap_or_else(|_| Err(interrupted()))
}

/// Reports the outcome, then lets the embedded node linger for its peers and stops it.
async fn finish(
    mut session: Session,
    outcome: Result<Exit, Failure>,
    options: &GetOptions,
    target: Option<ReportTarget>,
) -> Result<Exit, Failure> {
    let seconds = Clock::now().saturating_since(session.started).as_secs_f64();
    session.report.end(seconds, &outcome);
    session
        .progress
        .end(outcome.is_ok().then(|| session.report.line()).as_deref());
    if options.quiet != Some(true) {
        for note in session.finder.take_notes().await {
            print::note(note);
        }
        if let Some(note) = session.report.note() {
            print::note(note);
        }
    }
    let printed = target.map_or(Ok(Exit::Ok), |target| print(&session.report, target));
    // Remove any partial file before the slow steps.
    session.output = None;
    let embedded = session.finder.into_embedded();
    if options.quiet != Some(true) && target.is_none() {
        let (url, failure) = (&session.request.url, outcome.as_ref().err());
        config::ProxyVariables::read().explain(url, embedded.is_some(), failure);
    }
    if let Some(embedded) = embedded {
        if outcome.is_ok() {
            embedded
                .linger(options.linger.map(|span| span.0), &session.progress)
                .await;
        }
        embedded.stop().await;
    }
    // A download error takes precedence over an error printing the report.
    outcome.and_then(|exit| printed.map(|_| exit))
}

fn print(report: &Report, target: ReportTarget) -> Result<Exit, Failure> {
    let object = serde_json::to_string(report)?;
    match target {
        ReportTarget::Stdout => print::line(object),
        ReportTarget::Stderr => {
            print::note(object);
            Ok(Exit::Ok)
        }
    }
}

/// Treats a broken stdout pipe as success, because readers such as `head` exit early.
fn ignore_broken_pipe(outcome: Result<Exit, Failure>, is_stdout: bool) -> Result<Exit, Failure> {
    match outcome {
        Err(failure) if is_stdout && output::is_broken_pipe(&failure) => Ok(Exit::Ok),
        outcome => outcome,
    }
}

/// Merges the command-line options over the `[get]` table of the configuration file.
pub(crate) fn options(args: &GetArgs) -> Result<GetOptions, Failure> {
    let Some(file) = config::read_file(args.node.config.as_deref())?.and_then(|file| file.get)
    else {
        return Ok(args.options.clone());
    };
    config::overlay(config::table_of(&file)?, config::table_of(&args.options)?)
}

#[cfg(test)]
mod tests;
