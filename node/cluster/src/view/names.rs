//! Finds the image, model, share or folder that a file belongs to.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_content::image::{DOCKER_HUB, ImageName};
use dfnode_content::registry::images::ListImageParts;
use dfnode_content::registry::tasks_at;
use dfnode_node::ops::Principal;
use dfnode_tracker::{Digest, TaskId};
use dfnode_view::content::Kind;

use crate::jobs::Jobs;

pub(super) const SHARE_PREFIX: &str = "dfnode://";
const HUB_SCHEMES: [&str; 2] = ["hf", "modelscope"];
const HUB_KINDS: [&str; 3] = ["models", "datasets", "spaces"];
/// How the node writes a query that it hides.
const HIDDEN_QUERIES: [&str; 2] = ["?%E2%80%A6", "?…"];

/// A URL without login and query, in its parts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Address<'a> {
    /// All of it up to the query.
    plain: &'a str,
    scheme: &'a str,
    host: &'a str,
    has_query: bool,
}

/// A manifest or layer.
pub(super) struct ImagePart<'a> {
    /// `REGISTRY/REPOSITORY`.
    pub(super) repository: String,
    pub(super) is_manifest: bool,
    /// A digest or a tag.
    pub(super) reference: &'a str,
}

impl<'a> Address<'a> {
    pub(super) fn of(url: &'a str) -> Self {
        let cut = HIDDEN_QUERIES
            .iter()
            .find_map(|query| url.strip_suffix(query));
        let plain = cut.unwrap_or(url);
        let (scheme, rest) = plain.split_once("://").unwrap_or(("", plain));
        let host = rest.split('/').next().unwrap_or_default();
        Self {
            plain,
            scheme,
            host,
            has_query: cut.is_some(),
        }
    }

    fn is_web(&self) -> bool {
        matches!(self.scheme, "http" | "https")
    }

    /// The name of the file.
    pub(super) fn name(&self) -> String {
        let query = if self.has_query && self.is_web() {
            "?…"
        } else {
            ""
        };
        format!("{}{query}", self.plain)
    }

    /// The source's name. That of a private bucket or repository is private too.
    pub(super) fn server(&self, is_private: bool) -> String {
        if self.is_web() {
            self.host.to_owned()
        } else if is_private {
            format!("a private {}:// source", self.scheme)
        } else {
            format!("{}://{}", self.scheme, self.host)
        }
    }

    /// The model, share or folder.
    pub(super) fn group(&self) -> (&'a str, Kind) {
        let before = |slashes: usize| {
            let end = self.plain.match_indices('/').nth(slashes);
            end.map_or(self.plain, |(at, _)| &self.plain[..at])
        };
        if HUB_SCHEMES.contains(&self.scheme) {
            let has_kind = HUB_KINDS.contains(&self.host);
            (before(3 + usize::from(has_kind)), Kind::Model)
        } else if self.plain.starts_with(SHARE_PREFIX) {
            (self.plain, Kind::Share)
        } else {
            let end = self.plain.rfind('/').map_or(0, |at| at + 1);
            (&self.plain[..end], Kind::Folder)
        }
    }

    /// The task of the digest, if `task` holds the manifest or layer at this address. It may be its authority's own.
    pub(super) fn digest_task(&self, task: TaskId) -> Option<TaskId> {
        let common = self.image_part()?.task()?;
        (task == common || tasks_at(&self.plain.parse().ok()?)?.contains(&task)).then_some(common)
    }

    /// What it names, if it has the form of a registry's URL.
    pub(super) fn image_part(&self) -> Option<ImagePart<'a>> {
        let (_, rest) = self.plain.split_once("/v2/").filter(|_| self.is_web())?;
        let (rest, reference) = rest.rsplit_once('/')?;
        let (repository, kind) = rest.rsplit_once('/')?;
        matches!(kind, "blobs" | "manifests").then(|| ImagePart {
            repository: format!("{}/{repository}", registry(self.host)),
            is_manifest: kind == "manifests",
            reference,
        })
    }
}

impl ImagePart<'_> {
    /// Its task, if it is named by its digest.
    pub(super) fn task(&self) -> Option<TaskId> {
        task_of(self.reference)
    }
}

fn task_of(digest: &str) -> Option<TaskId> {
    Some(TaskId::of_digest(&digest.parse::<Digest>().ok()?))
}

