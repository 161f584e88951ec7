//! Finds the jobs that a name means, however it is spelled, and says which pins are the same.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use dfnode_content::Target;
use dfnode_content::catalogue::NameResolution;
use dfnode_node::get::Fetch;

use super::Jobs;
use super::creation::variant_hashes;
use crate::entries::job::{AllJobs, ContentVariant, Job, Spec};
use crate::error::printable;

/// How a name relates to a job, the closest first. A name means only its closest jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NameMatch {
    Same,
    /// It lacks what a flag or the hub has added: an endpoint, an owner, or the final slash.
    AsTyped,
    /// It lacks what selects the job's content: a query, a revision or a header. By itself it means other content.
    Broader,
    /// It has the digest or commit that the job's tag or branch stood for.
    SameVersion,
    /// One is a part of the other, or they are different versions. Only errors mention such a job.
    Near,
}

/// A name that a command was given.
pub(super) struct JobSelector {
    pub(super) target: Target,
    variant: ContentVariant,
}

/// The one spelling of a job's name. Released members write names as they were typed.
pub(super) fn key(name: &str) -> String {
    printable(
        &name
            .parse()
            .map_or_else(|_| name.to_owned(), |it: Target| it.key()),
    )
}

/// Whether a new job replaces an old one: both are pins that were made by hand, of the same names, filters and hosts.
///
/// The number of copies is no part of a pin's identity, so pinning again can change it.
pub(super) fn replaces(new: &Spec, old: &Spec) -> bool {
    is_alike(new, old) && new.filters == old.filters && new.hosts.names == old.hosts.names
}

/// Whether a new pin repeats one of a release up to 0.3.0, which has not recorded its filters. That is so if the new filters
/// select exactly the old pin's files, in any version. `urls` are the plain URLs of the new pin's files.
pub(super) fn repeats_released(
    new: &Spec,
    resolved: &[NameResolution],
    urls: impl ExactSizeIterator<Item = String>,
    old: &Job,
) -> bool {
    let is_released = old.is_listed && !old.feed.keeps_versions && old.spec.filters.is_empty();
    if !is_released || !is_alike(new, &old.spec) || new.hosts.names != old.spec.hosts.names {
        return false;
    }
    // Release 0.3.0 has noted whether there were patterns.
    let has_patterns = |names: &[NameResolution]| names.iter().any(|it| it.is_filtered);
    if !old.feed.resolved.is_empty() && has_patterns(&old.feed.resolved) != has_patterns(resolved) {
        return false;
    }
    let mut listed = BTreeSet::new();
    for file in &old.files {
        let url = file.url.split(['?', '#']).next().unwrap_or_default();
        listed.insert(url.to_owned());
    }
    // A list names files of equal content only once.
    old.feed.files == urls.len() && listed == urls.collect::<BTreeSet<_>>()
}

/// Names the oldest pin that a new one might be expected to replace, besides those that it has `replaced`.
pub(super) fn staying_beside(new: &Spec, replaced: &[u32], all: &AllJobs) -> Option<String> {
    let staying = all
        .values()
        .filter(|old| is_alike(new, &old.spec) && !replaces(new, &old.spec))
        .filter(|old| !replaced.contains(&old.id));
    let id = staying.min_by_key(|old| old.spec.created)?.id;
    Some(format!(
        "pin {id} of the same names stays, because it was recorded with other filters or hosts; `dfnode unpin {id}` ends it"
    ))
}

