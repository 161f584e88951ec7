//! Removes a target from this host, except the files that something else needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_api::names::{Audience, Confidential};
use dfnode_api::policy::{Policy, block_rule, plain};
use dfnode_content::Target;
use dfnode_content::catalogue::Catalogue;
use dfnode_content::image::ImageName;
use dfnode_node::Handle;
use dfnode_node::get::{RemoveError, TaskView};
use dfnode_node::internal_api::{IfFull, UnpackError};
use dfnode_node::ops::{OpError, Principal, Removed};
use dfnode_source::hubs::HubPath;
use dfnode_source::share::{self, is_share};
use dfnode_tracker::TaskId;
use url::Url;

use crate::entries::job::AllJobs;

/// A removal that is about to happen.
pub(crate) struct TargetRemoval {
    target: Target,
    /// The files of the shares that the target names.
    of_share: BTreeSet<TaskId>,
    /// The name and the files of each other share.
    other_shares: Vec<(Confidential<String>, Vec<TaskId>)>,
}

impl TargetRemoval {
    /// The record lists the files of a share, and the catalogue all others.
    pub(crate) fn new(jobs: impl Fn() -> AllJobs, target: Target) -> Self {
        let (mut of_share, mut other_shares) = (BTreeSet::new(), Vec::new());
        if let Some(Ok(named)) = target
            .url()
            .map(|url| url.as_str().parse::<share::Target>())
        {
            for job in jobs().values() {
                let Some(share) = &job.spec.share else {
                    continue;
                };
                let tasks = job.files.iter().map(|it| it.task);
                if share.matches(&named) {
                    of_share.extend(tasks);
                } else {
                    other_shares.push((job.name().map(ToString::to_string), tasks.collect()));
                }
            }
        }
        Self {
            target,
            of_share,
            other_shares,
        }
    }

    /// Removes what `who` may see, unless it was asked for after `until_ms`. Also returns the names for which files stay.
    pub(crate) async fn run(
        mut self,
        node: &Handle,
        who: Principal,
        until_ms: u64,
    ) -> Result<(Removed, BTreeSet<String>), OpError> {
        let rule = self.rule(node);
        // The cache's URLs have no endpoint either.
        let is_meant = move |url: &Url| {
            plain(url)
                .parse()
                .is_ok_and(|url| rule.check_url(&url).is_err())
        };
        let packs = node
            .hooks()
            .single_out((who, until_ms), Arc::new(is_meant), IfFull::KeepPack)
            .await?;
        let staying = packs.iter().filter_map(|it| Some((it.pack, it.obstacle?)));
        let staying: BTreeMap<_, _> = staying.collect();
        let packs: BTreeSet<_> = packs.into_iter().map(|it| it.pack).collect();
        let (catalogue, all) = (Catalogue::of(node), node.tasks().await);
        if let Some(place) = default_branch(&self.target)
            && let Some(commit) = catalogue.versions_of(&self.target).await.first()
            && let Ok(url) = place.at(commit, &place.path).url()
        {
            self.target = Target::of_url(&url, false);
        }
        let own = self.find(node, &all, packs.clone()).await;
        let tasks: BTreeSet<_> = own.iter().map(|it| it.task).collect();
        let all_stay = own.iter().all(|task| {
            node.hooks().was_asked_for(task.task, until_ms)
                || node.hooks().store().is_some_and(|it| it.is_held(task.task))
        });
        let mut visible: Vec<_> = own
            .into_iter()
            .filter(|it| Audience::of_task(it).includes(who))
            .collect();
        // Removing a file that is also in a pack would turn that pack's other files into tasks that are not listed here.
        visible.sort_by_key(|it| !packs.contains(&it.task));
        let (mut removed, mut names) = (Removed::default(), BTreeSet::new());
        if !self.is_known_to(&catalogue, who, &visible).await {
            return Ok((removed, names));
        }
        // The target itself may be what is pinned or was asked for, and then must not be forgotten.
        let needed = if all_stay {
            BTreeMap::new()
        } else {
            self.needed(&catalogue, &tasks, &all).await
        };
        // A file can be in several packs, and a task of its own too.
        let (mut gone, mut placeholders) = (BTreeSet::new(), 0);
        for task in &visible {
            if let Some(name) = needed.get(&task.task) {
                removed.needed += 1;
                names.extend(name.show_to(who).cloned());
                continue;
            }
            if staying.contains_key(&task.task) || node.hooks().was_asked_for(task.task, until_ms) {
                removed.in_use += 1;
                continue;
            }
            let files = node.hooks().store().map(|it| it.files_in(task.task));
            match node.hooks().remove(who, task.task).await {
                // The task had only reserved room. If it had a previous version, more than its length would have been
                // freed.
                Ok(bytes) if !task.complete && task.done == 0 && Some(bytes) <= task.length => {
                    placeholders += 1;
                }
                Ok(bytes) => {
                    gone.extend(files.into_iter().flatten());
                    removed.freed_bytes += bytes;
                }
                Err(RemoveError::InUse) => removed.in_use += 1,
                // A previous version goes with its successor.
                Err(RemoveError::NotFound) => {}
                Err(error) => return Err(OpError::failed(error.to_string())),
            }
        }
        // This fails only at the end, because the other files may have freed the room for another try.
        if let Some(full) = staying
            .into_values()
            .find(|it| *it == UnpackError::FullDisk)
        {
            return Err(OpError::failed(RemoveError::from(full).to_string()));
        }
        removed.files = gone.len().try_into().unwrap_or(u32::MAX);
        if removed.files == 0 {
            // Count the placeholders, so that the command does not report that nothing matched the name.
            removed.files = placeholders;
        }
        // A user must not change what a name means for others.
        if removed.in_use == 0 && Audience::OPERATORS.includes(who) && !tasks.is_empty() {
            catalogue.forget(&self.target).await;
        }
        Ok((removed, names))
    }

