//! Gives each download and each batch of the journal its names, as one asker may see them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_api::names::Audience;
use dfnode_content::catalogue::NamedVersion;
use dfnode_node::internal_api::{BatchRecord, Record, Snapshot};
use dfnode_node::ops::Principal;
use dfnode_source::shared_image_names::IMAGE_REGISTRY;
use dfnode_view::Text;
use dfnode_view::content::Kind;
use dfnode_view::downloads::Subject;

use super::{Visibility, image_totals};
use crate::view::View;
use crate::view::names::{NamesByTask, ParsedUrl, is_public_image};

/// How much of a digest names a layer.
const SHORT_DIGEST: usize = 12;

/// One download of this host.
#[derive(Clone)]
pub(super) struct NamedDownload {
    pub(super) record: Record,
    /// Without its name unless the asker may see that.
    pub(super) subject: Subject,
    /// Its names with each tag, digest or revision that the asker may see.
    pub(super) aliases: Vec<Text>,
    /// Those of its image or model.
    pub(super) top_aliases: Vec<Text>,
    /// Whether the asker may see it, or knows it.
    pub(super) is_shown: bool,
    /// Its files, if it is the sum of their downloads.
    pub(super) files: Option<FileCounts>,
}

/// The files of a folder, model, image or share.
#[derive(Clone)]
pub(super) struct FileCounts {
    pub(super) done: u64,
    pub(super) wanted: u64,
    pub(super) is_growing: bool,
    pub(super) has_packs: bool,
    /// One that has had an error.
    pub(super) troubled: Option<Record>,
}

impl NamedDownload {
    /// `subject` has its name, which this withholds unless the asker may see the record's URL.
    pub(super) fn new(record: Record, subject: Subject, sight: &Visibility) -> Self {
        let subject = record.request.url.map(|_| subject);
        let subject = subject.show_or_redact(sight.who, without_name).cloned();
        let may_see = subject.is_ok();
        let (Ok(subject) | Err(subject)) = subject;
        Self {
            is_shown: may_see || sight.known.contains(&subject.id),
            record,
            subject,
            aliases: Vec::new(),
            top_aliases: Vec::new(),
            files: None,
        }
    }

    fn of_batch(batch: BatchRecord, sight: &Visibility) -> Self {
        let BatchRecord { sum, totals, .. } = batch;
        let mut subject = subject(&sum, sum.request.url.for_node(), None);
        if subject.kind == Kind::File {
            subject.kind = Kind::Folder;
        }
        // The id of a private folder tells the other hosts' figures.
        let may_know_id = batch.has_read
            || !subject.is_private
            || Audience::OPERATORS.includes(sight.who)
            || sight.known.contains(&subject.id);
        if !may_know_id {
            subject.id = blake3::hash(&batch.number.to_le_bytes()).to_string().into();
        }
        subject.part =
            (batch.more_names > 0).then(|| format!("and {} more", batch.more_names).into());
        subject.length = subject.length.filter(|_| !totals.is_growing);
        (subject.has_files, subject.files) = (true, totals.files);
        let files = Some(FileCounts {
            done: totals.done_files,
            wanted: totals.files,
            is_growing: totals.is_growing,
            has_packs: batch.has_packs,
            troubled: batch.troubled,
        });
        Self {
            files,
            ..Self::new(sum, subject, sight)
        }
    }

    pub(super) fn has_name(&self) -> bool {
        !self.subject.name.is_empty()
    }

    pub(super) fn has_alias(&self, search: &str) -> bool {
        self.aliases.iter().any(|name| name.matches(search))
    }
}

