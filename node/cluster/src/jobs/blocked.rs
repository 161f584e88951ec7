//! Finds the block that covers a job or a hold.

use dfnode_api::policy::Policy;
use dfnode_content::Target;
use dfnode_content::catalogue::NameResolution;
use dfnode_node::internal_api::ReplicaName;
use dfnode_node::store::Store;
use dfnode_tracker::TaskId;

use crate::entries::block::{at_source, check_name};
use crate::entries::job::Job;
use crate::entries::share::{block_of_named, check_blocks};

/// Whether a block covers one of these stored files. It serves for a hold whose job is not known.
pub(super) fn is_any_blocked(policy: &Policy, store: &Store, tasks: &[TaskId]) -> bool {
    let mut stored = tasks.iter().filter_map(|task| store.summary(*task));
    policy.has_blocks()
        && stored.any(|file| {
            let url = file.about.url.as_ref().and_then(|url| url.parse().ok());
            file.about
                .digest
                .iter()
                .any(|it| policy.check_digest(it).is_err())
                || url.is_some_and(|url| policy.check_url(&url).is_err())
        })
}

/// The first block of a job's names or files, in words.
pub(super) fn first_block(policy: &Policy, job: &Job) -> Option<String> {
    if let Some(Err(blocked)) = job.spec.share.as_ref().map(|it| check_blocks(policy, it)) {
        return Some(blocked.to_string());
    }
    let mut files = job.files.iter().filter(|_| policy.has_blocks());
    let blocked = files.find_map(|file| {
        let by_digest = match &file.name {
            ReplicaName::Content(digest) => policy.check_digest(digest).err(),
            ReplicaName::Task(_) => None,
        };
        by_digest.or_else(|| policy.check_url(&file.url.parse().ok()?).err())
    });
    // The URLs of its files name no tag, revision or endpoint.
    let by_name = |it: &NameResolution| {
        check_name(policy, &it.name, &it.source).err().or_else(|| {
            let folder = it
                .name
                .parse::<Target>()
                .ok()
                .filter(|_| !it.source.is_empty())?
                .stored_url();
            let mut own = job
                .files
                .iter()
                .filter(|file| file.url.starts_with(&folder));
            own.find_map(|file| {
                let mut url = at_source(file.url.parse().ok()?, &it.source);
                url.set_fragment(None);
                policy.check_commit(&url, it.version.as_deref()).err()
            })
        })
    };
    let mut names = job.feed.resolved.iter().filter(|_| policy.has_blocks());
    let blocked = blocked.or_else(|| names.find_map(by_name));
    let blocked = blocked.or_else(|| block_of_named(policy, &job.spec));
    blocked.map(|blocked| blocked.to_string())
}
