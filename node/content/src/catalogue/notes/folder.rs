//! The notes of a folder at a web server or in a store. Jobs note its listing, and so do downloads.
//!
//! A listing is *exact* if its tags are the versions that its files have in the cache. A job finds that out by reading
//! the files. A download's listing is taken to be exact, and if it is not, the cluster seems to lack its files.

use std::sync::Arc;

use dfnode_api::access::task_of;
use dfnode_api::stale_if_error::StaleResolution;
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::JobNote;
use dfnode_node::notes::Reach;
use dfnode_node::ops::SoughtTask;
use dfnode_source::{Entry, Page, below, decode, is_web, normalize};
use tokio::time::Instant;
use url::{Position, Url};

use super::folder_listing::{Item, Tree, folders_of, names_version};
use super::note_topic::{CLOSED, RefusalAge, Topic};
use super::state::Notes;
use super::version_claims::{ClaimLocation, ClaimOrigin, KnownVersions, words};
use crate::catalogue::Catalogue;
use crate::catalogue::name_resolution::VersionChooser;
use crate::{Selection, Target, moved};

/// The limit on the files that `has` compares with the notes. A download notes no longer listing.
const PAGE_FILES: usize = 1000;

/// The name of the note that says whether a job has found a listing to be exact.
fn exactness_name(version: &str) -> String {
    format!("exact {version}")
}

/// The topic of the folder that `request` names, and the name of its listing, which covers all that selects content.
fn place_of(notes: &Notes, request: &Fetch) -> Option<(Topic, String)> {
    let name = format!("files {}", task_of(request, None));
    Some((Topic::of(&notes.node, request.url.clone())?, name))
}

/// The URL of an item. A note cannot lead out of its folder, because no member may make another ask a URL.
fn url_of(folder: &Url, item: &Item) -> Option<Url> {
    let url = match &item.url {
        Some(url) => url.parse().ok()?,
        None => below(folder, &item.path),
    };
    let is_inside = url.as_str().starts_with(&folder[..Position::AfterPath]);
    (is_inside && (url.query().is_none() || url.query() == folder.query())).then_some(url)
}

/// The requests for each folder that contains that of `request`, and last for itself, each with the rest of its path.
fn around(request: &Fetch) -> Vec<(Fetch, String)> {
    let mut all = Vec::new();
    for (folder, rest) in folders_of(request.url.path()).skip(1) {
        let mut above = request.clone();
        above.url.set_path(folder);
        all.push((above, decode(rest)));
    }
    all
}

/// A listing that covers a folder.
struct CoveringListing {
    version: String,
    tree: Arc<Tree>,
    /// The folder's path in the tree.
    rest: String,
    is_pinned: bool,
    is_exact: bool,
}

/// A folder, with the claims of its server or bucket. Folders lie in each other, so they share their numbers.
struct Folder<'a> {
    notes: &'a Notes,
    request: &'a Fetch,
    server: Topic,
}

impl<'a> Folder<'a> {
    fn of(notes: &'a Notes, request: &'a Fetch) -> Option<Self> {
        let mut top = request.url.clone();
        top.set_path("/");
        let server = Topic::of(&notes.node, top)?;
        request.url.path().ends_with('/').then_some(Self {
            notes,
            request,
            server,
        })
    }