    /// A policy that blocks exactly the target's URLs.
    fn rule(&self, node: &Handle) -> Policy {
        // The proxy may have cached a store's object under its web URL.
        let url = match &self.target {
            Target::Image(image) => image.url(),
            Target::File(url) | Target::Folder(url) | Target::Model(url) | Target::Share(url) => {
                Some(url.clone())
            }
        };
        // The cache's URLs name no revision.
        let url = url.filter(|url| !url.query_pairs().any(|(name, _)| name == "revision"));
        let rule = url.and_then(|url| block_rule(url.as_str()).ok());
        rule.map_or_default(|rule| node.hooks().policy().with_only(&rule))
    }

    /// The target's tasks among `all`. It has files in these `packs`.
    async fn find<'a>(
        &self,
        node: &Handle,
        all: &'a [TaskView],
        packs: BTreeSet<TaskId>,
    ) -> Vec<&'a TaskView> {
        let mut listed = Catalogue::of(node).tasks_of(&self.target).await;
        listed.extend(packs);
        let named = self.rule(node);
        let is_named = |task: &TaskView, url: Url| {
            // Any member can write a share, and list any task in it.
            is_share(&url) && self.of_share.contains(&task.task) || named.check_url(&url).is_err()
        };
        let mut own = Vec::new();
        for task in all {
            let is_own = listed.contains(&task.task)
                || task.url.parse().is_ok_and(|url| is_named(task, url));
            own.extend(is_own.then_some(task));
            tokio::task::consume_budget().await;
        }
        own
    }

    /// Whether `who` may learn that the target is here. A private image or model can have public files.
    async fn is_known_to(
        &self,
        catalogue: &Catalogue,
        who: Principal,
        visible: &[&TaskView],
    ) -> bool {
        let has_common_files = self.target.url().is_none() || self.target.place().is_some();
        if !has_common_files || Audience::OPERATORS.includes(who) {
            return true;
        }
        let family = self.target.family();
        let mut urls = visible.iter().filter_map(|task| task.url.parse().ok());
        urls.any(|url| family_of(&url) == family)
            || catalogue
                .groups(false)
                .await
                .iter()
                .any(|it| it.family == family && it.audience.includes(who))
    }

    async fn needed(
        &self,
        catalogue: &Catalogue,
        tasks: &BTreeSet<TaskId>,
        all: &[TaskView],
    ) -> BTreeMap<TaskId, Confidential<String>> {
        let mut needed = catalogue.needed_by_others(&self.target, tasks).await;
        if let Some(place) = self.target.place().filter(|it| !it.has_owner()) {
            // No model has this name, so it means all models of that owner.
            let owner = format!("/{}/", place.repository);
            needed.retain(|_, name| !name.for_node().contains(&owner));
        }
        let others: BTreeSet<_> = all
            .iter()
            .map(|it| it.task)
            .filter(|it| !tasks.contains(it))
            .collect();
        for (name, files) in &self.other_shares {
            // A shared folder begins with its list.
            if files.first().is_some_and(|list| others.contains(list)) {
                needed.extend(files.iter().map(|task| (*task, name.clone())));
            }
        }
        needed
    }
}

/// The repository, bucket or server of a cached file.
pub(super) fn family_of(url: &Url) -> String {
    let mut url = url.clone();
    url.set_fragment(None);
    ImageName::of_part(&url).map_or_else(
        || Target::of_url(&url, false).family(),
        |it| it.0.repository(),
    )
}

/// The name under which other hosts look up `target`.
pub(crate) fn name_of(target: &Target) -> String {
    let revision = default_branch(target).map(|it| format!("?revision={}", it.revision));
    target.key() + revision.unwrap_or_default().as_str()
}

/// The target's place, if the target spells out the default branch. The target's key omits that branch, and so would
/// mean all revisions.
fn default_branch(target: &Target) -> Option<HubPath> {
    let (url, place) = (target.url()?, target.place()?);
    let is_typed = url.query_pairs().any(|(name, _)| name == "revision")
        || url.as_str().contains(&format!("{}@", place.repository));
    (is_typed && place.revision == place.hub.default_revision()).then_some(place)
}
