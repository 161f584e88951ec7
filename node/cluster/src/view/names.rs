//! Finds the images, models, folders and shares that a task belongs to, and names a file that belongs to none.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_api::names::Audience;
use dfnode_content::Target;
use dfnode_content::catalogue::{Catalogue, NamedVersion};
use dfnode_content::image::ImageName;
use dfnode_content::registry::tasks_at;
use dfnode_source::is_web;
use dfnode_source::shared_image_names::shown;
use dfnode_tracker::TaskId;
use dfnode_view::content::Kind;
use url::{Position, Url};

use crate::jobs::{Jobs, enter_jobs};

pub(super) const fn kind_of(target: &Target) -> Kind {
    match target {
        Target::Image(_) => Kind::Image,
        Target::Model(_) => Kind::Model,
        Target::Share(_) => Kind::Share,
        // The key of a web server's folder is also that of its page.
        Target::Folder(_) | Target::File(_) => Kind::Folder,
    }
}

/// What the URL of a task or a download says by itself.
#[derive(Debug, Clone)]
pub(super) struct ParsedUrl {
    /// It has no login and no query.
    url: Url,
    pub(super) has_query: bool,
    /// The manifest or layer that it is, and whether it is a manifest.
    pub(super) part: Option<(ImageName, bool)>,
}

impl ParsedUrl {
    pub(super) fn of(url: &str, task: Option<TaskId>) -> Option<Self> {
        let mut url: Url = url.parse().ok()?;
        let has_query = url.query().is_some() && is_web(&url);
        url.set_query(None);
        url.set_fragment(None);
        // `get` treats the URL of a layer as that of any file.
        let is_part = tasks_at(&url)
            .zip(task)
            .is_some_and(|(tasks, task)| tasks.contains(&task));
        let part = ImageName::of_part(&url).filter(|_| is_part);
        Some(Self {
            url,
            has_query,
            part,
        })
    }

    fn target(&self) -> Target {
        let part = self.part.clone();
        part.map_or_else(
            || Target::of_url(&self.url, false),
            |(name, _)| Target::Image(name),
        )
    }

    /// The name of the file.
    pub(super) fn name(&self) -> String {
        format!(
            "{}{}",
            self.target(),
            if self.has_query && self.part.is_none() {
                "?…"
            } else {
                ""
            }
        )
    }

    /// Its repository, bucket or server.
    pub(super) fn family(&self) -> String {
        self.target().family()
    }

    /// The source's name. That of a private bucket or repository is private too.
    pub(super) fn server(&self, is_private: bool) -> String {
        let (scheme, host) = (
            self.url.scheme(),
            &self.url[Position::BeforeHost..Position::AfterPort],
        );
        if is_web(&self.url) {
            host.to_owned()
        } else if is_private {
            format!("a private {scheme}:// source")
        } else {
            format!("{scheme}://{host}")
        }
    }

    /// The row of a file that the catalogue does not know. A repository's bare name would mean its tag `latest`.
    pub(super) fn group(&self) -> (String, Kind) {
        let above = |path| self.url.join(path).map_or_default(String::from);
        match self.target() {
            Target::Image(_) => (above(".."), Kind::Image),
            Target::Share(_) => (self.name(), Kind::Share),
            target if target.place().is_some() => (target.family(), Kind::Model),
            Target::File(_) | Target::Folder(_) | Target::Model(_) => (above("."), Kind::Folder),
        }
    }
}

/// The shares of each task. The record has them, because they have no source that could be resolved.
pub(super) fn shares(jobs: &Jobs) -> BTreeMap<TaskId, BTreeSet<String>> {
    let mut shares = BTreeMap::<_, BTreeSet<_>>::new();
    for job in jobs.all().values() {
        // A list does not say which of a job's names a file came with, and a share's address may be secret.
        let name = job
            .spec
            .names
            .first()
            .filter(|_| job.spec.share.is_some() || job.spec.names.len() == 1);
        if let Some(name) = name.filter(|name| matches!(name.parse(), Ok(Target::Share(_)))) {
            for file in &job.files {
                shares.entry(file.task).or_default().insert(shown(name));
            }
        }
    }
    shares
}

