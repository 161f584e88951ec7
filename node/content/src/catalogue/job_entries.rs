//! Writes the entries for the names of a job.

use std::collections::BTreeMap;
use std::io;

use dfnode_node::get::Fetch;
use dfnode_tracker::TaskId;
use serde::{Deserialize, Serialize};

use super::entry::{EntryKey, EntryKind, Item, Provenance, below};
use super::entry_store::EntryStore;
use super::listings::{put_branch, relative, source_of};
use super::{Catalogue, images, unwanted_names};
use crate::Target;
use crate::target::{key_of_place, key_of_url};

/// What one name of a job stood for on the asking host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NameResolution {
    /// Its [key](Target::key).
    pub name: String,
    /// The digest or the commit.
    pub version: Option<String>,
    /// The endpoint of the store or hub.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub source: String,
    /// Whether the job may lack some of its files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_filtered: bool,
    /// Whether it was read without credentials.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_public: bool,
    /// Whether the cluster has named the version, because the source was down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unconfirmed: bool,
}

/// The URL, the task and the length of a job's file.
pub type JobFile = (String, TaskId, u64);

/// Gives a job's file by its position, so that a long list need not be copied. `None` ends the list.
pub type JobFiles = Box<dyn Fn(usize) -> Option<JobFile> + Send>;

/// The files of a job, with keys in the place of their URLs.
struct KeyedFiles {
    files: JobFiles,
    /// The positions of the files that are at or below each name's [listed key](listed_key).
    positions: BTreeMap<String, Vec<usize>>,
}

impl KeyedFiles {
    fn new(files: JobFiles, names: &[NameResolution]) -> Self {
        let keys = names.iter().filter_map(listed_key);
        let mut positions: BTreeMap<_, _> = keys.map(|it| (it, Vec::new())).collect();
        for (at, file) in (0..).map_while(&files).enumerate() {
            let Some((key, ..)) = keyed(file) else {
                continue;
            };
            for (listed, own) in &mut positions {
                own.extend((key == *listed || below(listed, &key).is_some()).then_some(at));
            }
        }
        Self { files, positions }
    }

    fn at_or_below(&self, listed: &str) -> impl Iterator<Item = JobFile> {
        let positions = self.positions.get(listed).into_iter().flatten();
        positions.filter_map(|at| keyed((self.files)(*at)?))
    }
}

fn keyed((url, task, length): JobFile) -> Option<JobFile> {
    let key = key_of_url(&url.split('#').next()?.parse().ok()?);
    Some((key, task, length))
}

/// The key under which a job lists the files of a name. Their URLs name no revision.
fn listed_key(resolved: &NameResolution) -> Option<String> {
    Some(match resolved.name.parse::<Target>().ok()?.place() {
        Some(place) => key_of_place(&place.at(place.hub.default_revision(), &place.path)),
        None => resolved.name.clone(),
    })
}

impl Catalogue {
    /// Remembers the names of a job that began at `unix_ms`. The files of an image are known once its manifests are here.
    /// A job that `has_ended` brings back nothing that was removed since.
    #[dfnode_base::compiled_once]
    pub async fn saw_job(
        &self,
        names: Vec<NameResolution>,
        files: JobFiles,
        unix_ms: u64,
        has_ended: bool,
    ) {
        self.with_disk(move |shelf, store| {
            let is_removed =
                |name| has_ended && unwanted_names::is_removed_since(shelf, name, unix_ms);
            let mut manifests = Vec::new();
            let all = (0..).map_while(&files);
            for (url, task, _) in all.filter(|it| it.0.contains("/manifests/")) {
                let name = images::manifest_at(&url).filter(|it| !is_removed(it.to_string()));
                manifests
                    .extend(name.filter(|name| images::adopt(shelf, store, name, task).is_ok()));
            }
            let roots = images::roots(shelf, manifests);
            let files = KeyedFiles::new(files, &names);
            for resolved in names {
                let _ = match resolved.name.parse::<Target>() {
                    Ok(target) if is_removed(target.top()) => Ok(()),
                    Ok(Target::Image(name))
                        if resolved.is_unconfirmed && images::by_digest(shelf, &name).is_some() =>
                    {
                        Ok(())
                    }
                    Ok(Target::Image(name)) => {
                        // An older release names no digest.
                        let mut own = roots
                            .iter()
                            .filter(|it| it.repository() == name.repository());
                        let only = own.next().filter(|_| own.next().is_none());
                        let digest = resolved
                            .version
                            .as_deref()
                            .or_else(|| Some(only?.reference()))
                            .filter(|it| !is_removed(name.at(it).to_string()));
                        digest.map_or(Ok(()), |it| images::put_tag(shelf, &name, it, unix_ms))
                    }
                    Ok(target)
                        if resolved
                            .version
                            .as_ref()
                            .is_some_and(|it| is_removed(format!("{}@{it}", target.family()))) =>
                    {
                        Ok(())
                    }
                    Ok(target) => put_job(shelf, &target, &resolved, &files, unix_ms),
                    Err(_) => Ok(()),
                };
            }
        })
        .await;
    }

    /// Describes a folder or a part of a model for the hosts of a job. `request` has its credentials and its endpoint.
    pub fn describe(target: &Target, request: &Fetch) -> NameResolution {
        NameResolution {
            name: target.key(),
            source: source_of(&request.url),
            is_public: !request.has_credentials(),
            ..NameResolution::default()
        }
    }
}

fn put_job(
    shelf: &EntryStore,
    target: &Target,
    resolved: &NameResolution,
    files: &KeyedFiles,
    unix_ms: u64,
) -> io::Result<()> {
    let witness = Provenance {
        source: Some(resolved.source.clone()),
        user: None,
        is_public: resolved.is_public,
    };
    let mut name = resolved.name.clone();
    let listed = listed_key(resolved).unwrap_or_default();
    let item = |folder: &str, (key, task, length): JobFile| Item {
        path: relative(folder, key),
        length,
        tasks: vec![task],
        is_optional: length == 0,
        ..Item::default()
    };
    if let Some(asked) = target.place() {
        let place = asked.at(
            resolved.version.as_ref().unwrap_or(&asked.revision),
            &asked.path,
        );
        put_branch(shelf, &place, &asked.revision, &witness, unix_ms)?;
        name = key_of_place(&place);
        if let Some(file) = files.at_or_below(&listed).find(|it| it.0 == listed) {
            let top = key_of_place(&place.at(&place.revision, ""));
            return shelf.add(
                &EntryKey::new(top, EntryKind::Asked, &witness),
                item(&target.family(), file),
            );
        }
    }
    let own = files
        .at_or_below(&listed)
        .filter(|it| below(&listed, &it.0).is_some());
    let mut items = own.map(|file| item(&listed, file)).peekable();
    if items.peek().is_none() {
        return Ok(());
    }
    shelf.put_each(
        &EntryKey::new(name, EntryKind::Job, &witness),
        items,
        !resolved.is_filtered,
        unix_ms,
    )
}
