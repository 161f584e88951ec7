//! Finds the cached files that the blocks cover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_api::policy::{Blocked, Policy};
use dfnode_content::Target;
use dfnode_content::catalogue::NamedVersion;
use dfnode_node::store::TaskSummary;
use dfnode_source::share::is_share;
use dfnode_tracker::TaskId;
use url::Url;

use super::target_removal::family_of;
use crate::entries::block::check_name;
use crate::entries::job::AllJobs;
use crate::entries::share::{block_of_named, check_blocks};

/// What one block covers on this host.
#[derive(Debug, Default)]
pub(super) struct BlockedFiles {
    /// The files to remove.
    pub(super) tasks: BTreeSet<TaskId>,
    /// The number of files that stay, because something that is not blocked needs them.
    pub(super) needed: u32,
    /// The digests of its manifests.
    pub(super) versions: BTreeSet<String>,
    /// The endpoints from which its files came.
    pub(super) sources: BTreeSet<String>,
}

/// The images, models, folders and shares, sorted into blocked and allowed.
#[derive(Default)]
struct Sweep<'a> {
    covered: BTreeMap<Arc<str>, BlockedFiles>,
    blocked: BTreeMap<TaskId, Blocked>,
    /// The repositories that need each task.
    allowed: BTreeMap<TaskId, BTreeSet<&'a str>>,
}

/// Returns what each rule covers. A file whose own digest is blocked goes even if something else needs it.
pub(super) fn find(
    policy: &Policy,
    stored: &[TaskSummary],
    groups: &[NamedVersion],
    jobs: &AllJobs,
) -> BTreeMap<Arc<str>, BlockedFiles> {
    let (mut sweep, mut of_shares) = (Sweep::default(), Sweep::default());
    for group in groups {
        sweep.add_group(policy, group);
    }
    for job in jobs.values() {
        if let Some(share) = &job.spec.share {
            let tasks = job.files.iter().map(|it| it.task);
            of_shares.add(tasks, check_blocks(policy, share).err().as_ref(), "");
        } else if let Some(block) = block_of_named(policy, &job.spec) {
            of_shares.add(job.files.iter().map(|it| it.task), Some(&block), "");
        }
    }
    for task in stored {
        let url = task.about.url.as_ref().and_then(|url| url.parse().ok());
        // Any member can write a share, and list any task in it.
        let known = if url.as_ref().is_some_and(is_share) {
            &of_shares
        } else {
            &sweep
        };
        if let Some((block, is_needed)) = known.judge(policy, task, url.as_ref()) {
            let covered = sweep.covered.entry(block.rule).or_default();
            covered.needed += u32::from(is_needed);
            covered.tasks.extend((!is_needed).then_some(task.task));
        }
    }
    sweep.covered
}

impl<'a> Sweep<'a> {
    fn add_group(&mut self, policy: &Policy, group: &'a NamedVersion) {
        let check = |name: &str| check_name(policy, name, &group.source).err();
        let whole = check(&group.name).or_else(|| check(&group.exact_name));
        let (is_image, mut block) = (matches!(group.target, Target::Image(_)), None);
        for member in &group.members {
            // The layers of a platform follow its manifest.
            if member.is_manifest || !is_image {
                let exact = || check(&member.name.replacen(&group.name, &group.exact_name, 1));
                block = whole.clone().or_else(|| check(&member.name));
                block = block.or_else(|| (group.name != group.exact_name).then(exact)?);
            }
            if let Some(block) = &block {
                let covered = self.covered.entry(Arc::clone(&block.rule)).or_default();
                let digest = member.name.rsplit_once('@').filter(|_| member.is_manifest);
                covered.versions.extend(digest.map(|(_, it)| it.to_owned()));
                covered.sources.insert(group.source.clone());
            }
            self.add(member.tasks.iter().copied(), block.as_ref(), &group.family);
        }
    }

    fn add(
        &mut self,
        tasks: impl Iterator<Item = TaskId>,
        block: Option<&Blocked>,
        family: &'a str,
    ) {
        for task in tasks {
            if let Some(block) = block {
                self.blocked.insert(task, block.clone());
            } else {
                self.allowed.entry(task).or_default().insert(family);
            }
        }
    }

    /// The block of a task, and whether something else needs it.
    fn judge(
        &self,
        policy: &Policy,
        task: &TaskSummary,
        url: Option<&Url>,
    ) -> Option<(Blocked, bool)> {
        let mut digests = task.about.digest.iter().chain(&task.meta.digest);
        if let Some(block) = digests.find_map(|it| policy.check_digest(it).err()) {
            return Some((block, false));
        }
        let mut users = self.allowed.get(&task.task).into_iter().flatten();
        let Some((url, Err(block))) = url.map(|url| (url, policy.check_url(url))) else {
            return Some((
                self.blocked.get(&task.task)?.clone(),
                users.next().is_some(),
            ));
        };
        // The task's own repository would ask for it by the blocked URL.
        let own = family_of(url);
        Some((block, !is_share(url) && users.any(|it| *it != own)))
    }
}
