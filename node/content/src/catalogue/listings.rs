//! Writes the entries of folders and models. A branch has the commit that it stood for, and the files are under that.

use std::io;

use dfnode_api::access::task_of;
use dfnode_base::ambient::unix_millis;
use dfnode_node::get::{ContentName, Fetch, SourcePolicy};
use dfnode_node::hooks::Observer;
use dfnode_source::hubs::{self, Place};
use dfnode_source::{Entry as Listed, Page, is_web, normalize, served_at};
use dfnode_tracker::TaskId;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use url::Url;

use super::entry::{Entry, Form, Head, Item, Witness, below};
use super::shelf::Shelf;
use super::{Catalogue, images, marks};
use crate::target::{key_of_place, key_of_url};
use crate::{Target, moved};

/// What one name of a job stood for on the asking host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resolved {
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

impl Observer for Catalogue {
    fn listed<'a>(
        &'a self,
        user: Option<u32>,
        request: Fetch,
        cursor: Option<String>,
        page: &'a Page,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.saw_page(Form::Listing, user, request, cursor, page))
    }

    fn pinned(&self, user: Option<u32>, revision: String, mut request: Fetch) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(place) = Place::of_pinned(&request.url) else {
                return;
            };
            let top = key_of_place(&place.at(&place.revision, ""));
            let head = Head::new(top, Form::Asked, &witness(user, &request));
            self.local.localise(&mut request).await;
            let item = Item {
                path: relative(&head.name, key_of_place(&place)),
                tasks: tasks_of(&request),
                ..Item::default()
            };
            self.write(move |shelf| {
                let branch = key_of_place(&place.at(&revision, ""));
                if request.source != SourcePolicy::Never
                    || shelf.named(&branch).iter().all(marks::is_mark)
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
        self.saw_page(Form::Paths, None, request, None, page).await;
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
        let mark = before.iter().find(|it| marks::is_mark(it));
        if before.is_empty() || mark.is_some() {
            let form = mark.map_or(Form::LookedUp, |it| it.head.form.clone());
            self.write(
                move |shelf| match shelf.named(&name).iter().find_map(Entry::version) {
                    Some(_) => marks::mark(shelf, name, form),
                    None => Ok(()),
                },
            )
            .await;
        }
        listed
    }

    async fn saw_page(
        &self,
        form: Form,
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
            if let Some(Ok(file)) = page.entries.first().and_then(|it| Place::of(&it.url)) {
                place.repository = file.repository;
            }
            place
        });
        let head = Head::new(
            place.as_ref().map_or_else(|| target.key(), key_of_place),
            form,
            &witness,
        );
        self.local.localise(&mut request).await;
        let (page, local) = (page.clone(), self.local.clone());
        self.write(move |shelf| {
            // An answer from the notes may be older than what the source has told this host.
            let is_news =
                |name: &str| !page.is_unconfirmed() || shelf.named(name).iter().all(marks::is_mark);
            if !is_news(&head.name) {
                return Ok(());
            }
            let store = local.store().ok_or(io::ErrorKind::Interrupted)?;
            let item = |listed: &Listed| {
                let mut item = item_of(&head.name, &request, place.as_ref(), listed);
                let mut tasks = item.tasks.iter().filter(|_| place.is_none());
                let cached = tasks
                    .find_map(|task| store.summary(*task))
                    .map(|it| it.meta.version);
                let in_pack = item.tasks.first().and_then(|it| store.find_in_pack(*it));
                let mut cached = cached
                    .into_iter()
                    .chain(in_pack.map(|it| it.row().version()));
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

    /// Remembers the names of a job that began at `unix_ms`. The files of an image are known once its manifests are here.
    /// A job that `has_ended` brings back nothing that was removed since.
    #[dfnode_base::compiled_once]
    pub async fn saw_job(
        &self,
        names: Vec<Resolved>,
        files: Vec<JobFile>,
        unix_ms: u64,
        has_ended: bool,
    ) {
        self.with_disk(move |shelf, store| {
            let is_removed = |name| has_ended && marks::is_removed_since(shelf, name, unix_ms);
            let mut manifests = Vec::new();
            for (url, task, _) in files.iter().filter(|it| it.0.contains("/manifests/")) {
                let name = images::manifest_at(url).filter(|it| !is_removed(it.to_string()));
                manifests
                    .extend(name.filter(|name| images::adopt(shelf, store, name, *task).is_ok()));
            }
            let roots = images::roots(shelf, manifests);
            let key = |(url, task, length): JobFile| {
                Some((
                    key_of_url(&url.split('#').next()?.parse().ok()?),
                    task,
                    length,
                ))
            };
            let files: Vec<_> = files.into_iter().filter_map(key).collect();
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
    pub fn describe(target: &Target, request: &Fetch) -> Resolved {
        Resolved {
            name: target.key(),
            source: source_of(&request.url),
            is_public: !request.has_credentials(),
            ..Resolved::default()
        }
    }
}

fn put_job(
    shelf: &Shelf,
    target: &Target,
    resolved: &Resolved,
    files: &[JobFile],
    unix_ms: u64,
) -> io::Result<()> {
    let witness = Witness {
        source: Some(resolved.source.clone()),
        user: None,
        is_public: resolved.is_public,
    };
    let (mut name, mut listed) = (resolved.name.clone(), resolved.name.clone());
    let item = |folder: &str, (key, task, length): &JobFile| Item {
        path: relative(folder, key.clone()),
        length: *length,
        tasks: vec![*task],
        is_optional: *length == 0,
        ..Item::default()
    };
    if let Some(asked) = target.place() {
        let place = asked.at(
            resolved.version.as_ref().unwrap_or(&asked.revision),
            &asked.path,
        );
        put_branch(shelf, &place, &asked.revision, &witness, unix_ms)?;
        // The URLs of a job's files name no revision.
        (name, listed) = (
            key_of_place(&place),
            key_of_place(&place.at(place.hub.default_revision(), &place.path)),
        );
        if let Some(file) = files.iter().find(|it| it.0 == listed) {
            let top = key_of_place(&place.at(&place.revision, ""));
            return shelf.add(
                &Head::new(top, Form::Asked, &witness),
                item(&target.family(), file),
            );
        }
    }
    let own = files.iter().filter(|it| below(&listed, &it.0).is_some());
    let mut items = own.map(|file| item(&listed, file)).peekable();
    if items.peek().is_none() {
        return Ok(());
    }
    shelf.put_each(
        &Head::new(name, Form::Job, &witness),
        items,
        !resolved.is_filtered,
        unix_ms,
    )
}

/// Notes that `branch` stood for the revision of `place`.
fn put_branch(
    shelf: &Shelf,
    place: &Place,
    branch: &str,
    witness: &Witness,
    unix_ms: u64,
) -> io::Result<()> {
    for revision in [branch, &place.revision] {
        marks::clear_revision(shelf, &key_of_place(&place.at(revision, "")));
    }
    if branch == place.revision {
        return Ok(());
    }
    let (name, form) = (
        key_of_place(&place.at(branch, "")),
        Form::Version(place.revision.clone()),
    );
    shelf.put(&Head::new(name, form, witness), &[], false, unix_ms)
}

fn item_of(folder: &str, request: &Fetch, hub: Option<&Place>, listed: &Listed) -> Item {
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
            .map(tasks_of)
            .unwrap_or_default(),
        // Stores refuse every range of an empty object, so the cache may never get it.
        is_optional: listed.length == Some(0) && !is_folder,
        outdated: None,
    }
}

fn tasks_of(request: &Fetch) -> Vec<TaskId> {
    let own = request.content.as_ref().map(ContentName::own_task);
    // Without a key for the bucket, the proxy caches an object under its web URL.
    let on_web = (request.url.scheme() == "s3")
        .then(|| task_of(&moved(request, served_at(&request.url)), None));
    [task_of(request, None)]
        .into_iter()
        .chain(own)
        .chain(on_web)
        .collect()
}

fn relative(folder: &str, key: String) -> String {
    let path = below(folder, &key).filter(|path| !path.contains("://"));
    path.map(str::to_owned).unwrap_or(key)
}

/// The endpoint that the URL of a store or hub names, or an empty text.
pub(super) fn source_of(url: &Url) -> String {
    let named = url
        .query_pairs()
        .find(|(name, _)| name == "endpoint" && !is_web(url));
    named
        .map(|(_, endpoint)| endpoint.into_owned())
        .unwrap_or_default()
}

fn witness(user: Option<u32>, request: &Fetch) -> Witness {
    let mut by_url = request.clone();
    by_url.content = None;
    // A web server may show each login its own files.
    let is_plain = task_of(&by_url, None) == task_of(&Fetch::new(request.url.clone()), None)
        && (request.url.query().is_none() && !request.has_credentials() || !is_web(&request.url));
    Witness {
        source: is_plain.then(|| source_of(&request.url)),
        user,
        is_public: !request.has_credentials(),
    }
}
