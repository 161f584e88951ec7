//! Downloads a shared folder, which appears whole or not at all.

mod one_file;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use dfnode_content::Selection;
use dfnode_content::safe_output_path::Destination;
use dfnode_content::share::{File, FileOrSubfolder, List, MAX_LIST_BYTES, OutputFolder, on_disk};
use dfnode_node::ambient::Clock;
use dfnode_node::get::{Fetch, GetError};
use dfnode_source::share::DigestAddress;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::{sleep, timeout};

use crate::args::{GetArgs, GetOptions};
use crate::exit::{Exit, ExitError};
use crate::get::context::{CommandContext, options};
use crate::get::file::{ignore_broken_pipe, print_report};
use crate::get::folder::dry_run::print_files;
use crate::get::output::{Output, hold, is_stdout};
use crate::get::progress::ProgressDisplay;
use crate::get::report::Report;
use crate::get::request;
use crate::get::session::{self, Session, exit_of};
use crate::interrupt::{interrupted, interruptible};
use crate::print;

/// The default number of parts at once.
const PARTS_AT_ONCE: usize = 4;
/// A pack with a longer file needs the cache, because the files of a piped pack pass through memory.
const MAX_PIPED_FILE_BYTES: u64 = 64 * 1024 * 1024;
/// How often a folder is tried that another download is writing.
const LOCK_PERIOD: Duration = Duration::from_millis(50);

/// The download of one version.
struct VersionDownload<'a> {
    shared: &'a CommandContext,
    args: &'a GetArgs,
    template: Fetch,
    address: DigestAddress,
    inside: &'a Path,
    progress: &'a ProgressDisplay,
    report: &'a mut Report,
}

/// Downloads the folder at `address`, or what lies `inside` it. This host has the list of `previous`.
pub(super) async fn download(
    args: &GetArgs,
    destination: &Destination,
    address: DigestAddress,
    inside: &Path,
    previous: Option<DigestAddress>,
) -> Result<Exit, ExitError> {
    let (options, path, url) = (options(args)?, destination.path.clone(), address.url());
    if args.range.is_some() || args.checksum().is_some() || args.digest_from.is_some() {
        return Err(ExitError::usage(
            "this share is a folder, so neither it nor its files take a range or a digest",
        ));
    }
    let (shared, began) = (
        CommandContext::new(&args.store, &args.node, &options)?,
        Clock::now(),
    );
    let is_json = options.json == Some(true);
    let mut progress = ProgressDisplay::new(
        options.quiet == Some(true) || is_json || args.folder.dry_run,
        &url,
        &path,
    );
    let (mut report, mut counts) = (Report::new(&url, &path), None);
    let template = request::template(args, &options)?;
    let version = VersionDownload {
        shared: &shared,
        args,
        template,
        address,
        inside,
        progress: &progress,
        report: &mut report,
    };
    let work = async {
        counts = limited(&options, version.run(destination, previous).boxed()).await?;
        Ok(Exit::Ok)
    };
    let outcome = interruptible(&shared.stop, work).await;
    let outcome = Box::pin(super::or_block(args, &url, outcome)).await;
    let outcome = ignore_broken_pipe(outcome, is_stdout(&path));
    report.end((Clock::now() - began).as_secs_f64(), &outcome);
    let line = counts.map(|(files, unchanged)| {
        let line = report.line_of_many(files, unchanged);
        if files == unchanged && !report.is_unchanged() && files > 0 {
            format!("{line}; other entries have changed")
        } else {
            line
        }
    });
    progress.end(line.as_deref());
    let printed =
        (is_json && !args.folder.dry_run).then(|| print_report(&report, is_stdout(&path)));
    shared
        .end(&options, &progress, &url, outcome.as_ref().err())
        .await;
    outcome.and_then(|exit| printed.unwrap_or(Ok(exit)))
}

async fn limited<T>(
    options: &GetOptions,
    work: impl Future<Output = Result<T, ExitError>>,
) -> Result<T, ExitError> {
    let limit = options.timeout.map_or(Duration::MAX, |span| span.0);
    timeout(limit, work).await.map_err(|_| GetError::Timeout)?
}