    fn claims(&self) -> ClaimLocation<'_> {
        let name = |request: &Fetch| task_of(request, None).to_string();
        ClaimLocation {
            topic: &self.server,
            name: name(self.request),
            parts: around(self.request).iter().map(|it| name(&it.0)).collect(),
            family: "folders".to_owned(),
        }
    }

    fn name(&self) -> String {
        Target::Folder(self.request.url.clone()).key()
    }

    /// Whether a job has found a listing to be exact. Downloads and the jobs of older releases do not tell.
    async fn exactness(&self, version: &str, reach: Reach) -> Option<bool> {
        let found = self.server.find(&exactness_name(version), reach).await;
        words(&found).iter().map(|it| it.1.text == "true").max()
    }

    /// The claims, and the listings that may be served. Members are asked only for the folder itself.
    async fn known(&self, reach: Reach) -> (KnownVersions, Vec<CoveringListing>) {
        let mut known = self.claims().read(RefusalAge::default(), Reach::Here).await;
        let mut listings = Vec::new();
        let mut tags_differ = false;
        for (above, rest) in around(self.request) {
            let Some((topic, name)) = place_of(self.notes, &above) else {
                continue;
            };
            let mut found = topic.find(&name, Reach::Here).await;
            if found.of_job.is_none() && rest.is_empty() {
                found = topic.find(&name, reach).await;
            }
            let mut notes = words(&found);
            if notes.is_empty() && (!rest.is_empty() || known.counting(false).is_empty()) {
                continue;
            }
            if found.of_job.is_some() {
                notes.retain(|it| matches!(it.0, ClaimOrigin::Pin | ClaimOrigin::Preheat));
            }
            let closure = topic.closure(CLOSED, Reach::Keepers).await;
            for (word, note) in notes {
                if closure.spares(note)
                    && let Some(tree) = self.notes.tree(&topic, note).await
                    && tree.covers(&rest)
                    && tree.is_held(&rest)
                {
                    let version = tree.version();
                    if !known.has(word, &version) {
                        known.add_plain(word, note, version.clone());
                    }
                    let mut exactness = self.exactness(&version, Reach::Here).await;
                    if exactness.is_none() && word == ClaimOrigin::Member {
                        exactness = self.exactness(&version, reach).await;
                    }
                    tags_differ |= exactness == Some(false);
                    listings.push(CoveringListing {
                        version,
                        tree,
                        rest: rest.clone(),
                        is_pinned: word == ClaimOrigin::Pin,
                        is_exact: exactness == Some(true),
                    });
                }
            }
            if !rest.is_empty() {
                continue;
            }
            for claim in known.counting(false) {
                let version = claim.version;
                if listings.iter().all(|it| it.version != version)
                    && let Some(note) = topic
                        .find(&format!("{name} {version}"), Reach::Here)
                        .await
                        .own
                    && closure.spares(&note)
                    && let Some(tree) = self.notes.tree(&topic, &note).await
                {
                    let exactness = self.exactness(&version, Reach::Here).await;
                    listings.push(CoveringListing {
                        version,
                        tree,
                        rest: String::new(),
                        is_pinned: false,
                        is_exact: exactness.unwrap_or(!tags_differ),
                    });
                }
            }
        }
        (known, listings)
    }

    async fn choose(
        &self,
        known: &KnownVersions,
        listings: &[CoveringListing],
        selection: &Selection,
        asks_members: bool,
    ) -> Option<StaleResolution> {
        let mut claims = known.counting(!known.has_job());
        claims.retain(|claim| listings.iter().any(|it| it.version == claim.version));
        let mut choice = VersionChooser::among(&claims);
        let takes_on_trust = !claims.iter().any(|it| it.is_pinned);
        while let Some(claim) = choice.open() {
            let alike: Vec<_> = listings
                .iter()
                .filter(|it| it.version == claim.version)
                .collect();
            let CoveringListing {
                tree,
                rest,
                is_exact,
                ..
            } = alike.first()?;
            let mut sought = Vec::new();
            let mut are_promised = Vec::new();
            for item in tree.at(rest).items {
                let url = url_of(&self.request.url, &item)?;
                let path = format!("{rest}{}", item.path);
                let is_pinned = alike
                    .iter()
                    .any(|it| it.is_pinned && it.tree.get(&path).is_some_and(|it| it.held));
                if item.length == Some(0) || !selection.wants(&item.path, &url) {
                    continue;
                }
                sought.push(self.sought(url, item.tag.filter(|_| *is_exact)).await);
                are_promised.push(is_pinned || takes_on_trust && item.held);
            }
            let found = self.server.find_files(&sought, asks_members).await;
            let files = found.into_iter().zip(are_promised);
            choice.tell(Some(
                files
                    .filter(|(is_there, is_promised)| !is_there.unwrap_or(*is_promised))
                    .count(),
            ));
        }
        choice.meaning(self.name())
    }

    async fn sought(&self, url: Url, tag: Option<String>) -> Vec<SoughtTask> {
        let entry = Entry {
            tag,
            ..Entry::new("", normalize(&url).unwrap_or(url))
        };
        let version = entry.version();
        let tasks = Catalogue::of(&self.notes.node)
            .tasks_for(moved(self.request, entry.url))
            .await;
        tasks.into_iter().map(|task| (task, version)).collect()
    }

    /// Records a whole listing that the source gave when it was `asked`.
    async fn saw(&self, tree: &Tree, asked: Instant) -> Option<()> {
        let version = tree.version();
        let reading = Box::pin(async {
            let (known, listings) = self.known(Reach::Here).await;
            let meant = self
                .choose(&known, &listings, &Selection::default(), false)
                .await;
            let claims = known.counting(false);
            (known, claims, meant.map(|it| it.version))
        });
        self.claims().saw(&version, asked, reading).await?;
        let (topic, name) = place_of(self.notes, self.request)?;
        topic
            .write(vec![(
                format!("{name} {version}"),
                serde_json::to_string(tree).ok()?,
            )])
            .await;
        Some(())
    }
}

