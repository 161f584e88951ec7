//! `dfnode get`: downloads through a running or embedded node. `batch` does that for folders and lists, and
//! `share` for what users have shared.

pub(crate) mod batch;
mod checksum;
mod embedded;
mod keep;
mod listed;
mod name;
mod netrc;
mod node;
pub(crate) mod opener;
mod output;
mod plan;
pub(crate) mod prepare;
mod progress;
mod report;
mod request;
mod session;
pub(crate) mod share;
mod sums;
mod sums_place;

use std::path::PathBuf;
use std::time::Duration;

use dfnode_content::destination::Destination;
use dfnode_source::share::Address;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use url::Url;

use crate::args::{GetArgs, GetOptions};
use crate::config;
use crate::exit::{Exit, Failure};
use crate::print;
use crate::signals;

pub(crate) use checksum::Checksum;
use name::unescape;
use node::NodeFinder;
use opener::Opener;
use output::is_stdout;
use progress::Progress;
use report::Report;
use session::{Session, interrupted};
use sums_place::SumsPlace;

/// How long a write may take to end after Ctrl-C.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// What all downloads of one command use.
#[derive(Debug)]
struct Shared {
    finder: Mutex<NodeFinder>,
    opener: Opener,
    stop: CancellationToken,
}

/// Downloads what `args` name.
pub(crate) async fn command(args: GetArgs) -> Result<Exit, Failure> {
    if share::is_asked(&args) {
        return Box::pin(share::command(&args)).await;
    }
    if batch::is_batch(&args) {
        return Box::pin(batch::command(&args, batch::Manner::default())).await;
    }
    let destination = Destination::new(output_path(&args), args.output.is_none().into());
    one_file(&args, &destination, None).await
}

/// Downloads the one file of `args`, which may be the successor of the share `base`.
async fn one_file(
    args: &GetArgs,
    destination: &Destination,
    base: Option<Address>,
) -> Result<Exit, Failure> {
    let (options, url) = (options(args)?, &args.urls[0]);
    let request = request::after(request::build(args, &options)?, base);
    let sums = args.digest_from.as_deref();
    let sums = sums.map(|text| SumsPlace::of(text, url)).transpose()?;
    let (shared, path) = (Shared::new(args, &options)?, destination.path.clone());
    if !dfnode_source::is_web(url) && !is_stdout(&path) && path.is_dir() {
        let path = path.display();
        return Err(Failure::usage(format!(
            "{path} is a folder; to download a folder add -r, and for a file name it with -o"
        )));
    }
    let (quiet, json) = (options.quiet == Some(true), options.json == Some(true));
    let progress = Progress::new(quiet || json, url, &path);
    let mut session = Session::new(&shared, request, &path, progress);
    (session.sums, session.checksum) = (sums, args.checksum().cloned());
    let outcome = interruptible(&shared.stop, session.run(destination)).await;
    let outcome = ignore_broken_pipe(outcome, is_stdout(&path));
    // This removes any partial file, before the slow steps.
    let (report, mut progress) = session.end(&outcome);
    progress.end(outcome.is_ok().then(|| report.line()).as_deref());
    if let Some(note) = report.note().filter(|_| !quiet) {
        print::note(note);
    }
    let printed = if json {
        print(&report, is_stdout(&path))
    } else {
        Ok(Exit::Ok)
    };
    shared
        .end(&options, &progress, (url, outcome.as_ref().err()))
        .await;
    // A download error takes precedence over an error printing the report.
    outcome.and_then(|exit| printed.map(|_| exit))
}

/// The output of one file that `args` name or imply.
pub(crate) fn output_path(args: &GetArgs) -> PathBuf {
    args.output
        .clone()
        .unwrap_or_else(|| name::of(&args.urls[0]))
}

/// Runs `work` until it ends or is interrupted.
async fn interruptible(
    stop: &CancellationToken,
    work: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    let mut work = Box::pin(work);
    tokio::select! {
        biased;
        outcome = &mut work => return outcome,
        () = signals::shutdown_requested() => stop.cancel(),
    }
    // Allow time to remove a partial file, but do not hang on a blocked pipe.
    timeout(SHUTDOWN_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| Err(interrupted()))
}

impl Shared {
    fn new(args: &GetArgs, options: &GetOptions) -> Result<Self, Failure> {
        let mut login = args.store.options();
        login.instance_metadata = options.instance_metadata == Some(true);
        // A pipe can be read only once, and the request needs it.
        let cacert = options.cacert.as_deref().filter(|path| path.is_file());
        let cacert = cacert.map(config::certificates).transpose();
        let cacert = cacert.map_err(|error| Failure::new(Exit::Usage, error))?;
        Ok(Self {
            finder: Mutex::new(NodeFinder::new(args.node.clone())),
            opener: Opener::new(login, args.node.config.clone(), cacert),
            stop: CancellationToken::new(),
        })
    }

    /// Prints what is left to say about the node, then lets an embedded one linger for its peers and stops it.
    async fn end(
        self,
        options: &GetOptions,
        progress: &Progress,
        (url, failure): (&Url, Option<&Failure>),
    ) {
        let (mut finder, is_quiet) = (self.finder.into_inner(), options.quiet == Some(true));
        if !is_quiet {
            for note in finder.take_notes().await {
                print::note(note);
            }
        }
        let embedded = finder.into_embedded();
        if !is_quiet && options.json != Some(true) {
            if let Some(note) =
                config::ProxyVariables::read().explain(url, embedded.is_some(), failure)
            {
                print::note(note);
            }
        }
        if let Some(embedded) = embedded {
            if failure.is_none() {
                embedded
                    .linger(options.linger.map(|span| span.0), progress)
                    .await;
            }
            embedded.stop().await;
        }
    }
}

/// Prints the report as JSON: on stderr if the download itself goes to stdout.
fn print(report: &Report, is_stdout_taken: bool) -> Result<Exit, Failure> {
    let object = serde_json::to_string(report)?;
    if is_stdout_taken {
        print::note(object);
        return Ok(Exit::Ok);
    }
    print::line(object)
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