/// Downloads and checks the list of the folder at `address`.
pub(super) async fn read_list(
    shared: &CommandContext,
    request: Fetch,
    address: DigestAddress,
) -> Result<List, ExitError> {
    let mut session = Session::new(
        shared,
        request.clone(),
        Path::new(""),
        ProgressDisplay::default(),
    );
    let bytes = session.read_small(request, MAX_LIST_BYTES).await?;
    let list = if bytes.len() as u64 > MAX_LIST_BYTES {
        Err("it is too long for a folder's list; for a file, leave out the last `/`".to_owned())
    } else if blake3::hash(&bytes) == address.digest {
        List::parse(&bytes)
    } else {
        let what = anyhow!("the folder's list does not match its address");
        return Err(ExitError::new(Exit::DigestMismatch, what));
    };
    Ok(list.map_err(|why| anyhow!("cannot use the shared folder: {why}"))?)
}

impl VersionDownload<'_> {
    /// Returns the number of files, and how many of them were there already. A dry run has none.
    async fn run(
        mut self,
        destination: &Destination,
        previous: Option<DigestAddress>,
    ) -> Result<Option<(usize, usize)>, ExitError> {
        let (path, request) = (&destination.path, self.request(self.address, previous));
        let list = read_list(self.shared, request, self.address).await?;
        let list = match list.inside(self.inside) {
            Ok(FileOrSubfolder::Folder(_)) if is_stdout(path) => {
                return Err(ExitError::usage(
                    "this is a shared folder, so its output must be a folder",
                ));
            }
            Ok(FileOrSubfolder::Folder(below)) => {
                drop(list);
                below
            }
            Ok(FileOrSubfolder::File(file)) => {
                return self
                    .one_file(&list, &file, destination, previous)
                    .boxed()
                    .await;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(ExitError::new(Exit::NotFound, error));
            }
            Err(error) => return Err(error.into()),
        };
        let had_files = !list.files.is_empty();
        let list = self.select(list);
        if had_files && list.files.is_empty() {
            return Err(anyhow!("found no matching file in the share; check the filters").into());
        }
        if self.args.folder.dry_run {
            let sized = |file: &File| {
                let name = on_disk(&file.path)
                    .to_string_lossy()
                    .replace(char::is_control, "?");
                (path.join(name), Some(file.length))
            };
            let files: Vec<_> = list.files.iter().map(sized).collect();
            print_files(&files, self.shared.is_quiet)?;
            return Ok(None);
        }
        let place = match hold(destination).map_err(session::unwritable)? {
            Some(_) => path.clone(),
            // The user has named this path or made its link.
            None => path.canonicalize().unwrap_or_else(|_| path.clone()),
        };
        let mut target = loop {
            if let Some(target) = OutputFolder::open(&place).map_err(unwritable)? {
                break target;
            }
            let pause = self.shared.stop.run_until_cancelled(sleep(LOCK_PERIOD));
            pause.await.ok_or_else(interrupted)?;
        };
        warn_of_kept(path, target.kept());
        let count = list.files.len();
        if target.holds(&list) {
            self.report.set_unchanged(Some(list.length()));
            return Ok(Some((count, count)));
        }
        let mut earlier = None;
        if let Some(previous) = previous {
            let reading = read_list(self.shared, self.request(previous, None), previous);
            earlier = reading.await.ok().map(|all| match all.inside(self.inside) {
                Ok(FileOrSubfolder::Folder(below)) => below,
                Ok(FileOrSubfolder::File(_)) | Err(_) => all,
            });
        }
        let bases = earlier.as_ref().or_else(|| target.present());
        let bases = bases.map_or_default(|it| list.bases(it));
        let missing = target.begin(&list).map_err(unwritable)?;
        self.fill(&target, &list, &missing, &bases).await?;
        warn_of_kept(path, &target.switch(&list).map_err(unwritable)?);
        self.report
            .verified(self.address.content().digest.to_string());
        Ok(Some((count, count - missing.len())))
    }

    /// Leaves out what the user's patterns do not take.
    fn select(&self, mut list: List) -> List {
        let selection = Selection {
            include: self.args.folder.include.clone(),
            exclude: self.args.folder.exclude.clone(),
            ..Selection::default()
        };
        let url = self.address.url();
        let takes = |path: &str| selection.takes(&on_disk(path).to_string_lossy(), &url);
        retain(&mut list, takes);
        print::warnings(selection.warnings());
        list
    }

    fn request(&self, address: DigestAddress, base: Option<DigestAddress>) -> Fetch {
        let mut request = self.template.clone();
        request.url = address.url();
        request::after(request, base)
    }

    /// Writes the `missing` files into the draft.
    async fn fill(
        &mut self,
        target: &OutputFolder,
        list: &List,
        missing: &[&File],
        bases: &[Option<[u8; 32]>],
    ) -> Result<(), ExitError> {
        // A download gives a pack's files, or one other file.
        let mut downloads = BTreeMap::<_, Vec<_>>::new();
        for file in missing {
            let own = (!file.is_packed()).then_some(&file.path);
            downloads.entry((file.part, own)).or_default().push(*file);
        }
        let lengths = downloads.keys().map(|(part, _)| list.parts[*part].length);
        self.progress
            .show_total(Some(lengths.fold(0, u64::saturating_add)));
        let mut parts = Vec::new();
        for ((part, _), files) in &downloads {
            let base = bases.get(*part).copied().flatten();
            let base = base.map(|digest| self.address.part(digest));
            let mut request = self.request(self.address.part(list.parts[*part].digest), base);
            request.pipe = files
                .iter()
                .all(|file| !file.is_packed() || file.length <= MAX_PIPED_FILE_BYTES);
            let session = Session::new(self.shared, request, Path::new(""), self.progress.part());
            parts.push(write(session, target, list, files).boxed());
        }
        let at_once = self
            .args
            .folder
            .parallel
            .map_or(PARTS_AT_ONCE, |it| it.get().into());
        let mut running = stream::iter(parts).buffer_unordered(at_once).boxed();
        let mut done = list.files.len() - missing.len();
        while let Some(outcome) = running.next().await {
            let (report, files) = outcome?;
            self.report.add(&report);
            done += files;
            self.progress.show_count(done, list.files.len(), false);
        }
        Ok(())
    }
}