/// A registry's host as people write it.
fn registry(host: &str) -> &str {
    let without = [":443", ":80"]
        .iter()
        .find_map(|port| host.strip_suffix(port));
    match without.unwrap_or(host) {
        "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

/// An image: its repository, and `:TAG` if one is known.
pub(super) type Image = (String, String);

/// The names that a file's URL does not give.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    /// The images that came with each manifest and layer, by the task of its digest.
    images: BTreeMap<TaskId, BTreeSet<Image>>,
    /// The repositories that gave something without a login.
    public: BTreeSet<String>,
    /// The shares of each file.
    pub(super) shares: BTreeMap<TaskId, BTreeSet<String>>,
}

impl Catalog {
    /// Reads the proxy's notes and the jobs. Returns the number of entries too.
    pub(super) async fn read(jobs: &Jobs) -> (Self, usize) {
        let mut catalog = Self::default();
        let parts = jobs
            .cx
            .node
            .call(Principal::Program, ListImageParts::default())
            .await;
        for part in parts.unwrap_or_default() {
            let (host, rest) = part.image.split_once('/').unwrap_or_default();
            let (name, tag) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
            let repository = format!("{}/{name}", registry(host));
            catalog
                .public
                .extend(part.is_image_public.then(|| repository.clone()));
            if let Some(task) = task_of(&part.digest) {
                catalog
                    .images
                    .entry(task)
                    .or_default()
                    .insert((repository, tag.to_owned()));
            }
        }
        for job in jobs.all().values() {
            // A list does not say which of a job's names a file came with, and a share's address may be secret.
            let mut names = job.spec.names.clone();
            if job.spec.share.is_none() && names.len() > 1 {
                names.retain(|name| !name.starts_with(SHARE_PREFIX));
            }
            catalog.add_job(
                &names,
                job.files.iter().map(|it| (it.task, it.url.as_str())),
            );
        }
        let length = catalog.images.len() + catalog.shares.len();
        (catalog, length)
    }

    fn add_job<'a>(&mut self, names: &[String], files: impl Iterator<Item = (TaskId, &'a str)>) {
        let image = |name: &String| {
            let url = name.parse::<ImageName>().ok()?.url()?;
            let part = Address::of(url.as_str()).image_part()?;
            let tag = part
                .task()
                .is_none()
                .then(|| format!(":{}", part.reference));
            Some((part.repository, tag.unwrap_or_default()))
        };
        let images: Vec<Image> = names.iter().filter_map(image).collect();
        let share = names.first().filter(|name| name.starts_with(SHARE_PREFIX));
        for (task, url) in files.take_while(|_| share.is_some() || !images.is_empty()) {
            if let Some(share) = share {
                self.shares.entry(task).or_default().insert(share.clone());
            } else if let Some(part) = Address::of(url).image_part() {
                let own = images
                    .iter()
                    .filter(|(repository, _)| *repository == part.repository);
                let task = part.task().unwrap_or(task);
                self.images.entry(task).or_default().extend(own.cloned());
            }
        }
    }

    /// Whether a repository gave something without a login. Engines send a token even for a public image.
    pub(super) fn is_public(&self, repository: &str) -> bool {
        self.public.contains(repository)
    }

    /// The images that came with a task whose URL is in `repository`. One without a tag counts only if no tag is known.
    pub(super) fn images_of(&self, task: TaskId, repository: &str) -> Vec<Image> {
        let mut images: Vec<_> = self
            .images
            .get(&task)
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        let is_tagged = |(its, tag): &Image| its == repository && !tag.is_empty();
        let bare = (repository.to_owned(), String::new());
        images.retain(|image| *image != bare);
        if !images.iter().any(is_tagged) {
            images.push(bare);
        }
        images
    }
}

#[cfg(test)]
mod tests {
    use dfnode_source::ContentName;

    use super::*;

    #[test]
    fn a_url_names_its_group() {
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
            ("", "", Kind::Folder),
        ] {
            assert_eq!(Address::of(url).group(), (group, kind));
        }
        assert_eq!(
            Address::of("s3://secret/a").server(true),
            "a private s3:// source"
        );
    }

    #[test]
    fn a_layer_counts_under_its_authoritys_task() {
        let digest = Digest::Sha256([1; 32]);
        let url = |host| format!("https://{host}/v2/a/blobs/{digest}");
        let own = |host| ContentName::new(digest.clone(), &url(host).parse().unwrap()).own_task();
        let common = TaskId::of_digest(&digest);
        let found =
            [common, own("r"), own("other")].map(|task| Address::of(&url("r")).digest_task(task));
        assert_eq!(found, [Some(common), Some(common), None]);
    }

    #[test]
    fn a_job_gives_its_layers_their_tag() {
        let (mut catalog, task) = (Catalog::default(), TaskId::from_bytes([1; 32]));
        let url = "https://registry-1.docker.io/v2/library/alpine/blobs/sha256:00";
        let repository = Address::of(url).image_part().unwrap().repository;
        assert_eq!(
            catalog.images_of(task, &repository),
            [(repository.clone(), String::new())]
        );
        catalog.add_job(
            &["alpine:3".to_owned(), "other:1".to_owned()],
            [(task, url)].into_iter(),
        );
        let image = ("docker.io/library/alpine".to_owned(), ":3".to_owned());
        assert_eq!(catalog.images_of(task, &repository), [image]);
    }
}
