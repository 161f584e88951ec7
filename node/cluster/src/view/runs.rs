//! Turns the node's journal of downloads into rows, maps and problems.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_api::get::{GetError, Outcome};
use dfnode_api::names::Audience;
use dfnode_base::ambient::unix_millis;
use dfnode_base::limits::ByteRate;
use dfnode_content::catalogue::Group;
use dfnode_node::Settings;
use dfnode_node::get::WaitReason;
use dfnode_node::hooks::{Incidents, Record};
use dfnode_node::ops::Principal;
use dfnode_node::store::Progress as Held;
use dfnode_tracker::TaskId;
use dfnode_view::content::Kind;
use dfnode_view::downloads::{
    self, Download, Progress, Run, Spread, State, Subject, Trouble, Wait,
};
use dfnode_view::problems::{Finding, ProblemKind};
use dfnode_view::traffic::Origins;
use dfnode_view::{Names, Summary, Text, waves};

use super::names::{Address, Index, is_public_image};
use super::{View, members};
use crate::entries::job::bytes_of;
use crate::problems::of_stall;

/// A source is slow if a host has waited this long for it, and all its downloads from there got less than this each second.
const SLOW_SECONDS: u64 = 5;
const SLOW_RATE: u64 = 1 << 20;
/// How much of a digest names a layer.
const SHORT_DIGEST: usize = 12;

/// What an asker may be told of private things.
pub(super) struct Sight {
    /// The asker gets the names of the downloads that this principal may see.
    pub(super) who: Principal,
    /// The asker also gets the figures of the downloads with these ids and aliases.
    pub(super) known: Vec<Text>,
}

/// One download of this host.
struct Entry {
    record: Record,
    /// Without its name unless the asker may see that.
    subject: Subject,
    /// Its names with each tag, digest or revision that the asker may see.
    aliases: Vec<Text>,
    /// Whether the asker may see it, or knows it.
    is_shown: bool,
}

/// This host's downloads, as one asker may see them.
pub(super) struct Runs {
    who: Principal,
    host: Text,
    settings: Settings,
    /// The downloads of each file: the running ones, the oldest first, and then the ended ones, the latest first.
    files: Vec<Vec<Entry>>,
}

impl Runs {
    pub(super) async fn of(view: &View, sight: Sight) -> Self {
        let mut records = view.cx.node.hooks().journal().records();
        records.sort_by_key(|it| {
            (
                it.end.as_ref().map(|(end, _)| std::cmp::Reverse(*end)),
                it.began_unix_ms,
            )
        });
        let address = |it: &Record| Address::of(it.request.url.for_node(), it.task);
        let index = if records
            .iter()
            .filter_map(address)
            .any(|it| it.group().1 != Kind::Folder)
        {
            view.index().await
        } else {
            Arc::default()
        };
        let mut files = BTreeMap::<_, Vec<_>>::new();
        let groups_of = |it: &Record, address: Option<&Address>| {
            let known = it.task.zip(address);
            known
                .map(|(task, it)| index.groups_of(task, it))
                .unwrap_or_default()
        };
        let mut pulls = Pulls::new();
        for record in &records {
            let manifest = address(record).filter(|it| matches!(it.part, Some((_, true))));
            let images = groups_of(record, manifest.as_ref());
            pulls.extend(
                images
                    .into_iter()
                    .map(|it| (&*it.exact_name, record.began_unix_ms)),
            );
        }
        for mut record in records {
            let address = address(&record);
            let groups = last_pulled(
                groups_of(&record, address.as_ref()),
                &pulls,
                record.began_unix_ms,
            );
            if groups.iter().copied().any(is_public_image) {
                record.request.url.set_audience(Audience::Everybody);
            }
            let subject = record
                .request
                .url
                .map(|url| subject(&record, url, groups.first().copied(), &index));
            let subject = subject.show_or_redact(sight.who, without_name).cloned();
            let may_see = subject.is_ok();
            let (Ok(subject) | Err(subject)) = subject;
            let is_shown = may_see || sight.known.contains(&subject.id);
            let entries = files.entry((subject.id.clone(), is_shown)).or_default();
            entries.push(Entry {
                aliases: address
                    .filter(|_| may_see)
                    .map(|it| aliases(&it, &groups, sight.who))
                    .unwrap_or_default(),
                record,
                subject,
                is_shown,
            });
        }
        Self {
            who: sight.who,
            host: members::own_name(&view.cx),
            settings: view.cx.node.settings(),
            files: files.into_values().collect(),
        }
    }