pub(super) fn is_inside(request: &Fetch, tree: &Tree) -> bool {
    tree.items
        .iter()
        .all(|it| url_of(&request.url, it).is_some())
}

/// The notes of a job that has listed a folder without a login. Returns `None` if they cannot hold the listing.
pub(super) async fn for_job(notes: &Notes, request: &Fetch, tree: &Tree) -> Option<Vec<JobNote>> {
    let (topic, name) = place_of(notes, request)?;
    if !is_inside(request, tree) {
        return None;
    }
    let mut all = topic
        .for_job(vec![(name, serde_json::to_string(tree).ok()?)])
        .await?;
    let folder = Folder::of(notes, request)?;
    let claims = folder.claims();
    let known = claims.read(RefusalAge::default(), Reach::Keepers).await;
    all.extend(
        folder
            .server
            .for_job(claims.for_job(&known, &tree.version()))
            .await?,
    );
    Some(all)
}

/// The note of a job that has read the files of the listing `version`.
pub(super) async fn exactness_for_job(
    notes: &Notes,
    request: &Fetch,
    version: &str,
    is_exact: bool,
) -> Option<Vec<JobNote>> {
    let folder = Folder::of(notes, request)?;
    let texts = vec![(exactness_name(version), is_exact.to_string())];
    folder.server.for_job(texts).await
}

/// Notes the `page` that the source has given of a folder to a caller without a login, or else its refusal.
pub(super) async fn note(
    notes: &Arc<Notes>,
    request: &Fetch,
    page: Option<&Page>,
    asked: Instant,
) -> Option<()> {
    let (topic, name) = place_of(notes, request)?;
    let listing = topic.current(&name, Reach::Here).await;
    // A web URL may also be the topic of a hub or registry, so it counts as a folder only after a job has listed it.
    if listing.is_none() && is_web(&request.url) {
        return None;
    }
    let Some(page) = page else {
        notes.spawn(Box::pin(async move { topic.close().await }));
        return None;
    };
    let mut tree = None;
    if page.entries.iter().all(names_version) {
        tree = Tree::of_page(page).filter(|it| !it.items.is_empty() && is_inside(request, it));
    }
    let own = Arc::clone(notes);
    let request = request.clone();
    notes.spawn(Box::pin(async move {
        if let Some(listing) = listing
            && !topic.closure(CLOSED, Reach::Keepers).await.spares(&listing)
        {
            topic.reopen().await;
        }
        if let Some((tree, folder)) = tree.zip(Folder::of(&own, &request)) {
            folder.saw(&tree, asked).await;
        }
    }));
    Some(())
}

