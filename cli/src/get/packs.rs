//! Downloads a store's small files in packs, and gives each to its own download as a [`PackSlice`].
//!
//! A pack is only a shortcut. Whatever goes wrong with one, its files are then asked for one by one.

pub(super) mod failures;
pub(super) mod piped;
pub(super) mod slice;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use dfnode_content::download_stamp::Stamp;
use dfnode_content::moved;
use dfnode_node::get::{Fetch, GetEvent, GetSummary, Started};
use dfnode_node::ops::TakesPacks;
use dfnode_source::pack::{self, MAX_FAILURES_IN_A_ROW, MIN_FILES, PackedFile, WORTH_ONE_IN};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};

use self::piped::PipedPack;
use self::slice::PackSlice;
use super::context::CommandContext;
use super::folder::file_download::trust_listing;
use super::folder::plan::{Item, Plan, lasting_name};
use super::node::{ActiveDownload, DownloadError};
use super::output::up_to_date::ExpectedContent;

/// The limit on the packs that are being downloaded or written.
const PACKS_AT_ONCE: usize = 12;
/// The limit on the outputs that are read to judge whether a pack is worth its download.
const MAX_SAMPLES: usize = 16;

type PlannedFile<'a> = (&'a PathBuf, &'a Item);
/// A file that can be written or downloaded.
pub(super) type ReadyFile<'a> = (&'a PathBuf, &'a Item, Option<PackSlice>);

/// The files of a plan, in the order in which their downloads can begin.
pub(super) struct FileQueue<'a> {
    shared: &'a CommandContext,
    plan: &'a Plan,
    /// How many packs in a row have failed.
    failures: Arc<AtomicUsize>,
    singles: VecDeque<PlannedFile<'a>>,
    waiting: VecDeque<Vec<(PlannedFile<'a>, PackedFile)>>,
    running: FuturesUnordered<BoxFuture<'a, Vec<ReadyFile<'a>>>>,
    arrived: VecDeque<std::vec::IntoIter<ReadyFile<'a>>>,
}

impl<'a> FileQueue<'a> {
    /// Without `uses_packs`, all files come one by one.
    pub(super) fn new(shared: &'a CommandContext, plan: &'a Plan, uses_packs: bool) -> Self {
        let mut small = vec![Vec::new(); plan.bases.len()];
        let is_packed = |(index, (base, _)): (usize, &(Fetch, _))| {
            uses_packs && base.may_pack() && !plan.unconfirmed.contains(&index)
        };
        let are_packed: Vec<_> = plan.bases.iter().enumerate().map(is_packed).collect();
        let mut singles = Vec::new();
        for (path, item) in &plan.items {
            match PackedFile::of(&item.entry).filter(|_| are_packed[item.base]) {
                Some(file) => small[item.base].push(((path, item), file)),
                None => singles.push((path, item)),
            }
        }
        let mut waiting = VecDeque::new();
        for mut files in small {
            if files.len() < MIN_FILES && !plan.is_round {
                singles.extend(files.into_iter().map(|it| it.0));
                continue;
            }
            files.sort_by(|one, other| one.0.1.entry.path.cmp(&other.0.1.entry.path));
            waiting.extend(pack::split(files));
        }
        singles.sort_by_key(|it| it.0);
        Self {
            shared,
            plan,
            failures: Arc::default(),
            singles: singles.into(),
            waiting,
            running: FuturesUnordered::new(),
            arrived: VecDeque::new(),
        }
    }

