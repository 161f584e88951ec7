//! Finds the jobs that a name means, however it is spelled.

use std::cmp::Reverse;
use std::sync::Arc;

use dfnode_content::Target;
use dfnode_content::catalogue::Catalogue;

use super::Jobs;
use crate::entries::job::Job;
use crate::error::printable;

/// How a name relates to a job, the closest first. A name means only its closest jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    Same,
    /// It lacks what a flag or the hub has added: a revision, an owner, or the final slash.
    AsTyped,
    /// One is a tag or a branch, and the other its digest or commit.
    SameVersion,
    /// It is a model without a revision, and the job has one.
    AnyRevision,
    /// One is a part of the other, or they are different versions. Only errors mention such a job.
    Near,
}

/// A name that a command was given.
pub(super) struct Wanted {
    target: Target,
    /// The digest or commit that it stands for, as far as this host knows.
    version: Option<String>,
}

/// The one spelling of a job's name. Released members write names as they were typed.
pub(super) fn key(name: &str) -> String {
    printable(
        &name
            .parse()
            .map_or_else(|_| name.to_owned(), |it: Target| it.key()),
    )
}

/// Splits a target into its name without a version, and its tag, digest or revision.
fn split(target: &Target) -> (String, Option<String>) {
    match target {
        Target::Image(image) => (image.repository(), Some(image.reference().to_owned())),
        Target::File(_) | Target::Folder(_) | Target::Model(_) | Target::Share(_) => {
            (target.stored_url(), target.place().map(|it| it.revision))
        }
    }
}

impl Wanted {
    pub(super) const fn as_spelled(target: Target) -> Self {
        Self {
            target,
            version: None,
        }
    }

    /// Adds what this host knows about the name.
    pub(super) async fn completed(jobs: &Jobs, mut target: Target) -> Self {
        if let Some(url) = target.url() {
            target = Target::of_url(&jobs.cx.node.hooks().with_owner(url).await, false);
        }
        let versions = Catalogue::of(&jobs.cx.node).versions_of(&target).await;
        Self {
            target,
            version: versions.into_iter().next(),
        }
    }

    /// The closest of the jobs that `takes` accepts, the newest first, unless they are further than `limit`.
    pub(super) fn closest(
        &self,
        jobs: &Jobs,
        limit: Relation,
        takes: impl Fn(&Job) -> bool,
    ) -> Vec<Arc<Job>> {
        let all = jobs.all();
        let related = all.values().filter(|job| takes(job));
        let mut related: Vec<_> = related
            .filter_map(|job| Some((self.relation(job)?, job)))
            .collect();
        related.sort_by_key(|(relation, job)| (*relation, Reverse(job.spec.created)));
        let best = related.first().map_or(limit, |it| it.0.min(limit));
        related
            .iter()
            .filter(|it| it.0 == best)
            .map(|it| Arc::clone(it.1))
            .collect()
    }

    fn relation(&self, job: &Job) -> Option<Relation> {
        if job.spec.share.is_some() && !matches!(self.target, Target::Share(_)) {
            return None;
        }
        let wanted = printable(&self.target.key());
        let of_name = |name: &String| match key(name) {
            key if key == wanted => Some(Relation::Same),
            key if key.trim_end_matches('/') == wanted.trim_end_matches('/') => {
                Some(Relation::AsTyped)
            }
            _ => self.by_version(job, name),
        };
        let typed = job
            .spec
            .typed
            .contains(&wanted)
            .then_some(Relation::AsTyped);
        job.spec.names.iter().filter_map(of_name).chain(typed).min()
    }

    fn by_version(&self, job: &Job, name: &str) -> Option<Relation> {
        let ((own, asked), (other, pinned)) = (split(&self.target), split(&name.parse().ok()?));
        if own != other {
            let covers =
                |folder: &str, part: &str| folder.ends_with('/') && part.starts_with(folder);
            return (covers(&own, &other) || covers(&other, &own)).then_some(Relation::Near);
        }
        let mut resolved = job.feed.resolved.iter();
        let is_plain = self
            .target
            .place()
            .is_some_and(|it| it.revision == it.hub.default_revision());
        Some(
            if pinned == self.version || resolved.any(|it| it.name == name && it.version == asked) {
                Relation::SameVersion
            } else if is_plain {
                Relation::AnyRevision
            } else {
                Relation::Near
            },
        )
    }
}

/// The jobs with this id, or that were started with this name, the newest first.
pub(super) fn named(jobs: &Jobs, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse() {
        return Vec::from_iter(jobs.get(id));
    }
    let found = text
        .parse()
        .map(|it| Wanted::as_spelled(it).closest(jobs, Relation::AsTyped, |_| true));
    found.unwrap_or_default()
}