/// The running downloads, the oldest first, and then the ended ones, the latest first.
pub(super) async fn read(view: &View, sight: &Visibility) -> Vec<NamedDownload> {
    let Snapshot {
        mut records,
        batches,
    } = view.cx.node.hooks().journal().snapshot();
    let order = |it: &Record| {
        (
            it.end.as_ref().map(|(end, _)| Reverse(*end)),
            it.began_unix_ms,
        )
    };
    records.sort_by_key(order);
    let address = |it: &Record| ParsedUrl::of(it.request.url.for_node(), it.task);
    let mut addresses = records.iter().filter_map(address);
    let index = if addresses.any(|it| it.group().1 != Kind::Folder) {
        view.index().await
    } else {
        Arc::default()
    };
    let groups_of = |it: &Record, address: Option<&ParsedUrl>| {
        let known = it.task.zip(address);
        known.map_or_default(|(task, it)| index.groups_of(task, it))
    };
    let mut pulls = Pulls::new();
    for record in &records {
        let manifest = address(record).filter(|it| matches!(it.part, Some((_, true))));
        let images = groups_of(record, manifest.as_ref()).into_iter();
        pulls.extend(images.map(|it| (&*it.exact_name, record.began_unix_ms)));
    }
    let only_share = |it: &Record| {
        let shares = index.shares.get(&it.task?).filter(|it| it.len() == 1)?;
        Some((shares.first()?.as_str(), it.began_unix_ms))
    };
    let begun: Pulls<'_> = records.iter().filter_map(only_share).collect();
    let batches = batches.into_iter();
    let mut batches: BTreeMap<_, _> = batches
        .map(|it| (it.number, NamedDownload::of_batch(it, sight)))
        .collect();
    let (mut entries, mut images) = (Vec::new(), image_totals::DownloadGroups::default());
    for mut record in records {
        let address = address(&record);
        let groups = groups_of(&record, address.as_ref());
        let groups = last_pulled(groups, &pulls, record.began_unix_ms);
        if groups.iter().copied().any(is_public_image) {
            record.request.url.set_audience(Audience::Everybody);
        }
        let url = record.request.url.for_node();
        let mut subject = subject(&record, url, groups.first().copied());
        name_share(&mut subject, &record, &index, &begun);
        let batch = record.request.batch.and_then(|it| batches.get_mut(&it));
        subject.within = match &batch {
            Some(batch) => Some(batch.subject.id.clone()),
            // Its batch has been forgotten.
            None if record.request.packed_files.is_some() => continue,
            None => images.add(entries.len(), &subject, groups.first().copied()),
        };
        let mut entry = NamedDownload::new(record, subject, sight);
        if let Some(address) = address.filter(|_| entry.has_name()) {
            (entry.aliases, entry.top_aliases) = aliases(&address, &groups, sight.who);
        }
        if let Some(batch) = batch.filter(|it| it.has_name() && it.aliases.is_empty()) {
            batch.aliases.clone_from(&entry.top_aliases);
        }
        entries.push(entry);
    }
    let wholes = images.sum_up(&entries, sight);
    entries.extend(batches.into_values().chain(wholes));
    entries.sort_by_key(|it| order(&it.record));
    entries
}

/// Each image with the times at which its manifest was asked for.
type Pulls<'a> = BTreeSet<(&'a str, u64)>;

/// Those of a layer's images whose pull began last before `unix_ms`.
fn last_pulled<'a>(
    mut groups: Vec<&'a NamedVersion>,
    pulls: &Pulls<'a>,
    unix_ms: u64,
) -> Vec<&'a NamedVersion> {
    let began = |group: &'a NamedVersion| {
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

/// The other names of a file, and those of its image or model.
fn aliases(
    address: &ParsedUrl,
    groups: &[&NamedVersion],
    who: Principal,
) -> (Vec<Text>, Vec<Text>) {
    let name = address.name();
    let (mut names, mut tops) = (vec![name.clone(), address.group().0], Vec::new());
    for group in groups {
        let own: Vec<_> = group
            .aliases()
            .into_iter()
            .chain([group.name.clone()])
            .collect();
        if address.part.is_some() {
            names.extend(own.clone());
        } else if group.name == group.family || group.audience.includes(who) {
            let rest = name.strip_prefix(&group.family).unwrap_or_default();
            let path = rest.trim_start_matches(|it| it != '/');
            names.extend(own.iter().map(|top| format!("{top}{path}")));
        } else {
            continue;
        }
        tops.extend(own);
    }
    [names, tops]
        .map(|names| names.into_iter().map(Text::from).collect())
        .into()
}

fn subject(record: &Record, url: &str, group: Option<&NamedVersion>) -> Subject {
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
        has_files: false,
        files: 0,
        within: None,
    };
    let Some(address) = ParsedUrl::of(url, record.task) else {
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
    subject
}

/// Makes a download a part of its share. Of several, that is the one whose own parts were `begun` last before it.
fn name_share(subject: &mut Subject, record: &Record, index: &NamesByTask, begun: &Pulls<'_>) {
    let shares = record.task.and_then(|task| index.shares.get(&task));
    let last_start = |name: &&String| {
        let mut own = begun.range((name.as_str(), 0)..=(name.as_str(), record.began_unix_ms));
        own.next_back().map(|it| it.1)
    };
    let share = shares.and_then(|shares| shares.iter().max_by_key(last_start));
    if let Some(share) = share.filter(|it| ***it != *subject.name) {
        let digits = subject.name.trim_end_matches('/').rsplit('/').next();
        let digits = digits.unwrap_or_default();
        subject.part = Some(format!("part {digits:.SHORT_DIGEST$}").into());
        subject.name = share.as_str().into();
        if share.starts_with(IMAGE_REGISTRY) {
            subject.kind = Kind::Image;
        }
    }
}