/// Whether two pins that were made by hand differ at most in their filters and host names.
fn is_alike(new: &Spec, old: &Spec) -> bool {
    let is_by_hand = |pin: &Spec| pin.is_pin && pin.share.is_none() && pin.wish.is_none();
    let names = |pin: &Spec| {
        let mut names = BTreeSet::new();
        for (name, variant) in pin.with_variants() {
            let mut variant = variant.cloned().unwrap_or_default();
            // Release 2059bc71 has not noted the endpoint, which usually comes from the environment.
            if old.variants.is_empty() {
                variant.endpoint.clear();
            }
            names.insert((key(name), variant));
        }
        names
    };
    is_by_hand(new)
        && is_by_hand(old)
        && names(new) == names(old)
        && new.hosts.labels == old.hosts.labels
        && new.hosts.zone == old.hosts.zone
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

impl JobSelector {
    pub(super) async fn new(jobs: &Jobs, target: Target) -> Self {
        let mut request = None;
        if let Some(url) = target.url() {
            request = Some(Fetch::new(jobs.cx.node.hooks().normalized(url).await));
        }
        let variant = variant_hashes::of(&target, request.as_ref());
        Self { target, variant }
    }

    /// The closest of the jobs that `takes` accepts, the newest first, unless they are further than `limit`.
    pub(super) fn closest(
        &self,
        jobs: &Jobs,
        limit: NameMatch,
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

    fn relation(&self, job: &Job) -> Option<NameMatch> {
        if job.spec.share.is_some() && !matches!(self.target, Target::Share(_)) {
            return None;
        }
        let wanted = printable(&self.target.key());
        let of_name = |name: &String| match key(name) {
            key if key == wanted => Some(NameMatch::Same),
            key if key.trim_end_matches('/') == wanted.trim_end_matches('/') => {
                Some(NameMatch::AsTyped)
            }
            _ => self.by_version(job, name),
        };
        let is_typed = job.spec.typed.contains(&wanted) && !self.has_revision();
        let has_other_revision = |name: &String| {
            let place = name.parse().ok().and_then(|it: Target| it.place());
            place.is_some_and(|it| it.revision != it.hub.default_revision())
        };
        let typed = is_typed.then(|| {
            if job.spec.names.iter().any(has_other_revision) {
                NameMatch::Broader
            } else {
                NameMatch::AsTyped
            }
        });
        let related = job.spec.with_variants().filter_map(|(name, variant)| {
            let by_name = of_name(name).into_iter().chain(typed).min()?;
            Some(by_name.max(self.by_variant(variant)))
        });
        related.min()
    }

    /// The closest relation that this name can have to a job's name with the variant `other`.
    fn by_variant(&self, other: Option<&ContentVariant>) -> NameMatch {
        let own = &self.variant;
        let Some(other) = other else {
            // Release 2059bc71 has not noted the query, so only the plain name or the id means its job.
            return if own.rest.is_empty() {
                NameMatch::Same
            } else {
                NameMatch::Near
            };
        };
        let names_endpoint = self
            .target
            .url()
            .and_then(variant_hashes::endpoint_of)
            .is_some();
        let (same_rest, same_endpoint) = (own.rest == other.rest, own.endpoint == other.endpoint);
        if !same_rest && !own.rest.is_empty() || !same_endpoint && names_endpoint {
            NameMatch::Near
        } else if !same_rest || own.request != other.request {
            NameMatch::Broader
        } else if same_endpoint {
            NameMatch::Same
        } else {
            NameMatch::AsTyped
        }
    }

    fn by_version(&self, job: &Job, name: &str) -> Option<NameMatch> {
        let ((own, asked), (other, _)) = (split(&self.target), split(&name.parse().ok()?));
        if own != other {
            let covers =
                |folder: &str, part: &str| folder.ends_with('/') && part.starts_with(folder);
            return (covers(&own, &other) || covers(&other, &own)).then_some(NameMatch::Near);
        }
        let is_same = job
            .feed
            .resolved
            .iter()
            .any(|it| it.name == name && it.version == asked);
        Some(if is_same {
            NameMatch::SameVersion
        } else {
            NameMatch::Near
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
pub(super) async fn named(jobs: &Jobs, text: &str) -> Vec<Arc<Job>> {
    if let Ok(id) = text.parse() {
        return Vec::from_iter(jobs.get(id));
    }
    let Ok(target) = text.parse() else {
        return Vec::new();
    };
    let wanted = JobSelector::new(jobs, target).await;
    wanted.closest(jobs, NameMatch::AsTyped, |_| true)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::entries::job::File;

    fn pin(mut fields: Value) -> Spec {
        fields["names"] = json!(["s3://b/k"]);
        fields["is_pin"] = true.into();
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn a_pin_replaces_only_its_like() {
        let plain = pin(json!({}));
        let changed = |change: fn(&mut Spec)| {
            let mut spec = plain.clone();
            change(&mut spec);
            spec
        };
        for (other, expected) in [
            (pin(json!({"hosts": {"count": 7}})), true),
            (pin(json!({"hosts": {"zone": "z"}})), false),
            (pin(json!({"hosts": {"names": ["a"]}})), false),
            (pin(json!({"filters": "--include a"})), false),
            (pin(json!({"wish": "1"})), false),
            (changed(|it| it.is_pin = false), false),
            (changed(|it| it.names.clear()), false),
            (
                changed(|it| it.share = Job::example(1, true, 1, 1).shared().spec.share),
                false,
            ),
        ] {
            assert_eq!(replaces(&plain, &other), expected, "{other:?}");
            assert_eq!(replaces(&other, &plain), expected, "{other:?}");
        }
    }

    #[test]
    fn a_released_pin_is_repeated_only_by_filters_that_select_its_files() {
        let new = pin(json!({"filters": "--include *"}));
        let resolved = [NameResolution {
            is_filtered: true,
            ..NameResolution::default()
        }];
        let repeats = |paths: &str, change: fn(&mut Job)| {
            let mut old = Job::example(1, true, 1, 1);
            let any = old.files.first().unwrap().clone();
            let file =
                |url: &str| File::new(any.name.clone(), any.version, 1, url.to_owned(), None);
            old.files = vec![file("s3://b/k/a#public"), file("s3://b/k/b")].into();
            old.spec = pin(json!({}));
            old.feed.files = 2;
            change(&mut old);
            let paths: Vec<_> = paths.split(' ').collect();
            let urls = paths.iter().map(|path| format!("s3://b/k/{path}"));
            repeats_released(&new, &resolved, urls, &old)
        };
        assert!(repeats("b a", |_| {}));
        for paths in ["a", "a c", "a b c"] {
            assert!(!repeats(paths, |_| {}), "{paths}");
        }
        assert!(!repeats("a b", |old| old.feed.keeps_versions = true));
        assert!(!repeats("a b", |old| old.is_listed = false));
        assert!(!repeats("a b", |old| old.feed.files = 3));
        assert!(!repeats("a b", |old| old.spec.wish = Some("1".into())));
        assert!(!repeats("a b", |old| {
            old.spec.hosts.names.insert("h".into());
        }));
        assert!(!repeats("a b", |old| {
            old.feed.resolved.push(NameResolution::default());
        }));
    }

    #[test]
    fn a_pin_replaces_only_its_variant() {
        for (new, old, expected) in [
            (json!([{"rest": "1"}]), json!([{"rest": "1"}]), true),
            (json!([{"rest": "1"}]), json!([{"rest": "2"}]), false),
            (
                json!([{"endpoint": "1"}]),
                json!([{"endpoint": "2"}]),
                false,
            ),
            (json!([{"request": "1"}]), json!([{}]), false),
            (json!([{"endpoint": "1"}]), json!([]), true),
            (json!([{"rest": "1"}]), json!([]), false),
        ] {
            let [new, old] = [new, old].map(|it| pin(json!({"variants": it})));
            assert_eq!(replaces(&new, &old), expected, "{new:?} {old:?}");
        }
    }

    #[test]
    fn no_query_means_a_pin_of_unknown_query() {
        for (name, query) in [("http://h/f", "?x"), ("s3://b/k", "?versionId=1")] {
            let mut job = Job::example(1, true, 1, 1);
            job.spec.names = vec![name.to_owned()];
            for (query, expected) in [("", NameMatch::Same), (query, NameMatch::Near)] {
                let target: Target = format!("{name}{query}").parse().unwrap();
                let request = target.url().cloned().map(Fetch::new);
                let variant = variant_hashes::of(&target, request.as_ref());
                assert_eq!(
                    JobSelector { target, variant }.relation(&job),
                    Some(expected)
                );
            }
        }
    }
}