/// Downloads the part that has `files`, and returns how many they are.
async fn write(
    mut session: Session<'_>,
    target: &OutputFolder,
    list: &List,
    files: &[&File],
) -> Result<(Report, usize), ExitError> {
    match files {
        [file] if !file.is_packed() => {
            session
                .run(&Destination::new(target.path_of(file), 1))
                .await?;
            target.complete(list, file).map_err(unwritable)?;
        }
        _ => {
            let output = Output::of_pack(target.unpacker(list, files));
            session.run_into(output).await?;
        }
    }
    Ok((session.end(&Ok(Exit::Ok)).0, files.len()))
}

/// Keeps the entries whose paths are taken, and the folders that they lie in.
fn retain(list: &mut List, takes: impl Fn(&str) -> bool) {
    list.files.retain(|it| takes(&it.path));
    list.links.retain(|it| takes(&it.path));
    let kept = list.files.iter().map(|it| &it.path);
    let kept = kept.chain(list.links.iter().map(|it| &it.path));
    let kept = kept.chain(
        list.folders
            .iter()
            .map(|it| &it.path)
            .filter(|it| takes(it)),
    );
    let needed: BTreeSet<_> = kept
        .flat_map(|it| Path::new(it).ancestors())
        .map(Path::to_owned)
        .collect();
    list.folders
        .retain(|it| needed.contains(Path::new(&it.path)));
}

fn warn_of_kept(output: &Path, kept: &[PathBuf]) {
    print::warnings(kept.iter().map(|kept| {
        let (output, kept) = (output.display(), kept.display());
        format!("files that were changed, added or in use in {output} are not part of its new version; they are kept in {kept}")
    }));
}

fn unwritable(error: io::Error) -> ExitError {
    let is_usage = error.kind() == io::ErrorKind::InvalidInput;
    let exit = if is_usage {
        Exit::Usage
    } else {
        exit_of(error.kind())
    };
    ExitError::new(exit, error)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_folder_stays_only_if_it_is_taken_or_holds_what_is() {
        let folders = ["a", "a/b", "c", "d", "d/e"].map(|it| json!({"path": it, "mode": 0o755}));
        let whole = json!({
            "format": 1,
            "parts": [],
            "folders": folders,
            "files": [{"path": "a/b/file", "mode": 0o644, "part": 0, "offset": 0, "length": 0}],
            "links": [{"path": "c/link", "target": "../a"}],
        });
        for (taken, expected) in [
            ("a/b/file", "a a/b"),
            ("c/link", "c"),
            ("d/e", "d d/e"),
            ("other", ""),
        ] {
            let mut list: List = serde_json::from_value(whole.clone()).unwrap();
            retain(&mut list, |path| path == taken);
            let left: Vec<_> = list.folders.iter().map(|it| it.path.as_str()).collect();
            assert_eq!(left.join(" "), expected, "{taken}");
        }
    }
}