/// What the folder of `request` means, with its listing.
#[dfnode_base::compiled_once]
pub(super) async fn recall(
    notes: &Notes,
    request: &Fetch,
    selection: &Selection,
    reach: Reach,
) -> Option<(Page, StaleResolution)> {
    let folder = Folder::of(notes, request)?;
    let (known, listings) = folder.known(reach).await;
    // Without a job the files may have left the cluster, so it is worth retrying the source first.
    if reach == Reach::Here && !known.has_job() {
        return None;
    }
    let mut meaning = folder.choose(&known, &listings, selection, true).await?;
    let listing = listings.iter().find(|it| it.version == meaning.version)?;
    let page = listing
        .tree
        .at(&listing.rest)
        .into_page(|item| url_of(&request.url, item))?;
    // The job of an older release does not keep the versions that it has listed.
    let is_of_older_pin = meaning.is_pinned && !known.has(ClaimOrigin::Pin, &meaning.version);
    let is_numbered = [ClaimOrigin::Pin, ClaimOrigin::Preheat, ClaimOrigin::Own]
        .into_iter()
        .any(|word| known.has(word, &meaning.version));
    meaning.binds_files = listing.is_exact && is_numbered && !is_of_older_pin;
    // A download of a file in the folder, or of a long listing, makes no claim.
    meaning.may_be_outdated |= meaning.binds_files;
    Some((page, meaning))
}

/// What the folder would mean. Its listings may be long, so they are read only if there is a choice.
pub(super) async fn would_mean(notes: &Notes, request: &Fetch) -> Option<StaleResolution> {
    let folder = Folder::of(notes, request)?;
    let known = folder
        .claims()
        .read(RefusalAge::default(), Reach::Here)
        .await;
    let choice = VersionChooser::among(&known.counting(false));
    if choice.open().is_none() {
        let mut meaning = choice.meaning(folder.name())?;
        meaning.binds_files = folder.exactness(&meaning.version, Reach::Here).await != Some(false);
        return Some(meaning);
    }
    Some(
        recall(notes, request, &Selection::default(), Reach::Keepers)
            .await?
            .1,
    )
}

/// Whether this host has all files of what the folder means. `None` if they are too many, or their versions unknown.
pub(super) async fn is_here(notes: &Notes, request: &Fetch) -> Option<bool> {
    let folder = Folder::of(notes, request)?;
    let (page, meaning) = recall(notes, request, &Selection::default(), Reach::Keepers).await?;
    if !meaning.binds_files || page.entries.len() > PAGE_FILES {
        return None;
    }
    let mut sought = Vec::new();
    for entry in page.entries {
        if entry.length != Some(0) {
            sought.push(folder.sought(entry.url, entry.tag).await);
        }
    }
    Some(
        !folder
            .server
            .find_files(&sought, false)
            .await
            .contains(&None),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_item_leaves_its_folder() {
        for (folder, path, url, is_taken) in [
            ("http://h/d/", "a", Some("http://h/d/a"), true),
            ("http://h/d/", "a", Some("http://other/d/a"), false),
            ("http://h/d/", "a", Some("http://h/d/../a"), false),
            ("s3://b/d/?endpoint=e", "a b", None, true),
            ("s3://b/d/?endpoint=e", "../a", None, false),
            (
                "s3://b/d/?endpoint=e",
                "a",
                Some("s3://b/d/a?endpoint=x"),
                false,
            ),
        ] {
            let mut item = Item::new(path.to_owned(), None, None);
            item.url = url.map(str::to_owned);
            assert_eq!(
                url_of(&folder.parse().unwrap(), &item).is_some(),
                is_taken,
                "{item:?}"
            );
        }
    }
}
