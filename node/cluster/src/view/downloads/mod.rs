//! Turns the node's journal of downloads into rows and maps.
//!
//! `entries` names each download and each batch, `image_totals` sums up images and shares, `selection` chooses those that
//! a question means, and `findings` looks for problems.

mod entries;
mod findings;
mod image_totals;
mod selection;

use std::collections::BTreeMap;
use std::ops::Range;

use dfnode_api::get::Outcome;
use dfnode_base::limits::ByteRate;
use dfnode_node::get::WaitReason;
use dfnode_node::internal_api::Record;
use dfnode_node::ops::Principal;
use dfnode_node::{Settings, store};
use dfnode_tracker::TaskId;
use dfnode_view::downloads::{
    self, BlockDistribution, Download, Progress, Run, State, Subject, Trouble, Wait,
};
use dfnode_view::traffic::Origins;
use dfnode_view::{Summary, Text, download_waves};

use self::entries::NamedDownload;
pub(super) use self::selection::Scope;
use super::{View, members};
use crate::entries::job::bytes_of;

/// What an asker may be told of private things.
pub(super) struct Visibility {
    /// The asker gets the names of the downloads that this principal may see.
    pub(super) who: Principal,
    /// The asker also gets the figures of the downloads with these ids and aliases.
    pub(super) known: Vec<Text>,
}

/// This host's downloads, as one asker may see them.
pub(super) struct HostDownloads {
    who: Principal,
    host: Text,
    settings: Settings,
    /// All downloads: the running ones, the oldest first, and then the ended ones, the latest first.
    all: Vec<NamedDownload>,
    /// Those in the question's scope, by their ids and in the same order.
    rows: Vec<Vec<NamedDownload>>,
}

/// What the cache has of a file.
struct CachedRanges {
    runs: Vec<Range<u64>>,
    length: Option<u64>,
    is_whole: bool,
}

impl CachedRanges {
    fn of(progress: &store::Progress) -> Self {
        Self {
            runs: progress.byte_runs(),
            length: progress.layout.length(),
            is_whole: progress.is_whole(),
        }
    }

    fn whole(length: u64) -> Self {
        Self {
            runs: std::iter::once(0..length).collect(),
            length: Some(length),
            is_whole: true,
        }
    }
}

/// Gathers the entries of each id that are equally visible.
fn by_id<E: std::borrow::Borrow<NamedDownload>>(
    entries: impl IntoIterator<Item = E>,
) -> Vec<Vec<E>> {
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        let key = (entry.borrow().subject.id.clone(), entry.borrow().is_shown);
        rows.entry(key).or_default().push(entry);
    }
    rows.into_values().collect()
}

impl HostDownloads {
    pub(super) async fn of(view: &View, sight: Visibility, scope: Scope<'_>) -> Self {
        let all = entries::read(view, &sight).await;
        let rows = by_id(selection::select(view, &sight, &all, scope).await);
        Self {
            who: sight.who,
            host: members::own_name(&view.cx),
            settings: view.cx.node.settings(),
            all,
            rows,
        }
    }

    /// Lets each row stand for its download under a name with `search`, if it has several.
    pub(super) fn preferring_name(mut self, search: &str) -> Self {
        for entries in self.rows.iter_mut().filter(|_| !search.is_empty()) {
            entries.sort_by_cached_key(|it| {
                let names = || it.aliases.iter().chain([&it.subject.name]);
                (
                    names().all(|name| **name != *search),
                    !names().any(|name| name.matches(search)),
                )
            });
        }
        self
    }

    /// The same for the name with this [alias](Subject::alias).
    pub(super) fn preferring_alias(mut self, alias: Option<&Text>) -> Self {
        for entries in &mut self.rows {
            entries.sort_by_cached_key(|it| Some(&it.subject.alias()) != alias);
        }
        self
    }

    /// The downloads for which callers wait. A folder, model or image counts as one.
    pub(super) fn running(&self) -> u64 {
        self.count_running(|_| true)
    }

    fn count_running(&self, counts: impl Fn(&NamedDownload) -> bool) -> u64 {
        let is_running =
            |it: &&NamedDownload| it.subject.within.is_none() && it.record.end.is_none();
        let running = self.all.iter().filter(is_running).filter(|it| counts(it));
        by_id(running).len() as u64
    }

    /// The ids of the downloads that have `search` in another of their names.
    pub(super) fn also_named(&self, search: &str) -> Vec<&Text> {
        let named = self.rows.iter().flatten().filter(|it| it.has_alias(search));
        named.map(|it| &it.subject.id).collect()
    }

    /// Each row that is shown, with this host's part in it.
    fn shown(&self) -> impl Iterator<Item = (&Subject, Run)> {
        self.rows.iter().filter_map(|entries| {
            let (first, rest) = entries.split_first().filter(|(first, _)| first.is_shown)?;
            let mut run = self.run(first);
            let is_parallel = |it: &&NamedDownload| it.record.is_range() && it.record.end.is_none();
            for other in rest
                .iter()
                .filter(|it| first.record.is_range() && is_parallel(it))
            {
                run.progress.merge(&progress(&other.record));
            }
            Some((&first.subject, run))
        })
    }

