//! Downloads the files of folders and lists, several at once, and says what is missing at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use dfnode_content::Selection;
use dfnode_content::hub_cache::Snapshot;
use dfnode_node::ambient::Clock;
use dfnode_source::share::DigestAddress;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use url::Url;

use super::file_download::fetch;
use super::paging::RemainingPages;
use super::plan::{self, Plan};
use super::{dry_run, listing_comparison, progress_to_node, unlisted_files};
use crate::args::{GetArgs, GetOptions};
use crate::exit::{Exit, ExitError};
use crate::get::context::{CommandContext, options};
use crate::get::output::{default_name, is_stdout, remove_strays};
use crate::get::packs::FileQueue;
use crate::get::progress::ProgressDisplay;
use crate::get::report::Report;
use crate::get::request;
use crate::interrupt::{interrupted, interruptible};
use crate::{print, text_file, value_parsers};

/// The default number of files at once.
const FILES_AT_ONCE: usize = 64;
/// After this many slow failures in a row, the source is taken to be down, and further files are not tried.
const MAX_FAILURES_IN_A_ROW: usize = 64;
/// A failure that takes longer has been retried. A quick one concerns only its file, and so does the source's answer.
const SLOW_FAILURE: Duration = Duration::from_secs(5);
/// The limit on the missing files and the notes that the last message names.
const MAX_NAMED: usize = 20;
/// The limit on the length of a file of URLs.
const MAX_LIST_BYTES: u64 = 64 * 1024 * 1024;

/// What `dfget` does differently.
#[derive(Debug, Default)]
pub(crate) struct DfgetOptions {
    pub(crate) selection: Selection,
    pub(crate) max_files: Option<usize>,
    /// Whether an existing file is a failure.
    pub(crate) keeps_files: bool,
    /// Whether a dry run prints paths below the folder, after a `/`.
    pub(crate) lists_relative: bool,
}

/// Whether `args` ask for anything but one file.
pub(crate) fn is_batch(args: &GetArgs) -> bool {
    let folder = &args.folder;
    let has_flag = folder.input.is_some() || folder.hub_cache || folder.dry_run;
    let has_filter = !folder.include.is_empty() || !folder.exclude.is_empty();
    has_flag || has_filter || !matches!(&args.urls[..], [url] if !plan::is_folder(args, url))
}

/// What all rounds of a command have in common.
#[derive(Clone, Copy)]
struct BatchContext<'a> {
    shared: &'a CommandContext,
    dfget: &'a DfgetOptions,
    urls: &'a [Url],
    /// The time limit of each further listing.
    limit: Duration,
    progress: &'a ProgressDisplay,
    /// The number of files that are downloaded side by side.
    at_once: usize,
}

/// The outcome of all files.
struct BatchTotals {
    total: Report,
    /// The files of all rounds so far.
    planned: usize,
    files: usize,
    unchanged: usize,
    missing: Vec<(PathBuf, ExitError)>,
    notes: BTreeSet<String>,
    is_json: bool,
    /// Whether further files are not tried.
    is_hopeless: bool,
    /// Whether further rounds may follow.
    is_listing: bool,
}

pub(crate) async fn command(args: &GetArgs, mut dfget: DfgetOptions) -> Result<Exit, ExitError> {
    if args.range.is_some() || args.checksum().is_some() || args.digest_from.is_some() {
        return Err(ExitError::usage(
            "a digest or a range describes one file, and cannot be used with several; leave it out, or give the URL of one file without --dry-run or flags for folders",
        ));
    }
    if args.output.as_deref().is_some_and(is_stdout) {
        return Err(ExitError::usage(
            "for several files the output must be a folder",
        ));
    }
    dfget
        .selection
        .include
        .extend_from_slice(&args.folder.include);
    dfget
        .selection
        .exclude
        .extend_from_slice(&args.folder.exclude);
    let (options, urls) = (options(args)?, urls(args)?);
    if let [url] = &urls[..]
        && args.folder.input.is_some()
        && DigestAddress::of(url).is_some_and(|it| it.is_folder)
    {
        // The list keeps a secret address off the command line.
        let mut args = Box::new(args.clone());
        (args.urls, args.folder.input) = (vec![url.clone()], None);
        return Box::pin(crate::get::share::command(&args)).await;
    }
    request::check_one_store(&args.store, &urls)?;
    let shared = CommandContext::new(&args.store, &args.node, &options)?;
    let mut progress = ProgressDisplay::default();
    let work = run(&shared, args, &options, &urls, &dfget, &mut progress);
    let outcome = interruptible(&shared.stop, work).await;
    shared
        .end(&options, &progress, &urls[0], outcome.as_ref().err())
        .await;
    outcome
}

