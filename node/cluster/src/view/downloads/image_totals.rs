//! Sums up the parts of an image or a share, whose URLs do not say what they were asked for with.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_api::get::Outcome;
use dfnode_content::catalogue::NamedVersion;
use dfnode_node::internal_api::Record;
use dfnode_tracker::TaskId;
use dfnode_view::Text;
use dfnode_view::content::Kind;
use dfnode_view::downloads::Subject;

use super::Visibility;
use super::entries::{FileCounts, NamedDownload};

/// A part that has ended this long before the others began belongs to an earlier download.
const MAX_GAP_MS: u64 = 10_000;

/// Each image or share, by its id.
#[derive(Default)]
pub(super) struct DownloadGroups<'a>(BTreeMap<Text, DownloadGroup<'a>>);

struct DownloadGroup<'a> {
    subject: Subject,
    /// The positions of its parts among the entries.
    places: Vec<usize>,
    /// The image, if this host has its manifest.
    image: Option<&'a NamedVersion>,
}

impl<'a> DownloadGroups<'a> {
    /// Notes the download at this position. Returns the id of its image or share, if it is a part of one.
    pub(super) fn add(
        &mut self,
        at: usize,
        part: &Subject,
        image: Option<&'a NamedVersion>,
    ) -> Option<Text> {
        part.part.as_ref()?;
        let name = format!("{} {}", part.is_private, part.name);
        let id = blake3::derive_key("dfnode 1 download of parts", name.as_bytes());
        let id = Text::from(blake3::Hash::from(id).to_string());
        let whole = self.0.entry(id.clone()).or_insert_with(|| DownloadGroup {
            subject: Subject {
                id: id.clone(),
                part: None,
                has_files: true,
                ..part.clone()
            },
            places: Vec::new(),
            image,
        });
        whole.places.push(at);
        Some(id)
    }

    /// The latest download of each. The `entries` are in the order of [`super::entries::read`].
    pub(super) fn sum_up(
        self,
        entries: &[NamedDownload],
        sight: &Visibility,
    ) -> Vec<NamedDownload> {
        let mut sums = Vec::new();
        for whole in self.0.into_values() {
            let parts = whole.places.iter().map(|at| &entries[*at]);
            // Another user's private download is a row of its own.
            let (named, nameless): (Vec<_>, Vec<_>) = parts.partition(|it| it.has_name());
            let both = [named, nameless].map(|it| sum(&whole, &latest(it), sight));
            sums.extend(both.into_iter().flatten());
        }
        sums
    }
}

/// The parts of the latest download. A part that was asked for again counts once.
fn latest(mut parts: Vec<&NamedDownload>) -> Vec<&NamedDownload> {
    let (mut began, mut seen) = (None::<u64>, BTreeSet::new());
    parts.retain(
        |NamedDownload {
             record, subject, ..
         }| {
            let times = record.end.as_ref().zip(began);
            if times.is_some_and(|((end, _), began)| end + MAX_GAP_MS < began) {
                return false;
            }
            began = Some(began.unwrap_or(u64::MAX).min(record.began_unix_ms));
            seen.insert(subject.id.clone()) || record.is_range() && record.end.is_none()
        },
    );
    parts
}

fn sum(
    whole: &DownloadGroup<'_>,
    parts: &[&NamedDownload],
    sight: &Visibility,
) -> Option<NamedDownload> {
    let records: Vec<_> = parts.iter().map(|it| &it.record).collect();
    let (mut subject, mut record) = (whole.subject.clone(), Record::sum(&records)?);
    // An engine asks for a few layers at a time. It probably has those that the cache has.
    let image = whole.image.filter(|_| record.end.is_none());
    let is_asked = |task: &TaskId| records.iter().any(|it| it.task == Some(*task));
    let lacking = image.iter().flat_map(|it| &it.members);
    let to_come: Vec<_> = lacking
        .filter(|it| !it.tasks.iter().any(is_asked))
        .collect();
    for layer in &to_come {
        record.length = record.length.map(|it| it.saturating_add(layer.length));
    }
    let is_done = |it: &Record| matches!(it.end, Some((_, Outcome::Done)));
    let count = |counts: &dyn Fn(&Record) -> bool| {
        // A share's parts are not its files.
        let counted = records
            .iter()
            .filter(|it| subject.kind == Kind::Image && counts(it));
        counted.map(|it| it.task).collect::<BTreeSet<_>>().len() as u64
    };
    let mut unfinished = records.iter().filter(|it| !is_done(it));
    let files = FileCounts {
        done: count(&is_done),
        wanted: count(&|_| true) + to_come.len() as u64,
        is_growing: record.end.is_none() && image.is_none(),
        has_packs: false,
        troubled: unfinished
            .find(|it| !it.errors_for(sight.who).is_empty())
            .map(|it| Record::clone(it)),
    };
    (subject.length, subject.files) = (record.length.filter(|_| !files.is_growing), files.wanted);
    let aliases: BTreeSet<_> = parts.iter().flat_map(|it| &it.top_aliases).collect();
    Some(NamedDownload {
        aliases: aliases.into_iter().cloned().collect(),
        files: Some(files),
        ..NamedDownload::new(record, subject, sight)
    })
}