    /// Lets the downloads of packs go on. Call it whenever the task wakes.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) {
        loop {
            while self.running.len() + self.arrived.len() < PACKS_AT_ONCE
                && let Some(files) = self.waiting.pop_front()
            {
                self.running
                    .push(bring(self.shared, self.plan, Arc::clone(&self.failures), files).boxed());
            }
            match self.running.poll_next_unpin(cx) {
                Poll::Ready(Some(files)) => self.arrived.push_back(files.into_iter()),
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }

    /// The next file, unless all that are left wait for their packs.
    pub(super) fn next(&mut self, cx: &mut Context<'_>) -> Option<ReadyFile<'a>> {
        while let Some(files) = self.arrived.front_mut() {
            if let Some(file) = files.next() {
                return Some(file);
            }
            self.arrived.pop_front();
            self.advance(cx);
        }
        let (path, item) = self.singles.pop_front()?;
        Some((path, item, None))
    }

    /// Whether a pack has yet to arrive.
    pub(super) fn is_waiting(&self) -> bool {
        !self.running.is_empty()
    }
}

fn stamp_of(base: &Fetch, item: &Item, file: &PackedFile) -> Stamp {
    Stamp {
        url: lasting_name(&moved(base, item.entry.url.clone()), false),
        version: file.version(),
    }
}

/// Whether enough outputs are probably not those of the listed versions. Each file's own download decides.
async fn lacks_enough(base: &Fetch, files: &[(PlannedFile<'_>, PackedFile)]) -> bool {
    let needed = files.len().div_ceil(WORTH_ONE_IN);
    let (mut lacking, mut unstamped) = (0, Vec::new());
    for ((path, item), file) in files {
        if path.metadata().is_ok_and(|it| it.len() == file.length) {
            if !stamp_of(base, item, file).is_on(path) {
                unstamped.push((*path, *item));
            }
        } else {
            lacking += 1;
        }
        if lacking >= needed {
            return true;
        }
    }
    // Another tool may have written them, and their MD5 then shows that they are right.
    for alike in unstamped.chunks(unstamped.len().div_ceil(MAX_SAMPLES).max(1)) {
        let (path, item) = alike[0];
        let wanted = ExpectedContent::of_object(&item.entry);
        if !wanted.has_digest(path).await {
            lacking += alike.len();
        }
        if lacking >= needed {
            return true;
        }
    }
    false
}

async fn bring<'a>(
    shared: &'a CommandContext,
    plan: &'a Plan,
    failures: Arc<AtomicUsize>,
    files: Vec<(PlannedFile<'a>, PackedFile)>,
) -> Vec<ReadyFile<'a>> {
    let base = &plan.bases[files[0].0.1.base].0;
    let is_worth = failures.load(Ordering::Relaxed) < MAX_FAILURES_IN_A_ROW
        && files.len() > 1
        && lacks_enough(base, &files).await;
    let (planned, files): (Vec<_>, Vec<_>) = files.into_iter().unzip();
    let mut slices = Vec::new();
    if is_worth {
        let downloading = Box::pin(download(shared, base, files, &planned));
        if let Some(Some(got)) = shared.stop.run_until_cancelled(downloading).await {
            failures.store(0, Ordering::Relaxed);
            slices = got;
        } else {
            failures.fetch_add(1, Ordering::Relaxed);
        }
    }
    let mut slices = slices.into_iter();
    let ready = |(path, item)| (path, item, slices.next());
    planned.into_iter().map(ready).collect()
}

/// Returns no slices if the node has no use for the pack, and `None` if that has failed.
async fn download(
    shared: &CommandContext,
    base: &Fetch,
    files: Vec<PackedFile>,
    planned: &[PlannedFile<'_>],
) -> Option<Vec<PackSlice>> {
    let mut request = shared.preparer.open(base.clone()).await.ok()?.request;
    let question = TakesPacks {
        request: request.clone(),
        files,
    };
    let reply = Box::pin(shared.finder.lock().await.run(&question)).await;
    if !reply.ok()?.ok()? {
        return Some(Vec::new());
    }
    let files = question.files;
    let lengths: Vec<_> = files.iter().map(|it| it.length).collect();
    request.pipe = true;
    trust_listing(&mut request);
    let request = request.for_files(files);
    let begun = Box::pin(shared.finder.lock().await.run(&request)).await;
    let failed = &shared.failed_packs;
    let begun = begun.map_err(|it| failed.add(format!("{:#}", it.error)));
    let mut download = begun.ok()?;
    let ended = follow(shared, &mut download).await;
    let (started, summary) = ended.map_err(|it| failed.add(format!("{it:#}"))).ok()?;
    let saved = download.saved();
    if let Some(client) = download.into_client() {
        shared.idle.keep(client);
    }
    let is_up_to_date = summary.note.is_none() && summary.bytes == lengths.iter().sum::<u64>();
    let Some(pack) = started.filter(|_| is_up_to_date) else {
        failed.add("the node could not confirm that the pack matches the listing".to_owned());
        return None;
    };
    let is_mixed = 0 < summary.from_cache && summary.from_cache < summary.bytes;
    let is_unchanged = |index: usize| {
        let (path, item) = planned[index];
        is_mixed
            && PackedFile::of(&item.entry).is_some_and(|it| stamp_of(base, item, &it).is_on(path))
    };
    Some(slices(&pack, &lengths, is_unchanged, summary, saved))
}

/// Waits for the end of a pack's download. The descriptor that it returns is never a pipe.
async fn follow(
    shared: &CommandContext,
    download: &mut ActiveDownload,
) -> anyhow::Result<(Option<Started>, GetSummary)> {
    let (mut started, mut piped) = (None, None);
    loop {
        let event = download.next().await.map_err(|error| match error {
            DownloadError::Failed(error) => anyhow::Error::from(error),
            DownloadError::Lost(error) => error.into(),
        })?;
        let (end, summary) = match event {
            GetEvent::Started(mut pack) => {
                download.offer(None).await;
                piped = PipedPack::replace(&mut pack.file)?;
                started = Some(pack);
                continue;
            }
            GetEvent::Restarted => {
                (started, piped) = (None, None);
                continue;
            }
            GetEvent::Progress(progress) => (progress.contiguous, None),
            GetEvent::Done(summary) => (summary.bytes, Some(summary)),
        };
        if let Some(pipe) = piped.take() {
            piped = Some(pipe.read_to(end, shared.stop.clone()).await?);
        }
        if let Some(summary) = summary {
            let is_whole = piped.is_none_or(|it| it.length == summary.bytes);
            return Ok((started.filter(|_| is_whole), summary));
        }
    }
}

/// Gives each file its place, and a part of the figures. Their sums are exact. The bytes from the cache go to unchanged
/// files first, which the report leaves out.
fn slices(
    pack: &Started,
    lengths: &[u64],
    is_unchanged: impl Fn(usize) -> bool,
    mut all: GetSummary,
    mut saved: Option<u64>,
) -> Vec<PackSlice> {
    let take = |from: &mut u64, most: u64| {
        let bytes = most.min(*from);
        *from -= bytes;
        bytes
    };
    let mut end = 0;
    let slice = |(index, &bytes): (usize, &u64)| {
        let fetched = bytes - take(&mut all.from_cache, bytes * u64::from(is_unchanged(index)));
        let from_peers = take(&mut all.from_peers, fetched);
        let from_source = take(&mut all.from_source, fetched - from_peers);
        take(&mut all.from_cache, fetched - from_peers - from_source);
        end += bytes;
        PackSlice {
            pack: pack.clone(),
            offset: end - bytes,
            summary: GetSummary {
                bytes,
                from_peers,
                from_source,
                from_cache: bytes - from_peers - from_source,
                peers: all.peers.max(1) * u32::from(from_peers > 0),
                ..GetSummary::default()
            },
            saved: saved.as_mut().map(|saved| take(saved, from_peers)),
        }
    };
    lengths.iter().enumerate().map(slice).collect()
}