fn urls(args: &GetArgs) -> Result<Vec<Url>, ExitError> {
    let mut urls = args.urls.clone();
    if let Some(path) = &args.folder.input {
        let text = text_file::read_up_to(path, MAX_LIST_BYTES);
        let text = text.map_err(|error| ExitError::new(Exit::Usage, error))?;
        for (index, line) in text.lines().map(without_comment).enumerate() {
            if !line.is_empty() {
                let wrong = |error| {
                    ExitError::usage(format!("{}, line {}: {error}", path.display(), index + 1))
                };
                urls.push(value_parsers::source_url(line).map_err(wrong)?);
            }
        }
    }
    if urls.is_empty() {
        return Err(ExitError::usage(
            "the list has no URL; write one on each line",
        ));
    }
    Ok(urls)
}

/// A comment begins with a `#` at the start of a word. Any other `#` belongs to the URL.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices('#').map(|(at, _)| &line[..at]);
    let before = starts.find(|it| it.is_empty() || it.ends_with(char::is_whitespace));
    before.unwrap_or(line).trim()
}

async fn run(
    shared: &CommandContext,
    args: &GetArgs,
    options: &GetOptions,
    urls: &[Url],
    dfget: &DfgetOptions,
    progress: &mut ProgressDisplay,
) -> Result<Exit, ExitError> {
    let started = Clock::now();
    let may_stream = !args.folder.dry_run && dfget.max_files.is_none();
    let making = plan::make(shared, args, options, urls, &dfget.selection, may_stream).boxed();
    let limit = options.timeout.map_or(Duration::MAX, |span| span.0);
    let limited = tokio::time::timeout(limit, making);
    let plan = shared
        .stop
        .run_until_cancelled(limited)
        .await
        .ok_or_else(interrupted)?;
    let (mut plan, mut rest) = plan.map_err(|_| dfnode_node::get::GetError::Timeout)??;
    let count = plan.items.len();
    if dfget.max_files.is_some_and(|most| count > most) {
        return Err(anyhow!("the folder has {count} files; raise --max-files").into());
    }
    if args.folder.dry_run && !dfget.lists_relative {
        let asking = Box::pin(dry_run::inspect(shared, &mut plan));
        let asked = shared.stop.run_until_cancelled(asking).await;
        asked.ok_or_else(interrupted)??;
    }
    let mut tally = BatchTotals {
        total: Report::new(&urls[0], &plan.folder),
        planned: 0,
        files: 0,
        unchanged: 0,
        missing: Vec::new(),
        notes: BTreeSet::new(),
        is_json: options.json == Some(true),
        is_hopeless: false,
        is_listing: true,
    };
    let is_json = tally.is_json;
    tally.admit(&mut plan, rest.as_mut(), urls)?;
    if args.folder.dry_run {
        print_plan(&plan, dfget, is_json, shared.is_quiet)?;
        return tally.outcome();
    }
    let checking = shared
        .stop
        .run_until_cancelled(plan.check_going_back().boxed());
    checking.await.ok_or_else(interrupted)??;
    // A new folder costs no search if that comes before the download.
    let mut unlisted = (!shared.is_quiet && rest.is_none()).then(|| {
        unlisted_files::warning(&plan, &dfget.selection, &|it| plan.items.contains_key(it))
    });
    // A snapshot's folder is named by its commit.
    let model = args
        .folder
        .hub_cache
        .then(|| default_name::of_folder(&urls[0]));
    let label = model.as_ref().unwrap_or(&plan.folder);
    *progress = ProgressDisplay::new(options.quiet == Some(true) || is_json, &urls[0], label);
    let at_once = args
        .folder
        .parallel
        .map_or(FILES_AT_ONCE, |count| count.get().into());
    let beginning = Box::pin(progress_to_node::begin(shared, &mut plan));
    shared.stop.run_until_cancelled(beginning).await;
    let batch = BatchContext {
        shared,
        dfget,
        urls,
        limit,
        progress,
        at_once,
    };
    let downloading = tally.download_rounds(batch, &mut plan, &mut rest);
    tokio::select! {
        biased;
        downloaded = Box::pin(downloading) => downloaded?,
        never = Box::pin(progress_to_node::keep_reporting(shared)) => match never {},
    }
    let ending = Box::pin(progress_to_node::report(shared, true));
    shared.stop.run_until_cancelled(ending).await;
    if let Some(rest) =
        rest.filter(|it| it.may_have_unlisted() && !shared.is_quiet && tally.missing.is_empty())
    {
        unlisted = Some(unlisted_files::warning(&plan, &dfget.selection, &|it| {
            rest.has(it)
        }));
    }
    if tally.missing.is_empty() {
        for snapshot in plan
            .bases
            .iter()
            .filter_map(|(_, snapshot)| snapshot.as_ref())
        {
            tally.notes.extend(publish(snapshot)?);
        }
    }
    tally
        .total
        .end((Clock::now() - started).as_secs_f64(), &Ok(Exit::Ok));
    let line = tally.total.line_of_many(tally.files, tally.unchanged);
    progress.end((tally.files > 0).then_some(line.as_str()));
    for note in tally.notes.iter().filter(|_| options.quiet != Some(true)) {
        print::note(note);
    }
    print::warnings(unlisted.flatten());
    tally.outcome()
}