/// The catalogue's groups, once it has all jobs.
pub(super) async fn groups(jobs: &Jobs, with_folders: bool) -> Vec<NamedVersion> {
    enter_jobs(jobs).await;
    Catalogue::of(&jobs.cx.node).groups(with_folders).await
}

/// The images, models and shares of each task.
#[derive(Debug, Default)]
pub(super) struct NamesByTask {
    groups: Vec<NamedVersion>,
    /// Each task with the position of a group.
    members: BTreeSet<(TaskId, usize)>,
    pub(super) shares: BTreeMap<TaskId, BTreeSet<String>>,
}

impl NamesByTask {
    /// Returns the number of entries too.
    pub(super) async fn read(jobs: &Jobs) -> (Self, usize) {
        let (mut groups, mut members, shares) =
            (groups(jobs, false).await, BTreeSet::new(), shares(jobs));
        for (at, group) in groups.iter_mut().enumerate() {
            for member in &mut group.members {
                // A layer that has failed or not begun is not cached.
                let digest = member.name.rsplit('@').next();
                let digest = digest.and_then(|it| it.parse().ok());
                member.tasks.extend(digest.as_ref().map(TaskId::of_digest));
                members.extend(member.tasks.iter().map(|task| (*task, at)));
            }
            let is_image = kind_of(&group.target) == Kind::Image;
            group.members.retain(|it| is_image && !it.is_whole);
            group.members.shrink_to_fit();
        }
        let length = members.len() + shares.len();
        (
            Self {
                groups,
                members,
                shares,
            },
            length,
        )
    }

    /// The groups of a task in the repository of `address`. Their only members are the layers that the cache lacks.
    pub(super) fn groups_of(&self, task: TaskId, address: &ParsedUrl) -> Vec<&NamedVersion> {
        let (places, family) = (
            self.members.range((task, 0)..=(task, usize::MAX)),
            address.family(),
        );
        places
            .map(|(_, at)| &self.groups[*at])
            .filter(|it| it.family == family)
            .collect()
    }
}

/// Whether a group is an image whose repository needs no login. Engines send a token even for such an image.
pub(super) fn is_public_image(group: &NamedVersion) -> bool {
    kind_of(&group.target) == Kind::Image && group.audience == Audience::Everybody
}

#[cfg(test)]
mod tests {
    use dfnode_source::ContentName;
    use dfnode_tracker::Digest;

    use super::*;

    #[test]
    fn a_url_names_its_group() {
        let of = |url| ParsedUrl::of(url, None).unwrap();
        for (url, group, kind) in [
            (
                "https://h/iso/a.iso?%E2%80%A6",
                "https://h/iso/",
                Kind::Folder,
            ),
            ("hf://acme/llm/onnx/a.bin?…", "hf://acme/llm", Kind::Model),
            (
                "hf://datasets/acme/text/a",
                "hf://datasets/acme/text",
                Kind::Model,
            ),
            ("dfnode://blake3/ab", "dfnode://blake3/ab", Kind::Share),
        ] {
            assert_eq!(of(url).group(), (group.to_owned(), kind));
        }
        assert_eq!(of("s3://secret/a").server(true), "a private s3:// source");
    }

    #[test]
    fn a_layer_counts_under_its_authoritys_task() {
        let digest = Digest::Sha256([1; 32]);
        let url = |host| format!("https://{host}/v2/a/blobs/{digest}");
        let own = |host| ContentName::new(digest.clone(), &url(host).parse().unwrap()).own_task();
        let tasks = [TaskId::of_digest(&digest), own("r"), own("other")];
        let groups = tasks.map(|task| ParsedUrl::of(&url("r"), Some(task)).unwrap().group().0);
        assert_eq!(
            groups,
            [
                "https://r/v2/a/",
                "https://r/v2/a/",
                "https://r/v2/a/blobs/"
            ]
        );
    }
}
