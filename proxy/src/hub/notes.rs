//! Notes what a hub gives of a model to a caller without a login, and recalls it while the hub is down.
//!
//! A response to a caller with a login is noted only after the hub has shown that it needs none. A refusal closes the
//! model: no older note of it counts.

use std::sync::Arc;
use std::time::Duration;

use dfnode_content::upstream::credential::remove_login;
use dfnode_content::upstream::head;
use dfnode_http::{Body, copy};
use dfnode_node::OutagePulls;
use dfnode_node::get::Fetch;
use dfnode_source::hubs::{File, Hub, Place, Question, is_hash, may_be_on_display};
use dfnode_source::is_credentialed;
use dfnode_tracker::SourceFailure;
use hyper::header::{HOST, HeaderMap};
use hyper::{Request, Response, StatusCode};
use serde::{Deserialize, Serialize};

use super::file::{COMMIT, ERROR_CODE, NO_SUCH_FILE, fetch_of};
use super::listing::{MAX_PAGE_BYTES, Page};
use super::state::{Key, key_of};
use crate::long_notes;
use crate::shared::ProxyContext;
use crate::tools::Site;

const CLOSED: &str = "closed";

/// What a note says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Record {
    /// The commit of a branch or tag.
    Commit(String),
    File(File),
    /// A commit lacks the file. Clients look for many optional ones.
    Absent,
    Page(Page),
    Closed,
}

pub(super) fn repository_key(place: &Place) -> Key {
    key_of(&[&place.endpoint, &place.name()])
}

fn branch_name(place: &Place) -> String {
    format!("branch {}", place.revision)
}

fn file_name(commit: &str, place: &Place) -> String {
    format!("file {commit} {}", place.path)
}

fn page_name(request: &Request<()>) -> String {
    let target = request.uri().path_and_query();
    format!("page {}", target.map_or("", |target| target.as_str()))
}

/// The notes of one model.
struct Book<'a> {
    shared: &'a ProxyContext,
    topic: url::Url,
}

impl<'a> Book<'a> {
    /// Data sets have no notes: their many files would push out those of models and images.
    fn of(shared: &'a ProxyContext, place: &Place) -> Option<Self> {
        let is_on = shared.node.settings().outage_pulls() != OutagePulls::Off;
        let topic = format!("{}/{}", place.endpoint, place.name());
        let topic = topic.parse().ok()?;
        (is_on && place.kind == "models").then_some(Self { shared, topic })
    }

    /// Whether this host has not lately noted this record. It counts as noted from now on.
    fn is_news(&self, name: &str, record: &Record) -> bool {
        let (noted, key) = (
            &self.shared.hubs.noted,
            key_of(&[self.topic.as_str(), name]),
        );
        let hash = key_of(&[&format!("{record:?}")]);
        let is_news = noted.get(&key) != Some(hash);
        if is_news {
            noted.insert(key, hash);
        }
        is_news
    }

    async fn write(&self, records: Vec<(String, Record)>) {
        let texts = records
            .into_iter()
            .filter_map(|(name, record)| Some((name, serde_json::to_string(&record).ok()?)));
        long_notes::write(&self.shared.node, &self.topic, texts.collect()).await;
    }

    /// Writes a record about the commit of `place`, and which commit its branch has.
    async fn write_at(&self, place: &Place, commit: &str, record: Record) {
        let mut records = vec![(file_name(commit, place), record)];
        if commit != place.revision {
            records.push((branch_name(place), Record::Commit(commit.to_owned())));
        }
        records.retain(|(name, record)| self.is_news(name, record));
        self.write(records).await;
    }

    async fn close(&self) {
        self.write(vec![(CLOSED.to_owned(), Record::Closed)]).await;
    }

    /// Finds a record, unless the model was closed later.
    async fn find(&self, name: &str) -> Option<Record> {
        let (node, topic) = (&self.shared.node, &self.topic);
        let (found, closed) = tokio::join!(
            long_notes::find(node, topic, name, 2 * MAX_PAGE_BYTES),
            long_notes::find(node, topic, CLOSED, 0)
        );
        let (text, age) = found?;
        if closed.is_some_and(|(_, closed)| closed <= age) {
            return None;
        }
        serde_json::from_str(&text).ok()
    }
}

/// Returns the commit that `place` had, with its [`Record::File`] or [`Record::Absent`].
pub(super) async fn recall_file(shared: &ProxyContext, place: &Place) -> Option<(String, Record)> {
    let (book, mut commit) = (Book::of(shared, place)?, place.revision.clone());
    if place.hub == Hub::HuggingFace && !is_hash(&commit) {
        let Record::Commit(noted) = book.find(&branch_name(place)).await? else {
            return None;
        };
        commit = Some(noted).filter(|noted| is_hash(noted))?;
    }
    let record = book.find(&file_name(&commit, place)).await?;
    // A member wrote this.
    let is_sound = match &record {
        Record::File(file) => {
            file.revision == commit && file.digest.as_deref().is_some_and(is_hash)
        }
        Record::Absent => true,
        Record::Commit(_) | Record::Page(_) | Record::Closed => false,
    };
    is_sound.then_some((commit, record))
}

pub(super) async fn recall_page(
    shared: &ProxyContext,
    top: &Place,
    request: &Request<()>,
) -> Option<Page> {
    let Record::Page(page) = Book::of(shared, top)?.find(&page_name(request)).await? else {
        return None;
    };
    Some(page)
}