    /// Adds the downloads that are `wanted` to a summary.
    pub(super) fn list(&self, summary: &mut Summary, wanted: impl Fn(&Download) -> bool) {
        (summary.running, summary.private) =
            (self.running(), self.count_running(|it| !it.is_shown));
        let all = self
            .shown()
            .map(|(subject, run)| Download::of(subject.clone(), &run));
        download_waves::merge(&mut summary.downloads, all.filter(wanted).collect());
    }

    /// Adds one file and its map to a summary. The map tells no more than any member learns by asking for the blocks.
    pub(super) fn explain(&self, view: &View, id: &Text, summary: &mut Summary) {
        let task = bytes_of(id).map(TaskId::from_bytes);
        let held = view
            .cx
            .node
            .hooks()
            .store()
            .zip(task)
            .and_then(|(store, task)| {
                let in_pack = store.locate(task, None).filter(|it| it.pack().is_some());
                let length = in_pack.map(|it| it.range.end - it.range.start);
                length
                    .map(CachedRanges::whole)
                    .or_else(|| store.held(task).as_ref().map(CachedRanges::of))
            });
        let mut run = self
            .shown()
            .find(|(subject, _)| subject.id == *id)
            .map(|(subject, run)| {
                summary.downloads.push(Download::of(subject.clone(), &run));
                run
            });
        if let Some(held) = held {
            let run = run.get_or_insert_with(|| self.holder(&held));
            let map = |length| downloads::map_of(&held.runs, length);
            run.map = held.length.map_or_default(map);
        }
        summary.spread = run.map_or_default(BlockDistribution::of);
    }

    fn holder(&self, held: &CachedRanges) -> Run {
        let progress = Progress {
            done_bytes: held.runs.iter().map(|run| run.end - run.start).sum(),
            wanted_bytes: held.length.unwrap_or(0),
            ..Progress::default()
        };
        Run::new(
            self.host.clone(),
            if held.is_whole {
                State::Holds
            } else {
                State::Copying
            },
            progress,
        )
    }

    fn run(&self, NamedDownload { record, files, .. }: &NamedDownload) -> Run {
        let state = match &record.end {
            None => State::Running,
            Some((_, Outcome::Done)) => State::Done,
            Some((_, Outcome::Abandoned)) => State::Abandoned,
            Some((_, Outcome::Failed(_))) => State::Failed,
        };
        let (mut progress, mut map) = (progress(record), Text::default());
        let troubled = files.as_ref().and_then(|it| it.troubled.as_ref());
        let errors = troubled.unwrap_or(record).errors_for(self.who).into_iter();
        if let Some(files) = files {
            (progress.done_files, progress.wanted_files) = (files.done, files.wanted);
            progress.is_growing = files.is_growing;
            let wanted = progress.wanted_bytes;
            if wanted > 0 {
                // A failed pack's bytes may have come again.
                progress.done_bytes = progress.done_bytes.min(wanted);
                map = downloads::map_of(&CachedRanges::whole(progress.done_bytes).runs, wanted);
            }
        }
        let file = troubled.and_then(|it| it.request.url.show_to(self.who));
        let file = file.map(|url| format!("{}: ", url.trim_end_matches("?…")));
        let errors = errors.map(|(unix_ms, text)| Trouble {
            unix_ms,
            text: (file.clone().unwrap_or_default() + &text).into(),
        });
        Run {
            peers: record.peers.into(),
            waiting_for: record.waiting_for.map(wait),
            rate_limit: self.rate_limit(record),
            errors: errors.collect(),
            map,
            ..Run::new(self.host.clone(), state, progress)
        }
    }

    fn rate_limit(&self, record: &Record) -> Option<u64> {
        let [task, total] = [self.settings.task_limit(), self.settings.total_limit()];
        let own = record
            .request
            .local_limit
            .or_else(|| task.map(ByteRate::get));
        own.into_iter().chain(total.map(ByteRate::get)).min()
    }
}

fn progress(record: &Record) -> Progress {
    let [mut bytes, mut rates] = [record.bytes, record.rates].map(Origins::from);
    bytes.from_parent = record.from_parent;
    let scaled = u128::from(rates.from_source) * u128::from(bytes.from_parent);
    rates.from_parent =
        u64::try_from(scaled.div_ceil(bytes.from_source.max(1).into())).unwrap_or(0);
    let times = record.waited().iter();
    let times = times.map(|(reason, time)| (wait(*reason), time.as_secs()));
    Progress {
        done_bytes: bytes.total(),
        wanted_bytes: record.length.unwrap_or(0),
        bytes,
        rates,
        began_unix_ms: Some(record.began_unix_ms),
        ended_unix_ms: record.end.as_ref().map(|(end, _)| *end),
        waited_seconds: times.filter(|(_, seconds)| *seconds > 0).collect(),
        ..Progress::default()
    }
}

const fn wait(reason: WaitReason) -> Wait {
    match reason {
        WaitReason::Lease => Wait::Lease,
        WaitReason::Validation => Wait::Validation,
        WaitReason::Source => Wait::Source,
        WaitReason::Peers | WaitReason::Digest => Wait::Peers,
        WaitReason::Room => Wait::Room,
        WaitReason::Limit => Wait::Limit,
        WaitReason::Unknown | _ => Wait::Unknown,
    }
}
