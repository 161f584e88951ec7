//! Downloads one file.

use dfnode_content::safe_output_path::Destination;
use dfnode_source::share::DigestAddress;
use url::Url;

use super::checksums::location::ChecksumLocation;
use super::context::{CommandContext, options};
use super::output::{self, is_stdout};
use super::progress::ProgressDisplay;
use super::report::Report;
use super::request;
use super::session::Session;
use crate::args::GetArgs;
use crate::exit::{Exit, ExitError};
use crate::interrupt::interruptible;
use crate::print;

/// Downloads the file at `url`, which may be the successor of the share `base`.
pub(super) async fn one_file(
    args: &GetArgs,
    url: &Url,
    destination: &Destination,
    base: Option<DigestAddress>,
) -> Result<Exit, ExitError> {
    let options = options(args)?;
    let request = request::after(request::build(args, &options, url)?, base);
    let sums = args.digest_from.as_deref();
    let sums = sums
        .map(|text| ChecksumLocation::of(text, url))
        .transpose()?;
    let (shared, path) = (
        CommandContext::new(&args.store, &args.node, &options)?,
        destination.path.clone(),
    );
    if !dfnode_source::is_web(url) && !is_stdout(&path) && path.is_dir() {
        let path = path.display();
        return Err(ExitError::usage(format!(
            "{path} is a folder; to download a folder add -r, and for a file name it with -o"
        )));
    }
    let (quiet, json) = (options.quiet == Some(true), options.json == Some(true));
    let progress = ProgressDisplay::new(quiet || json, url, &path);
    let mut session = Session::new(&shared, request, &path, progress);
    (session.sums, session.checksum) = (sums, args.checksum().cloned());
    let outcome = interruptible(&shared.stop, session.run_alone(destination)).await;
    let outcome = Box::pin(super::share::or_block(args, url, outcome)).await;
    let outcome = ignore_broken_pipe(outcome, is_stdout(&path));
    // This removes any partial file, before the slow steps.
    let (report, mut progress) = session.end(&outcome);
    progress.end(outcome.is_ok().then(|| report.line()).as_deref());
    if let Some(note) = report.note().filter(|_| !quiet) {
        print::note(note);
    }
    let printed = if json {
        print_report(&report, is_stdout(&path))
    } else {
        Ok(Exit::Ok)
    };
    shared
        .end(&options, &progress, url, outcome.as_ref().err())
        .await;
    // A download error takes precedence over an error printing the report.
    outcome.and_then(|exit| printed.map(|_| exit))
}

/// Prints the report as JSON: on stderr if the download itself goes to stdout.
pub(super) fn print_report(report: &Report, is_stdout_taken: bool) -> Result<Exit, ExitError> {
    let object = serde_json::to_string(report)?;
    if is_stdout_taken {
        print::note(object);
        return Ok(Exit::Ok);
    }
    print::line(object)
}

/// Treats a broken stdout pipe as success, because readers such as `head` exit early.
pub(super) fn ignore_broken_pipe(
    outcome: Result<Exit, ExitError>,
    is_stdout: bool,
) -> Result<Exit, ExitError> {
    match outcome {
        Err(failure) if is_stdout && output::is_broken_pipe(&failure) => Ok(Exit::Ok),
        outcome => outcome,
    }
}
