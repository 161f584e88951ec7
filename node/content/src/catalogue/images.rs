//! The entries of images. A tag has the digest that it stood for, and each manifest has a listing under its digest.
//!
//! The first item of a listing is the manifest itself. An item without tasks is a manifest that an index lists.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use dfnode_base::ambient::unix_millis;
use dfnode_base::text_encoding::read_bytes;
use dfnode_http::origin::Origin;
use dfnode_node::notes::Note;
use dfnode_node::ops::SoughtTask;
use dfnode_node::store::Store;
use dfnode_tracker::TaskId;
use hyper::Request;
use ring::digest::{SHA256, digest};
use url::Url;

use super::Catalogue;
use super::entry::{Entry, EntryKey, EntryKind, Item, Provenance};
use super::entry_store::EntryStore;
use super::unwanted_names::{self, LookupOnly};
use crate::image::ImageName;
use crate::image::manifest::{listed, own_platform};
use crate::registry::content_probe::MAX_MANIFEST_BYTES;
use crate::registry::image_notes::ImagePart;
use crate::registry::tasks_at;

/// The limit on the manifests that are followed from one name.
const MAX_MANIFESTS: usize = 256;

impl Catalogue {
    /// Remembers that a registry answered `request` with the manifest `digest`, which has these verified `bytes`.
    /// An answer from the notes is not confirmed, and moves no tag.
    #[dfnode_base::compiled_once]
    pub async fn saw_manifest(
        &self,
        origin: &Origin,
        request: &Request<()>,
        digest: &str,
        bytes: Option<Bytes>,
        is_confirmed: bool,
    ) {
        let Some(name) = origin
            .url(request.uri().path())
            .as_ref()
            .and_then(ImageName::of_url)
        else {
            return;
        };
        let digest = digest.to_owned();
        let is_lookup = request.extensions().get::<LookupOnly>().is_some();
        self.write(move |shelf| {
            if let Some(bytes) = bytes.as_ref().filter(|_| is_lookup) {
                return unwanted_names::put_lookup(shelf, &name, &digest, bytes);
            }
            unwanted_names::clear(shelf, &name);
            unwanted_names::clear(shelf, &name.at(&digest));
            if let Some(bytes) = bytes {
                put_manifest(shelf, &name.at(&digest), &bytes)?;
            }
            if !is_confirmed && by_digest(shelf, &name).is_some() {
                return Ok(());
            }
            put_tag(shelf, &name, &digest, unix_millis())
        })
        .await;
    }

    /// Remembers that the repository of `request` gives images without a login. Engines send a token even for those.
    pub(crate) async fn saw_public(&self, origin: &Origin, request: &Request<()>) {
        let name = origin
            .url(request.uri().path())
            .as_ref()
            .and_then(ImageName::of_url);
        if let Some(name) = name.filter(|it| !self.public.has(&it.repository())) {
            self.public.insert(name.repository(), ());
            self.write(move |shelf| put_public(shelf, &name)).await;
        }
    }

    /// Withdraws [`Self::saw_public`], because the repository wants a login.
    pub(crate) async fn saw_closed(&self, origin: &Origin, request: &Request<()>) {
        let of = |url: Url| ImageName::of_url(&url).or_else(|| Some(ImageName::of_part(&url)?.0));
        let Some(name) = origin.url(request.uri().path()).and_then(of) else {
            return;
        };
        self.public.remove(&name.repository());
        self.write(move |shelf| {
            for entry in shelf.named(&name.repository()) {
                shelf.remove(&entry);
            }
            Ok(())
        })
        .await;
    }

    /// Whether the repository of `name` has given an image without a login.
    #[dfnode_base::compiled_once]
    pub async fn is_public(&self, name: &ImageName) -> bool {
        let name = name.clone();
        self.with_disk(move |shelf, _| is_public(shelf, &name))
            .await
    }

    /// The digests of the manifests for this host's platform, if `name` is known to be an index.
    #[dfnode_base::compiled_once]
    pub async fn own_manifests(&self, name: ImageName) -> Option<Vec<String>> {
        self.with_disk(move |shelf, _| {
            let mut items = listing(shelf, &by_digest(shelf, &name)?)?;
            items.retain(|it| it.tasks.is_empty());
            let own = items.iter().filter(|it| !it.is_optional);
            (!items.is_empty()).then(|| own.map(|it| it.path.clone()).collect())
        })
        .await
    }

