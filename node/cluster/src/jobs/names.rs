//! Finds the jobs that a name means, however it is spelled.

use std::cmp::Reverse;
use std::sync::Arc;

use dfnode_content::Target;

use super::Jobs;
use crate::entries::job::Job;
use crate::error::printable;

/// How a name relates to a job, the closest first. A name means only its closest jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    Same,
    /// It lacks what a flag or the hub has added: a revision, an owner, or the final slash.
    AsTyped,
    /// It has the digest or commit that the job's tag or branch stood for.
    SameVersion,
    /// One is a part of the other, or they are different versions. Only errors mention such a job.
    Near,
}

/// A name that a command was given.
pub(super) struct Wanted {
    pub(super) target: Target,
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

/// What all versions of a name have in common.
pub(crate) fn without_version(name: &str) -> String {
    let name = name
        .parse()
        .map_or_else(|_| name.to_owned(), |it| split(&it).0);
    name.trim_end_matches('/').to_owned()
}

impl Wanted {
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
        let is_typed = job.spec.typed.contains(&wanted) && !self.has_revision();
        let typed = is_typed.then_some(Relation::AsTyped);
        job.spec.names.iter().filter_map(of_name).chain(typed).min()
    }

    fn by_version(&self, job: &Job, name: &str) -> Option<Relation> {
        let ((own, asked), (other, _)) = (split(&self.target), split(&name.parse().ok()?));
        if own != other {
            let covers =
                |folder: &str, part: &str| folder.ends_with('/') && part.starts_with(folder);
            return (covers(&own, &other) || covers(&other, &own)).then_some(Relation::Near);
        }
        let is_same = job
            .feed
            .resolved
            .iter()
            .any(|it| it.name == name && it.version == asked);
        Some(if is_same {
            Relation::SameVersion
        } else {
            Relation::Near
        })
    }

    /// Whether a revision was written out. The key omits the default one.
    fn has_revision(&self) -> bool {
        let url = self.target.url().filter(|_| self.target.place().is_some());
        url.is_some_and(|it| {
            it.path().contains('@') || it.query_pairs().any(|it| it.0 == "revision")
        })
    }
}

/// The jobs with this id, or that were started with this name, the newest first.
pub(super) fn named(jobs: &Jobs, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse() {
        return Vec::from_iter(jobs.get(id));
    }
    let found = text
        .parse()
        .map(|target| Wanted { target }.closest(jobs, Relation::AsTyped, |_| true));
    found.unwrap_or_default()
}