    /// Lets each file stand for its download under a name with `search`, if it has several.
    pub(super) fn preferring_name(mut self, search: &str) -> Self {
        for entries in self.files.iter_mut().filter(|_| !search.is_empty()) {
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
        for entries in &mut self.files {
            entries.sort_by_cached_key(|it| Some(&it.subject.alias()) != alias);
        }
        self
    }

    /// The files for which callers wait.
    pub(super) fn running(&self) -> u64 {
        self.firsts().filter(|it| it.record.end.is_none()).count() as u64
    }

    /// The ids of the downloads that have `search` in another of their names.
    pub(super) fn also_named(&self, search: &str) -> Vec<&Text> {
        let named = self
            .files
            .iter()
            .flatten()
            .filter(|it| it.aliases.iter().any(|name| name.matches(search)));
        named.map(|it| &it.subject.id).collect()
    }

    fn firsts(&self) -> impl Iterator<Item = &Entry> {
        self.files.iter().filter_map(|entries| entries.first())
    }

    /// Each file that is shown, with this host's part in it.
    fn shown(&self) -> impl Iterator<Item = (&Subject, Run)> {
        self.files.iter().filter_map(|entries| {
            let (first, rest) = entries.split_first().filter(|(first, _)| first.is_shown)?;
            let mut run = self.run(first);
            let is_parallel = |it: &&Entry| it.record.is_range() && it.record.end.is_none();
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
        let hidden = self
            .firsts()
            .filter(|it| it.record.end.is_none() && !it.is_shown);
        (summary.running, summary.private) = (self.running(), hidden.count() as u64);
        let all = self
            .shown()
            .map(|(subject, run)| Download::of(subject.clone(), &run));
        waves::merge(&mut summary.downloads, all.filter(wanted).collect());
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
            .and_then(|(store, task)| store.held(task));
        let mut run = self
            .shown()
            .find(|(subject, _)| subject.id == *id)
            .map(|(subject, run)| {
                summary.downloads.push(Download::of(subject.clone(), &run));
                run
            });
        if let Some(held) = held {
            let run = run.get_or_insert_with(|| self.holder(&held));
            let map = |length| downloads::map_of(&held.byte_runs(), length);
            run.map = held.layout.length().map(map).unwrap_or_default();
        }
        summary.spread = run.map(Spread::of).unwrap_or_default();
    }

    fn holder(&self, held: &Held) -> Run {
        let progress = Progress {
            done_bytes: held.byte_runs().iter().map(|run| run.end - run.start).sum(),
            wanted_bytes: held.layout.length().unwrap_or(0),
            ..Progress::default()
        };
        Run::new(
            self.host.clone(),
            if held.is_whole() {
                State::Holds
            } else {
                State::Copying
            },
            progress,
        )
    }

    fn run(&self, Entry { record, .. }: &Entry) -> Run {
        let state = match &record.end {
            None => State::Running,
            Some((_, Outcome::Done)) => State::Done,
            Some((_, Outcome::Abandoned)) => State::Abandoned,
            Some((_, Outcome::Failed(_))) => State::Failed,
        };
        let errors = record.errors_for(self.who).into_iter();
        let errors = errors.map(|(unix_ms, text)| Trouble {
            unix_ms,
            text: text.into(),
        });
        Run {
            peers: record.peers.into(),
            waiting_for: record.waiting_for.map(wait),
            rate_limit: self.rate_limit(record),
            errors: errors.collect(),
            ..Run::new(self.host.clone(), state, progress(record))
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

    /// Whether any download has lately failed or waited. That is much cheaper to learn than their names.
    pub(super) fn may_have_findings(view: &View) -> bool {
        let since = unix_millis().saturating_sub(Incidents::MEMORY_MS);
        let records = view.cx.node.hooks().journal().records();
        records.iter().any(|record| match &record.end {
            None if record.stalled_for.is_some() => true,
            Some((end, _)) if *end < since => false,
            Some((_, Outcome::Failed(error))) => !is_left_out(error),
            Some(_) | None => source_rate(record, None).is_some_and(|rate| rate < SLOW_RATE),
        })
    }

    /// Whether a later request for the same URL has succeeded. It may have had another task.
    fn was_repeated(&self, failed: &Record) -> bool {
        self.files.iter().flatten().any(|Entry { record, .. }| {
            matches!(record.end, Some((_, Outcome::Done)))
                && record.began_unix_ms > failed.began_unix_ms
                && record.request.url.for_node() == failed.request.url.for_node()
        })
    }

    /// The rate of the other downloads from `server` while `slow` ran. They have shared the host's link with it.
    fn rate_beside(&self, slow: &Record, server: &Text) -> u64 {
        let now = unix_millis();
        let span = |it: &Record| (it.began_unix_ms, it.end.as_ref().map_or(now, |end| end.0));
        let (began, ended) = span(slow);
        let others =
            self.files.iter().flatten().filter(|it| {
                it.subject.server == *server && !std::ptr::eq(&raw const it.record, slow)
            });
        let bytes = others.map(|it| {
            let ((from, to), got) = (span(&it.record), Origins::from(it.record.bytes));
            let common = to.min(ended).saturating_sub(from.max(began));
            (got.from_source + got.from_peers).saturating_mul(common)
                / to.saturating_sub(from).max(1)
        });
        bytes.sum::<u64>().saturating_mul(1000) / ended.saturating_sub(began).max(1)
    }

    /// The slow sources, the stalls, and the downloads that have failed and not succeeded since. They name no host yet.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let (mut found, since) = (
            Vec::new(),
            unix_millis().saturating_sub(Incidents::MEMORY_MS),
        );
        for entries in &self.files {
            let mut has_succeeded = false;
            for Entry {
                record,
                subject,
                is_shown,
                ..
            } in entries
            {
                let download = || is_shown.then(|| subject.id.clone());
                if let Some(idle) = record.stalled_for {
                    found.push(Finding {
                        download: download(),
                        ..of_stall(&subject.server, record.waiting_for, idle)
                    });
                }
                let outcome = record.end.as_ref().map(|(_, outcome)| outcome);
                has_succeeded |= outcome == Some(&Outcome::Done);
                let (kind, amount) = match (outcome, source_rate(record, self.rate_limit(record))) {
                    _ if record.end.as_ref().is_some_and(|(end, _)| *end < since) => break,
                    (Some(Outcome::Failed(error)), _)
                        if !has_succeeded && !is_left_out(error) && !self.was_repeated(record) =>
                    {
                        (ProblemKind::FailedDownloads, 1)
                    }
                    (None | Some(Outcome::Done | Outcome::Abandoned), Some(rate @ ..SLOW_RATE))
                        if self.rate_beside(record, &subject.server) < SLOW_RATE - rate =>
                    {
                        (ProblemKind::SlowSource, rate)
                    }
                    _ => continue,
                };
                let error = record.errors_for(self.who).pop();
                found.push(Finding {
                    detail: error.map(|(_, text)| text.into()).unwrap_or_default(),
                    amount,
                    since_unix_ms: Some(record.began_unix_ms),
                    download: download(),
                    ..Finding::new(kind, subject.server.clone(), Names::default())
                });
            }
        }
        found
    }
}

/// Whether a failure is a lack of room, which is a problem of its own, or the caller's own matter, such as a wrong or
/// blocked URL. Status 407 is about the node's own proxy.
const fn is_left_out(error: &GetError) -> bool {
    matches!(
        error,
        GetError::NotFound | GetError::SourceRefused { status: ..=406 | 408.. } | GetError::Cluster { .. } | GetError::Usage { .. } | GetError::NoSource | GetError::NoSpace | GetError::Unproved | GetError::Cancelled
    )
}

/// The rate at which the source has sent while the download waited for it, if that took long. A job yields on purpose,
/// and a download that has reached a rate limit says nothing about what its source can do.
fn source_rate(record: &Record, limit: Option<u64>) -> Option<u64> {
    let end = record
        .end
        .as_ref()
        .map_or_else(unix_millis, |(end, _)| *end);
    let took = end.saturating_sub(record.began_unix_ms).div_ceil(1000);
    let overall = Origins::from(record.bytes).total() / took.max(1);
    let is_near_limit = limit.is_some_and(|limit| overall >= limit / 2);
    let mut reasons = record.waited().iter().map(|(reason, _)| *reason);
    if is_near_limit || reasons.any(|reason| reason == WaitReason::Limit) {
        return None;
    }
    let is_on_source = |reason| matches!(reason, WaitReason::Source | WaitReason::Validation);
    let times = record
        .waited()
        .iter()
        .filter(|(reason, _)| is_on_source(*reason));
    let seconds: u64 = times.map(|(_, time)| time.as_secs()).sum();
    let average = (seconds >= SLOW_SECONDS && !record.request.is_background)
        .then(|| record.bytes[1] / seconds)?;
    let is_reading = record.waiting_for.is_some_and(is_on_source);
    Some(if is_reading { record.rates[1] } else { average })
}

/// Each image with the times at which its manifest was asked for.
type Pulls<'a> = BTreeSet<(&'a str, u64)>;

/// Those of a layer's images whose pull began last before `unix_ms`.
fn last_pulled<'a>(mut groups: Vec<&'a Group>, pulls: &Pulls<'a>, unix_ms: u64) -> Vec<&'a Group> {
    let began = |group: &'a Group| {
        let name = &*group.exact_name;
        pulls
            .range((name, 0)..=(name, unix_ms))
            .next_back()
            .map(|it| it.1)
    };
    let last = groups.iter().copied().filter_map(began).max();
    groups.retain(|it| began(it) == last);
    groups
}

fn without_name(subject: &Subject) -> Subject {
    Subject {
        name: Text::default(),
        part: None,
        ..subject.clone()
    }
}

fn aliases(address: &Address, groups: &[&Group], who: Principal) -> Vec<Text> {
    let name = address.name();
    let mut names = vec![name.clone(), address.group().0];
    for group in groups {
        let tops = group.aliases().into_iter().chain([group.name.clone()]);
        if address.part.is_some() {
            names.extend(tops);
        } else if group.name == group.family || group.audience.includes(who) {
            let rest = name.strip_prefix(&group.family).unwrap_or_default();
            let path = rest.trim_start_matches(|it| it != '/');
            names.extend(tops.map(|top| format!("{top}{path}")));
        }
    }
    names.into_iter().map(Text::from).collect()
}

fn subject(record: &Record, url: &str, group: Option<&Group>, index: &Index) -> Subject {
    let is_private = record.request.url.is_private();
    // A request that the node refused has no task.
    let unrouted = || blake3::hash(url.as_bytes()).to_string();
    let mut subject = Subject {
        id: record
            .task
            .map_or_else(unrouted, |task| task.to_string())
            .into(),
        name: url.into(),
        part: None,
        kind: Kind::File,
        server: Text::default(),
        is_private,
        length: record.length.filter(|_| !record.is_range()),
    };
    let Some(address) = Address::of(url, record.task) else {
        return subject;
    };
    let (row, kind) = address.group();
    (subject.name, subject.server) = (address.name().into(), address.server(is_private).into());
    if kind != Kind::Folder {
        subject.kind = kind;
    }
    if let Some((part, is_manifest)) = &address.part {
        let (_, digits) = part.reference().split_once(':').unwrap_or_default();
        let what = if *is_manifest { "manifest" } else { "layer" };
        subject.name = group.map_or(row, |it| it.name.clone()).into();
        subject.part = Some(format!("{what} {digits:.SHORT_DIGEST$}").into());
    }
    let shares = record.task.and_then(|task| index.shares.get(&task));
    if let Some(share) = shares
        .and_then(|shares| shares.last())
        .filter(|it| ***it != *subject.name)
    {
        let digits = subject
            .name
            .trim_end_matches('/')
            .rsplit('/')
            .next()
            .unwrap_or_default();
        subject.part = Some(format!("part {digits:.SHORT_DIGEST$}").into());
        subject.name = share.as_str().into();
    }
    subject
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
