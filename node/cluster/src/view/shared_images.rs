//! Lists the shared images of which this host has parts, under the names that engines know.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dfnode_node::get::TaskView;
use dfnode_source::share::Target;
use dfnode_tracker::TaskId;
use dfnode_view::content::{File, Kind, Version};

use crate::entries::job::Job;
use crate::entries::share::Share;

/// The files of their rows, and the tasks that those stand for. `shares` has the newest first.
pub(super) fn files(
    shares: &[(Arc<Job>, Share)],
    cached: &BTreeMap<TaskId, &TaskView>,
    pinned: &BTreeSet<TaskId>,
) -> (Vec<File>, BTreeSet<TaskId>) {
    let (mut tags, mut images) = (BTreeSet::new(), Vec::new());
    for (job, share) in shares {
        let names = share.name.clone().zip(share.label.clone());
        let names = names.and_then(|(name, label)| {
            let tag = Target::Name(name.clone()).image()?;
            Some((tag, Target::Labelled(name, label).image()?))
        });
        if let Some((tag, exact)) = names {
            let tag = tags.insert(tag.clone()).then_some(tag);
            images.push((job, share, tag, exact));
        }
    }
    // A layer that this host has for one image does not make it a holder of every other with that layer.
    let has_list = |job: &Job| {
        job.files
            .first()
            .is_some_and(|it| cached.contains_key(&it.task))
    };
    images.sort_by_key(|(job, ..)| !has_list(job));
    let (mut files, mut listed) = (Vec::new(), BTreeSet::new());
    for (job, share, tag, exact) in images {
        let parts = || {
            job.files
                .iter()
                .filter_map(|it| Some((it, *cached.get(&it.task)?)))
        };
        if !has_list(job) && parts().all(|(it, _)| listed.contains(&it.task)) {
            continue;
        }
        listed.extend(parts().map(|(it, _)| it.task));
        let is_whole = parts().filter(|it| it.1.complete).count() == job.files.len();
        let version = Arc::new(Version::new(exact.as_str().into(), share.created));
        let of_share = Target::Address(share.address).url().to_string();
        let urls = job.spec.names.iter().filter(|it| **it != of_share);
        let aliases = urls.chain([&exact]).map(|it| it.as_str().into());
        let aliases: Vec<_> = aliases.collect();
        let contents = parts().filter(|(it, _)| it.task != share.address.task());
        files.extend(contents.map(|(part, task)| File {
            group: tag.as_deref().unwrap_or(&exact).into(),
            aliases: aliases.clone(),
            version: tag.is_some().then(|| Arc::clone(&version)),
            kind: Kind::Image,
            name: part.url.as_str().into(),
            variant: None,
            bytes: part.length,
            count: 1,
            is_complete: task.complete,
            is_pinned: pinned.contains(&part.task),
            is_group_whole: Some(is_whole),
            last_used_unix_ms: task.last_used_unix_ms,
            is_private: false,
        }));
    }
    (files, listed)
}
