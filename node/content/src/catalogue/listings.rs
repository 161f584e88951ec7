//! Writes the entries of folders and models. A branch has the commit that it stood for, and the files are under that.

use std::io;

use dfnode_api::access::task_of;
use dfnode_base::ambient::unix_millis;
use dfnode_node::get::{ContentName, Fetch, SourcePolicy};
use dfnode_node::internal_api::Observer;
use dfnode_source::hubs::{self, HubPath};
use dfnode_source::{Entry as Listed, Page, is_web, normalize, served_at};
use dfnode_tracker::TaskId;
use futures::future::BoxFuture;
use url::Url;

use super::entry::{Entry, EntryKey, EntryKind, Item, Provenance, below};
use super::entry_store::EntryStore;
use super::{Catalogue, unwanted_names};
use crate::target::{key_of_place, key_of_url};
use crate::{Target, moved};

impl Observer for Catalogue {
    fn listed<'a>(
        &'a self,
        user: Option<u32>,
        request: Fetch,
        cursor: Option<String>,
        page: &'a Page,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.saw_page(EntryKind::Listing, user, request, cursor, page))
    }

    fn pinned(&self, user: Option<u32>, revision: String, mut request: Fetch) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(place) = HubPath::of_pinned(&request.url) else {
                return;
            };
            let top = key_of_place(&place.at(&place.revision, ""));
            let head = EntryKey::new(top, EntryKind::Asked, &witness(user, &request));
            self.local.localise(&mut request).await;
            let item = Item {
                path: relative(&head.name, key_of_place(&place)),
                tasks: tasks_of(&request),
                ..Item::default()
            };
            self.write(move |shelf| {
                let branch = key_of_place(&place.at(&revision, ""));
                if request.source != SourcePolicy::Never
                    || shelf.named(&branch).iter().all(unwanted_names::is_mark)
                {
                    put_branch(shelf, &place, &revision, &head.witness, unix_millis())?;
                }
                shelf.add(&head, item)
            })
            .await;
        })
    }
}

impl Catalogue {
    /// Remembers the paths of all files that a hub has named to a client of the proxy.
    #[dfnode_base::compiled_once]
    pub async fn saw_paths(&self, request: Fetch, page: &Page) {
        self.saw_page(EntryKind::Paths, None, request, None, page)
            .await;
    }

    /// The tasks that may hold what a prepared `request` names.
    pub(super) async fn tasks_for(&self, mut request: Fetch) -> Vec<TaskId> {
        self.local.localise(&mut request).await;
        tasks_of(&request)
    }

    /// Runs a `listing` of `target` that only answers a question, so that its branch does not count as cached content.
    pub async fn only_looking<T>(&self, target: &Target, listing: impl Future<Output = T>) -> T {
        if target.place().is_none() {
            return listing.await;
        }
        let (name, own) = (target.top(), target.top());
        let before = self.with_disk(move |shelf, _| shelf.named(&own)).await;
        let listed = listing.await;
        let mark = before.iter().find(|it| unwanted_names::is_mark(it));
        if before.is_empty() || mark.is_some() {
            let form = mark.map_or(EntryKind::LookedUp, |it| it.head.form.clone());
            self.write(
                move |shelf| match shelf.named(&name).iter().find_map(Entry::version) {
                    Some(_) => unwanted_names::mark(shelf, name, form),
                    None => Ok(()),
                },
            )
            .await;
        }
        listed
    }