    /// The tasks of each part that an engine on this host wants of the digest in `name`. Returns `None` if this host
    /// has not read the manifest of a platform.
    pub(crate) async fn parts_of(&self, name: ImageName) -> Option<Vec<Vec<SoughtTask>>> {
        self.with_disk(move |shelf, _| {
            let sought = |tasks: Vec<TaskId>| -> Vec<SoughtTask> {
                tasks.into_iter().map(|task| (task, None)).collect()
            };
            let mut all = manifests(shelf, &name.repository(), name.reference());
            let is_image = |items: &[Item]| items.iter().all(|it| !it.tasks.is_empty());
            // An engine may have been told to pull another platform.
            if all.iter().any(|(items, is_own)| *is_own && is_image(items)) {
                all.retain(|(_, is_own)| *is_own);
            }
            all.iter().find(|(items, _)| is_image(items))?;
            let parts = all
                .into_iter()
                .flat_map(|it| it.0)
                .filter(|it| !it.tasks.is_empty() && it.length > 0);
            Some(parts.map(|it| sought(it.tasks)).collect())
        })
        .await
    }

    /// Enters the cached manifests that have no entry, such as those of an older release. `notes` know their tags.
    #[dfnode_base::compiled_once]
    pub async fn adopt_images(&self, notes: Vec<Note>) {
        self.with_disk(move |shelf, store| {
            let mut adopted = BTreeSet::new();
            for (task, url) in store.find_urls(|url| url.contains("/manifests/sha256:")) {
                let new = manifest_at(&url).filter(|name| listing(shelf, name).is_none());
                if let Some(name) = new.filter(|name| adopt(shelf, store, name, task).is_ok()) {
                    adopted.insert(name.to_string());
                }
            }
            let mut tags = BTreeMap::<_, Vec<_>>::new();
            for note in notes.into_iter().filter(|_| !adopted.is_empty()) {
                let age = note.age.as_millis().try_into().unwrap_or(u64::MAX);
                let Some(part) = ImagePart::all_of(vec![note]).pop() else {
                    continue;
                };
                let Some(name) = labelled(&part.image) else {
                    continue;
                };
                let manifest = name.at(&part.digest);
                if adopted.contains(&manifest.to_string()) {
                    let _ = part.is_image_public.then(|| put_public(shelf, &name));
                    tags.entry(part.image).or_default().push((age, manifest));
                }
            }
            for (label, mut manifests) in tags {
                manifests.sort_by_key(|(age, _)| *age);
                let unix_ms = unix_millis().saturating_sub(manifests[0].0);
                let roots = roots(shelf, manifests.into_iter().map(|it| it.1).collect());
                let name =
                    labelled(&label).filter(|it| label.ends_with(&format!(":{}", it.reference())));
                if let Some((name, root)) = name.zip(roots.first()) {
                    let _ = put_tag(shelf, &name, root.reference(), unix_ms);
                }
            }
        })
        .await;
    }
}