/// Notes a file that the hub has described to the caller of `fetch`, if it is public.
pub(super) fn saw_file(shared: &Arc<ProxyContext>, place: &Place, fetch: &Fetch, file: &File) {
    let has_login = is_credentialed(&fetch.url, &fetch.headers);
    let (own, place, file) = (Arc::clone(shared), place.clone(), file.clone());
    shared.spawn(async move {
        let Some(book) = Book::of(&own, &place) else {
            return;
        };
        let commit = file.revision.clone();
        if !has_login || is_public(&book, &place.at(&commit, &place.path)).await {
            book.write_at(&place, &commit, Record::File(file)).await;
        }
    });
}

/// Closes the model if the hub also refuses the file to a caller without a login.
pub(super) fn saw_refusal(shared: &Arc<ProxyContext>, place: &Place) {
    let (own, place) = (Arc::clone(shared), place.clone());
    shared.spawn(async move {
        if let Some(book) = Book::of(&own, &place) {
            // An earlier success must not outweigh the refusal.
            let (public, key) = (&own.hubs.public, revision_key(&place));
            if public.get(&key) == Some(true) {
                public.remove(&key);
            }
            is_public(&book, &place).await;
        }
    });
}

fn revision_key(place: &Place) -> Key {
    key_of(&[&place.endpoint, &place.name(), &place.revision])
}

/// Whether the hub gives the file to anybody. One file tells for its revision, unless a gated model may display it.
async fn is_public(book: &Book<'_>, place: &Place) -> bool {
    let (shared, key) = (book.shared, revision_key(place));
    let _turn = shared.hubs.checking.enter(key).await;
    if let Some(known) = shared.hubs.public.get(&key) {
        return known;
    }
    let Some(fetch) = fetch_of(shared, place, &HeaderMap::new()) else {
        return false;
    };
    let question = Question {
        max_age: Duration::ZERO,
        wants_details: false,
    };
    let described = shared.node.describe(&fetch, place, question).await;
    if described.is_err() || !may_be_on_display(&place.path) {
        shared.hubs.public.insert(key, described.is_ok());
    }
    if matches!(described, Err(SourceFailure::Refused { .. })) {
        book.close().await;
    }
    described.is_ok()
}

/// Notes a page of a listing, as the hub gives it without a login.
pub(super) fn saw_page(
    shared: &Arc<ProxyContext>,
    site: &Site,
    top: Place,
    mut request: Request<()>,
    page: Page,
) {
    let (own, origin) = (Arc::clone(shared), site.origin.clone());
    shared.spawn(async move {
        let (name, mut record) = (page_name(&request), Record::Page(page));
        let Some(book) = Book::of(&own, &top).filter(|book| book.is_news(&name, &record)) else {
            return;
        };
        if remove_login(request.headers_mut()) {
            let Ok(answer) = own.client.send_in_time(&origin, copy(&request)).await else {
                return;
            };
            if is_refusal(&answer) {
                return book.close().await;
            }
            let Some(page) = Page::of(answer).await.1 else {
                return;
            };
            record = Record::Page(page);
        }
        let branch = branch_of(&top, &request, &record);
        let branch = branch.filter(|(name, record)| book.is_news(name, record));
        book.write([(name, record)].into_iter().chain(branch).collect())
            .await;
    });
}

/// The note of a branch's commit, if the page is the description of a revision.
fn branch_of(top: &Place, request: &Request<()>, record: &Record) -> Option<(String, Record)> {
    #[derive(Deserialize)]
    struct Revision {
        sha: String,
    }
    let Record::Page(page) = record else {
        return None;
    };
    let Revision { sha } = serde_json::from_str(&page.json).ok()?;
    let (_, rest) = request.uri().path().split_once(&top.name())?;
    let revision = match rest {
        "" => top.revision.clone(),
        rest => rest.strip_prefix("/revision/")?.replace("%2F", "/"),
    };
    Some((branch_name(&top.at(&revision, "")), Record::Commit(sha)))
}

/// To a user whom it knows, the hub denies that a private repository exists.
fn is_refusal(answer: &Response<Body>) -> bool {
    let code = answer.headers().get(ERROR_CODE);
    matches!(answer.status().as_u16(), 401 | 403) || code.is_some_and(|code| code == "RepoNotFound")
}

/// Notes that a file is absent, or that the model is refused. `place` is the file, or for a listing the top folder.
pub(super) fn saw_relayed(
    shared: &Arc<ProxyContext>,
    site: &Site,
    place: Place,
    request: &Request<()>,
    answer: &Response<Body>,
) {
    let (own, origin, mut request) = (Arc::clone(shared), site.origin.clone(), head(request));
    let has_login = remove_login(request.headers_mut());
    let is_refused = is_refusal(answer);
    let commit = commit_without_file(answer).filter(|_| !place.path.is_empty());
    if !is_refused && commit.is_none() {
        return;
    }
    shared.spawn(async move {
        let Some(book) = Book::of(&own, &place) else {
            return;
        };
        request.headers_mut().remove(HOST);
        let without_login = async || {
            let answer = own.client.send_in_time(&origin, copy(&request)).await;
            answer.ok()
        };
        let Some(commit) = commit else {
            if !has_login || without_login().await.as_ref().is_some_and(is_refusal) {
                book.close().await;
            }
            return;
        };
        let is_known = own.hubs.public.get(&revision_key(&place.at(&commit, ""))) == Some(true);
        if has_login
            && !is_known
            && without_login().await.as_ref().and_then(commit_without_file) != Some(commit.clone())
        {
            return;
        }
        book.write_at(&place, &commit, Record::Absent).await;
    });
}

fn commit_without_file(answer: &Response<Body>) -> Option<String> {
    let text = |name| answer.headers().get(name)?.to_str().ok();
    let is_absent = answer.status() == StatusCode::NOT_FOUND && text(ERROR_CODE)? == NO_SUCH_FILE;
    let commit = text(COMMIT).filter(|commit| is_absent && is_hash(commit));
    commit.map(str::to_owned)
}
