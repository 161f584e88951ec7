//! `dfget -r`: lets the URL's backend list a folder, then downloads the files one after another.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use dfnode_source::{FolderEntry, ListError, Pages};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use url::Url;

use super::command_line::CommandLine;
use super::selection::Selection;
use crate::args::GetArgs;
use crate::exit::{Exit, Failure};
use crate::value_parsers::{Range, Span};
use crate::{get, print, signals};

/// The limit on the size of an index page.
const MAX_PAGE_BYTES: u64 = 32 * 1024 * 1024;
/// The limit on the files and folders of all pages together.
const MAX_ENTRIES: usize = 100_000;
/// The limit on nested folders. A link to a parent folder on the server nests without end.
const MAX_DEPTH: usize = 32;

/// A folder that is being downloaded.
struct Folder {
    args: GetArgs,
    /// Finishes on Ctrl-C. Each download notices only a signal that arrives while it runs.
    signal: JoinHandle<()>,
}

/// Downloads the folder `args.url` into the folder `args.output`.
pub(super) async fn download(line: &CommandLine, mut args: GetArgs) -> Result<Exit, Failure> {
    if args.range.is_some() || args.md5.is_some() || line.last("--digest").is_some() {
        return Err(Failure::usage(
            "a digest or a range describes one file, and cannot be used with -r",
        ));
    }
    let selection = Selection::of(line)?;
    let path = args.url.path().trim_end_matches('/').to_owned();
    args.url.set_path(&path);
    let output = get::output_path(&args);
    if output == Path::new("-") {
        return Err(Failure::usage("with -r the output must be a folder"));
    }
    args.url.set_path(&format!("{path}/"));
    let signal = tokio::spawn(signals::shutdown_requested());
    let folder = Folder { args, signal };
    let mut files = folder.list(&selection).await?;
    while let Some((path, url)) = files.pop_first() {
        if line.is_on("--list") {
            print::line(format!("/{path}"))?;
            continue;
        }
        let mut args = folder.request(url, &output.join(&path))?;
        if files.is_empty() {
            args.options.linger = folder.args.options.linger;
        }
        let done = super::download(line, args).await;
        done.map_err(|failure| about(failure, format!("cannot download {path}")))?;
    }
    Ok(Exit::Ok)
}

impl Folder {
    /// Returns the selected files by their relative paths.
    async fn list(&self, selection: &Selection) -> Result<BTreeMap<String, Url>, Failure> {
        let (mut files, mut seen) = (BTreeMap::new(), 0);
        let mut pending = vec![(String::new(), self.args.url.clone())];
        while let Some((parent, url)) = pending.pop() {
            let entries = dfnode_source::list(&url, self).await.map_err(|error| {
                let failure = match error.downcast::<PageFailure>() {
                    Ok(page) => page.0,
                    Err(other) => Failure::new(Exit::SourceFailed, anyhow!(other)),
                };
                about(failure, format!("-r needs an index page at {}", url.path()))
            })?;
            seen += entries.len();
            if seen > MAX_ENTRIES || parent.matches('/').count() > MAX_DEPTH {
                let limits = format!("{MAX_ENTRIES} entries or {MAX_DEPTH} levels");
                return Err(
                    anyhow!("the folder has over {limits}; use --level or --reject-regex").into(),
                );
            }
            for FolderEntry { name, url, .. } in entries {
                let path = format!("{parent}{name}");
                if name.ends_with('/') {
                    pending.extend(selection.enters(&path, &url).then_some((path, url)));
                } else if selection.takes(&path, &url) {
                    files.insert(path, url);
                }
            }
        }
        match files.len() {
            0 => Err(anyhow!(
                "the index pages link to no matching file; check the URL and the filters"
            )
            .into()),
            count if selection.max_files.is_some_and(|most| count > most) => {
                Err(anyhow!("the folder has {count} files; raise --max-files").into())
            }
            _ => Ok(files),
        }
    }

    /// Reads an index page from the source, because a cached one may lack new files.
    async fn page(&self, url: &Url) -> Result<String, Failure> {
        let place = tempfile::tempdir().context("cannot create a temporary folder")?;
        let path = place.path().join("index");
        let mut args = self.request(url.clone(), &path)?;
        args.source_only = true;
        args.range = Some(Range {
            first: 0,
            last: Some(MAX_PAGE_BYTES),
        });
        (args.options.quiet, args.options.json) = (Some(true), Some(false));
        Box::pin(get::command(args)).await?;
        let page = fs::read(path)?;
        if page.len() as u64 > MAX_PAGE_BYTES {
            return Err(anyhow!("the page has over {MAX_PAGE_BYTES} bytes").into());
        }
        Ok(String::from_utf8_lossy(&page).into_owned())
    }

    /// The arguments for a download that another one follows.
    fn request(&self, url: Url, output: &Path) -> Result<GetArgs, Failure> {
        if self.signal.is_finished() {
            return Err(get::interrupted());
        }
        let mut args = self.args.clone();
        (args.url, args.output) = (url, Some(output.to_owned()));
        args.options.linger = Some(Span(Duration::ZERO));
        Ok(args)
    }
}

impl Pages for Folder {
    fn read<'a>(&'a self, url: &'a Url) -> BoxFuture<'a, Result<String, ListError>> {
        async move { Ok(self.page(url).await.map_err(PageFailure)?) }.boxed()
    }
}

/// Carries the exit code of a page's download through the backend.
#[derive(Debug, thiserror::Error)]
#[error("{:#}", .0.error)]
struct PageFailure(Failure);

fn about(failure: Failure, what: String) -> Failure {
    Failure::new(failure.exit, failure.error.context(what))
}