/// The image in a note's label, whose host has its port unless that is 443.
fn labelled(label: &str) -> Option<ImageName> {
    let (host, rest) = label.split_once('/')?;
    let (repository, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
    let scheme = if host.ends_with(":80") {
        "http"
    } else {
        "https"
    };
    format!("{scheme}://{host}/v2/{repository}/manifests/{tag}")
        .parse()
        .ok()
}

/// The manifest that a stored URL names by its digest.
pub(super) fn manifest_at(url: &str) -> Option<ImageName> {
    let (name, is_manifest) = ImageName::of_part(&url.parse::<Url>().ok()?)?;
    is_manifest.then_some(name)
}

/// Enters a manifest from the cache.
pub(super) fn adopt(
    shelf: &EntryStore,
    store: &Store,
    name: &ImageName,
    task: TaskId,
) -> io::Result<()> {
    let file = store.open_file(task).map_err(io::Error::other)?;
    let bytes = read_bytes(file, MAX_MANIFEST_BYTES).map_err(io::Error::other)?;
    if !name
        .reference()
        .ends_with(&hex::encode(digest(&SHA256, &bytes)))
    {
        return Err(io::ErrorKind::InvalidData.into());
    }
    unwanted_names::clear(shelf, name);
    put_manifest(shelf, name, &bytes)
}

/// Those of `manifests` that none of the others lists.
pub(super) fn roots(shelf: &EntryStore, mut manifests: Vec<ImageName>) -> Vec<ImageName> {
    let items = manifests.iter().filter_map(|name| listing(shelf, name));
    let listed: BTreeSet<_> = items
        .flat_map(|items| items.into_iter().skip(1))
        .map(|it| it.path)
        .collect();
    manifests.retain(|name| !listed.contains(name.reference()));
    manifests
}

/// Returns the head of an image's entry. An image's name includes its registry, so all callers share one witness.
pub(super) fn head(name: String, form: EntryKind) -> EntryKey {
    EntryKey::new(name, form, &Provenance::default())
}

pub(super) fn put_tag(
    shelf: &EntryStore,
    name: &ImageName,
    digest: &str,
    unix_ms: u64,
) -> io::Result<()> {
    if name.digest().is_some() {
        return Ok(());
    }
    unwanted_names::clear(shelf, name);
    shelf.put(
        &head(name.to_string(), EntryKind::Version(digest.to_owned())),
        &[],
        false,
        unix_ms,
    )
}

fn put_public(shelf: &EntryStore, name: &ImageName) -> io::Result<()> {
    let mut head = head(name.repository(), EntryKind::Asked);
    head.witness.is_public = true;
    shelf.put(&head, &[], false, unix_millis())
}

pub(super) fn is_public(shelf: &EntryStore, name: &ImageName) -> bool {
    shelf
        .named(&name.repository())
        .iter()
        .any(|it| it.head.witness.is_public)
}

pub(super) fn put_manifest(shelf: &EntryStore, name: &ImageName, bytes: &[u8]) -> io::Result<()> {
    let own = listed(bytes, &[own_platform()]).unwrap_or_default();
    let mut items = vec![Item {
        path: name.reference().to_owned(),
        length: bytes.len() as u64,
        tasks: tasks_of(name),
        // An engine may have the manifest from the registry itself.
        is_optional: true,
        outdated: None,
    }];
    for part in listed(bytes, &["all".to_owned()]).unwrap_or_default() {
        let path = part.digest.to_string();
        items.push(Item {
            tasks: if part.is_manifest {
                Vec::new()
            } else {
                tasks_of(&name.at(&path))
            },
            path,
            length: part.length,
            is_optional: !own.contains(&part) || (part.length == 0 && !part.is_manifest),
            outdated: None,
        });
    }
    shelf.put(
        &head(name.to_string(), EntryKind::Listing),
        &items,
        true,
        unix_millis(),
    )
}

/// The tasks that may hold the manifest or layer with the digest of `name`.
pub(super) fn tasks_of(name: &ImageName) -> Vec<TaskId> {
    name.url()
        .as_ref()
        .and_then(tasks_at)
        .map_or_default(Vec::from)
}

/// `name` with its digest, if that is known.
pub(super) fn by_digest(shelf: &EntryStore, name: &ImageName) -> Option<ImageName> {
    if name.digest().is_some() {
        return Some(name.clone());
    }
    let entries = shelf.named(&name.to_string());
    if entries.iter().any(|it| it.head.form == EntryKind::Removed) {
        return None;
    }
    Some(name.at(entries.iter().find_map(Entry::version)?))
}

pub(super) fn listing(shelf: &EntryStore, name: &ImageName) -> Option<Vec<Item>> {
    listing_of(shelf, name.to_string())
}

fn listing_of(shelf: &EntryStore, key: String) -> Option<Vec<Item>> {
    let mut items = shelf.get(&head(key, EntryKind::Listing))?.items();
    let all: Vec<_> = items.by_ref().collect();
    (items.is_whole && !all.is_empty()).then_some(all)
}

/// The known listings of a manifest and of those below it, each with whether it is for this host's platform.
pub(super) fn manifests(
    shelf: &EntryStore,
    repository: &str,
    digest: &str,
) -> Vec<(Vec<Item>, bool)> {
    let (mut pending, mut found) = (vec![(digest.to_owned(), true)], Vec::new());
    while let Some((digest, is_own)) = pending.pop().filter(|_| found.len() < MAX_MANIFESTS) {
        if let Some(items) = listing_of(shelf, format!("{repository}@{digest}")) {
            let listed = items[1..].iter().filter(|it| it.tasks.is_empty());
            pending.extend(listed.map(|it| (it.path.clone(), is_own && !it.is_optional)));
            found.push((items, is_own));
        }
    }
    found
}