/// Names a complete snapshot. Returns a note if it must stay without a name, which misleads no program.
fn publish(snapshot: &Snapshot) -> Result<Option<String>, ExitError> {
    use std::io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
    match snapshot.publish() {
        Err(error)
            if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem)
                && snapshot.lacks_ref() =>
        {
            Ok(Some(format!(
                "cannot name the revision in the hub's cache: {error}; offline programs must ask for its commit"
            )))
        }
        published => Ok(published
            .map(|()| None)
            .context("cannot write to the hub's cache")?),
    }
}

fn print_plan(
    plan: &Plan,
    dfget: &DfgetOptions,
    is_json: bool,
    is_quiet: bool,
) -> Result<Exit, ExitError> {
    let mut files = Vec::new();
    for (path, item) in &plan.items {
        let snapshot = plan.bases[item.base].1.as_ref();
        let links = item.links.iter();
        let paths = links.filter_map(|link| Some(snapshot?.folder().join(link)));
        for path in paths.chain(item.links.is_empty().then(|| path.clone())) {
            if is_json {
                let report = Report::planned(&item.entry.url, &path, item.entry.length);
                print::line(serde_json::to_string(&report)?)?;
            } else if dfget.lists_relative {
                print::line(format!(
                    "/{}",
                    path.strip_prefix(&plan.folder).unwrap_or(&path).display()
                ))?;
            } else {
                files.push((path, item.entry.length));
            }
        }
    }
    dry_run::print_files(&files, is_quiet)
}