    async fn saw_page(
        &self,
        form: EntryKind,
        user: Option<u32>,
        mut request: Fetch,
        cursor: Option<String>,
        page: &Page,
    ) {
        // A web server has one page for each folder, and its cursor only says how to ask.
        let cursor = cursor.filter(|_| !is_web(&request.url));
        let (target, witness) = (Target::of_url(&request.url, true), witness(user, &request));
        let asked = target.place();
        let place = asked.as_ref().map(|it| {
            let mut place = it.at(page.commit.as_ref().unwrap_or(&it.revision), &it.path);
            // The files of a model that was named without its owner have the full name.
            if let Some(Ok(file)) = page.entries.first().and_then(|it| HubPath::of(&it.url)) {
                place.repository = file.repository;
            }
            place
        });
        let head = EntryKey::new(
            place.as_ref().map_or_else(|| target.key(), key_of_place),
            form,
            &witness,
        );
        self.local.localise(&mut request).await;
        let (page, local) = (page.clone(), self.local.clone());
        self.write(move |shelf| {
            // An answer from the notes may be older than what the source has told this host.
            let is_news = |name: &str| {
                !page.is_unconfirmed() || shelf.named(name).iter().all(unwanted_names::is_mark)
            };
            if !is_news(&head.name) {
                return Ok(());
            }
            let store = local.store().ok_or(io::ErrorKind::Interrupted)?;
            let item = |listed: &Listed| {
                let mut item = item_of(&head.name, &request, place.as_ref(), listed);
                let tasks = item.tasks.iter().filter(|_| place.is_none());
                // An empty copy of an empty object is right under any version.
                let is_empty = |task| {
                    store
                        .locate(task, None)
                        .is_some_and(|it| it.range.is_empty())
                };
                let tasks = tasks.filter(|task| listed.length != Some(0) || !is_empty(**task));
                let mut cached = tasks.flat_map(|task| store.cached_versions(*task));
                item.outdated =
                    cached.find(|it| listed.version().is_some_and(|listed| listed != *it));
                item
            };
            let items: Vec<_> = page.entries.iter().map(item).collect();
            drop(store);
            if let (Some(place), Some(asked), None) = (&place, &asked, &cursor)
                && is_news(&key_of_place(&place.at(&asked.revision, "")))
            {
                put_branch(shelf, place, &asked.revision, &witness, unix_millis())?;
            }
            shelf.put_page(&head, &items, cursor.as_deref(), page.next.as_deref())
        })
        .await;
    }
}

/// Notes that `branch` stood for the revision of `place`.
pub(super) fn put_branch(
    shelf: &EntryStore,
    place: &HubPath,
    branch: &str,
    witness: &Provenance,
    unix_ms: u64,
) -> io::Result<()> {
    for revision in [branch, &place.revision] {
        unwanted_names::clear_revision(shelf, &key_of_place(&place.at(revision, "")));
    }
    if branch == place.revision {
        return Ok(());
    }
    let (name, form) = (
        key_of_place(&place.at(branch, "")),
        EntryKind::Version(place.revision.clone()),
    );
    shelf.put(&EntryKey::new(name, form, witness), &[], false, unix_ms)
}

fn item_of(folder: &str, request: &Fetch, hub: Option<&HubPath>, listed: &Listed) -> Item {
    let (mut key, request) = if let Some(hub) = hub {
        let place = hub.at(&hub.revision, &format!("{}{}", hub.path, listed.path));
        let file = hubs::File::new(&hub.revision, listed.tag.as_deref(), listed.length);
        let pinned = request.clone().pinned_to(&place, &file).ok();
        (
            key_of_place(&place),
            pinned.filter(|_| file.digest.is_some()),
        )
    } else {
        let url = normalize(&listed.url).unwrap_or_else(|_| listed.url.clone());
        (key_of_url(&url), Some(moved(request, url)))
    };
    let is_folder = listed.path.ends_with('/');
    key.extend((is_folder && !key.ends_with('/')).then_some('/'));
    Item {
        path: relative(folder, key),
        length: listed.length.unwrap_or(0),
        tasks: request
            .filter(|_| !is_folder)
            .as_ref()
            .map_or_default(tasks_of),
        // Stores refuse every range of an empty object, so the cache may never get it.
        is_optional: listed.length == Some(0) && !is_folder,
        outdated: None,
    }
}

fn tasks_of(request: &Fetch) -> Vec<TaskId> {
    let own = request.content.as_ref().map(ContentName::own_task);
    // The proxy of releases up to 0.5.0 has cached an object under its web URL, unless it had a key for the bucket.
    let on_web = (request.url.scheme() == "s3")
        .then(|| task_of(&moved(request, served_at(&request.url)), None));
    [task_of(request, None)]
        .into_iter()
        .chain(own)
        .chain(on_web)
        .collect()
}

pub(super) fn relative(folder: &str, key: String) -> String {
    let path = below(folder, &key).filter(|path| !path.contains("://"));
    path.map(str::to_owned).unwrap_or(key)
}

/// The endpoint that the URL of a store or hub names, or an empty text.
pub(super) fn source_of(url: &Url) -> String {
    let named = url
        .query_pairs()
        .find(|(name, _)| name == "endpoint" && !is_web(url));
    named.map_or_default(|(_, endpoint)| endpoint.into_owned())
}

fn witness(user: Option<u32>, request: &Fetch) -> Provenance {
    let mut by_url = request.clone();
    by_url.content = None;
    // A web server may show each login its own files.
    let is_plain = task_of(&by_url, None) == task_of(&Fetch::new(request.url.clone()), None)
        && (request.url.query().is_none() && !request.has_credentials() || !is_web(&request.url));
    Provenance {
        source: is_plain.then(|| source_of(&request.url)),
        user,
        is_public: !request.has_credentials(),
    }
}
