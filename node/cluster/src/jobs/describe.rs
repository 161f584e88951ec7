//! Says what the names of a new job stand for, so that its hosts can enter them in their catalogues.

use std::collections::BTreeSet;

use dfnode_content::catalogue::{Catalogue, Resolved};
use dfnode_content::{File, Target};
use dfnode_node::get::Caller;
use dfnode_source::hubs::Place;

use super::Jobs;
use super::request::StartJob;
use super::resolve::fetch;

/// The limit on what a job's feed says about its names. Hosts list the files of further names by their URLs.
const MAX_RESOLVED_BYTES: usize = 8 * 1024;

/// What the names of a new job stand for, given its `files`.
pub(super) async fn describe(
    jobs: &Jobs,
    caller: Caller,
    request: &StartJob,
    files: &[File],
) -> Vec<Resolved> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for name in &request.names {
        all.extend(Box::pin(describe_one(jobs, caller, request, name, files)).await);
    }
    all.retain(|it| {
        bytes += serde_json::to_string(it).map_or(0, |text| text.len() + 1);
        bytes <= MAX_RESOLVED_BYTES
    });
    all
}

async fn describe_one(
    jobs: &Jobs,
    caller: Caller,
    request: &StartJob,
    name: &str,
    files: &[File],
) -> Option<Resolved> {
    let target: Target = name.parse().ok()?;
    let Some(url) = target.url() else {
        let name = target.key();
        let named = files
            .iter()
            .find_map(|it| it.part().filter(|_| it.name() == name))?;
        let version = Some(named.digest.to_string());
        return Some(Resolved {
            name,
            version,
            ..Resolved::default()
        });
    };
    let fetch = jobs
        .cx
        .node
        .hooks()
        .as_sent(caller.uid, fetch(request, name, url))
        .await?;
    let target = Target::of_url(&fetch.url, request.recursive);
    let mut resolved = Catalogue::describe(&target, &fetch);
    resolved.is_filtered = !request.include.is_empty() || !request.exclude.is_empty();
    let Some(place) = target.place() else {
        return matches!(target, Target::Folder(_)).then_some(resolved);
    };
    let places = files.iter().filter_map(|it| Place::of(&it.entry.url)?.ok());
    let own = places.filter(|it| it.name() == place.name() && it.path.starts_with(&place.path));
    let mut revisions: BTreeSet<_> = own.map(|it| it.revision).collect();
    // The job's list would not say which of several revisions a file belongs to.
    resolved.version = Some(revisions.pop_first().filter(|_| revisions.is_empty())?);
    Some(resolved)
}