impl BatchTotals {
    /// Prints a file's line of JSON. The downloads go on if its reader has left.
    fn print(&self, report: &Report) -> Result<(), ExitError> {
        if !self.is_json {
            return Ok(());
        }
        match print::line(serde_json::to_string(report)?) {
            Err(failure) if !print::is_broken_pipe(&failure) => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Counts the files of a plan, and those that it cannot have.
    fn admit(
        &mut self,
        plan: &mut Plan,
        rest: Option<&mut RemainingPages<'_>>,
        urls: &[Url],
    ) -> Result<(), ExitError> {
        if let Some(rest) = rest {
            rest.admit(plan);
        }
        self.planned += plan.items.len();
        for (base, path, failure) in std::mem::take(&mut plan.missing) {
            self.print(&Report::failed(&urls[base], &path, &failure))?;
            self.missing.push((path, failure));
        }
        Ok(())
    }

    /// Downloads the files of `plan`, and lists each further round of its folder meanwhile.
    async fn download_rounds(
        &mut self,
        batch: BatchContext<'_>,
        plan: &mut Plan,
        rest: &mut Option<RemainingPages<'_>>,
    ) -> Result<(), ExitError> {
        let BatchContext { shared, urls, .. } = batch;
        let mut tidied = BTreeSet::new();
        loop {
            let tidying = shared
                .stop
                .run_until_cancelled(remove_strays(plan, &tidied));
            tidied = tidying.await.ok_or_else(interrupted)?;
            let is_last = rest.as_ref().is_none_or(RemainingPages::has_ended);
            self.is_listing = !is_last;
            progress_to_node::add_round(shared, plan);
            if is_last {
                progress_to_node::end_listing(shared);
            }
            let lengths = plan.items.values().map(|item| item.entry.length);
            let total: Option<u64> = lengths.chain([Some(self.total.bytes())]).sum();
            batch.progress.show_total(total.filter(|_| is_last));
            let listing = async {
                Ok::<_, ExitError>(match &mut *rest {
                    Some(rest) => Box::pin(rest.next(shared, plan, batch.limit)).await,
                    None => Ok(None),
                })
            };
            let downloading = self.download(batch, plan);
            let ((), next) = futures::future::try_join(downloading, listing).await?;
            match next {
                Ok(None) => {
                    // A pattern may match only on the last page.
                    if rest.is_some() {
                        print::warnings(batch.dfget.selection.warnings());
                    }
                    return Ok(());
                }
                Ok(Some(_)) if self.is_hopeless => {
                    let why = anyhow!("the rest of the folder was not tried");
                    self.missing.insert(1, (plan.folder.clone(), why.into()));
                    return Ok(());
                }
                Ok(Some(next)) => *plan = next,
                Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
                Err(failure) => {
                    self.print(&Report::failed(&urls[0], &plan.folder, &failure))?;
                    self.missing.insert(0, (plan.folder.clone(), failure));
                    return Ok(());
                }
            }
            self.admit(plan, rest.as_mut(), urls)?;
        }
    }

    async fn download(&mut self, batch: BatchContext<'_>, plan: &Plan) -> Result<(), ExitError> {
        let BatchContext {
            shared,
            progress,
            at_once,
            ..
        } = batch;
        // A pack's reader would not keep to a lower number.
        let mut feed = FileQueue::new(shared, plan, at_once >= FILES_AT_ONCE);
        let mut running = FuturesUnordered::new();
        let (mut left, mut failed_in_a_row) = (plan.items.iter().collect::<BTreeMap<_, _>>(), 0);
        loop {
            let next = std::future::poll_fn(|cx| {
                feed.advance(cx);
                while running.len() < at_once
                    && let Some(file) = feed.next(cx)
                {
                    running.push(fetch(
                        shared,
                        plan,
                        file,
                        batch.dfget.keeps_files,
                        progress.part(),
                    ));
                }
                match running.poll_next_unpin(cx) {
                    Poll::Ready(None) if feed.is_waiting() => Poll::Pending,
                    polled @ (Poll::Ready(_) | Poll::Pending) => polled,
                }
            });
            // Files from packs need no waiting, and would keep signals and the listing from their turn.
            tokio::task::consume_budget().await;
            let Some((path, report, outcome)) = next.await else {
                break;
            };
            left.remove(&path.to_owned());
            self.print(&report)?;
            if let Err(failure) = outcome {
                if shared.stop.is_cancelled() {
                    return Err(interrupted());
                }
                let is_answer = matches!(failure.exit, Exit::SourceRefused | Exit::NotFound);
                failed_in_a_row += usize::from(!is_answer && report.took() >= SLOW_FAILURE);
                let is_hopeless =
                    failure.exit == Exit::NoSpace || failed_in_a_row >= MAX_FAILURES_IN_A_ROW;
                // A blob is named by its digest, which tells the user nothing.
                let link = plan.items[path].links.first();
                let shown = link.map_or_else(|| path.to_owned(), PathBuf::from);
                self.missing.push((shown, failure));
                self.is_hopeless |= is_hopeless;
                if is_hopeless && !left.is_empty() {
                    let why =
                        |what: &str| ExitError::from(anyhow!("{what} not tried, or not finished"));
                    for (path, item) in &left {
                        self.print(&Report::failed(&item.entry.url, path, &why("it was")))?;
                    }
                    let why = why(&format!("{} further files were", left.len()));
                    self.missing.insert(1, (plan.folder.clone(), why));
                    break;
                }
                continue;
            }
            failed_in_a_row = 0;
            self.files += 1;
            self.unchanged += usize::from(report.is_unchanged());
            self.total.add(&report);
            let note = report.note().filter(|_| self.notes.len() < MAX_NAMED);
            self.notes.extend(note.map(str::to_owned));
            progress_to_node::add_file(shared, &plan.items[path], &report);
            progress.show_count(self.files, self.planned, self.is_listing);
        }
        for path in listing_comparison::merged(plan.items.keys()) {
            let failure = ExitError::from(anyhow!(listing_comparison::MERGED));
            self.print(&Report::failed(&plan.items[path].entry.url, path, &failure))?;
            self.missing.push((path.clone(), failure));
        }
        Ok(())
    }

    /// Fails with the exit code of the first file that is missing.
    fn outcome(self) -> Result<Exit, ExitError> {
        let planned = self.planned;
        let Some((_, first)) = self.missing.first() else {
            return Ok(Exit::Ok);
        };
        let line = |failure: &ExitError| format!("{:#}", failure.error);
        let is_one_reason = self
            .missing
            .iter()
            .filter(|(_, it)| line(it) != line(first))
            .count()
            <= 1;
        if self.files == 0
            && planned > 1
            && self.missing.len() >= planned.min(MAX_FAILURES_IN_A_ROW)
            && is_one_reason
        {
            let what = anyhow!(
                "none of the {planned} files could be downloaded: {}",
                line(first)
            );
            return Err(ExitError::new(first.exit, what));
        }
        let what = anyhow!(
            "some files are missing; run the same command again to retry them{}",
            by_reason(&self.missing)
        );
        Err(ExitError::new(first.exit, what))
    }
}

/// One line for each reason, with the files that are `missing` because of it.
fn by_reason(missing: &[(PathBuf, ExitError)]) -> String {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for (path, failure) in missing.iter().take(MAX_NAMED) {
        let path = path.to_string_lossy().replace(char::is_control, "?");
        let reason = format!("{:#}", failure.error);
        match groups.iter_mut().find(|it| it.0 == reason) {
            Some((_, paths)) => paths.push(path),
            None => groups.push((reason, vec![path])),
        }
    }
    let mut text = String::new();
    for (reason, paths) in groups {
        let _ = write!(text, "\n  {}: {reason}", paths.join(", "));
    }
    if let Some(more @ 1..) = missing.len().checked_sub(MAX_NAMED) {
        let _ = write!(text, "\n  and {more} more, which --json lists");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_no_part_of_a_url() {
        assert_eq!(without_comment("http://h/a b#c\t # d #e"), "http://h/a b#c");
        assert_eq!(without_comment("# http://h/a"), "");
    }

    #[test]
    fn each_reason_is_printed_once() {
        let missing = [("a", "gated"), ("b", "gone"), ("c", "gated")];
        let missing = missing.map(|(path, why)| (PathBuf::from(path), ExitError::usage(why)));
        assert_eq!(by_reason(&missing), "\n  a, c: gated\n  b: gone");
    }
}
