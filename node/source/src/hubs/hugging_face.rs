//! The requests of the Hugging Face hub.

use dfnode_http::Via;
use dfnode_tracker::SourceFailure;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderMap, LINK, LOCATION};
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use url::Url;

use super::content_check::SHA1_DIGITS;
use super::file::{File, entry, is_hash};
use super::grants::GatedStatus;
use super::{DigestKind, FileHasher, HubPath, MAX_GIT_BYTES};
use crate::backends::url_parts::{encode, encode_path, with_query};
use crate::listing::{Page, bounded};
use crate::request::metadata_requests::Requester;
use crate::response::Response;
use crate::response::failure::final_;
use crate::response::head::{number, text};

/// The header that names the commit of a file.
pub(super) const COMMIT: &str = "x-repo-commit";
const LINKED_ETAG: &str = "x-linked-etag";
const LINKED_SIZE: &str = "x-linked-size";
const FIRST_QUERY: &str = "recursive=true&expand=false";

#[derive(Deserialize)]
struct Revision {
    sha: String,
    /// `false`, or the way in which the owner grants access.
    #[serde(default)]
    gated: Value,
}

#[derive(Deserialize)]
pub(super) struct Item {
    r#type: String,
    path: String,
    size: Option<u64>,
    oid: Option<String>,
    lfs: Option<LfsInfo>,
}

#[derive(Deserialize)]
struct LfsInfo {
    oid: String,
}

impl Item {
    /// The file that this item of the listing of `folder` stands for.
    pub(super) fn file(&self, folder: &HubPath) -> (HubPath, File) {
        let digest = self
            .lfs
            .as_ref()
            .map(|large| &*large.oid)
            .or(self.oid.as_deref());
        let mut file = File::new(&folder.revision, digest, self.size);
        file.kind = self.lfs.is_none().then_some(DigestKind::Git);
        (folder.at(&folder.revision, &self.path), file)
    }
}

fn url(text: &str) -> Result<Url, SourceFailure> {
    with_query(text, &[]).map_err(final_)
}

fn api_of(place: &HubPath) -> String {
    format!("{}/api/{}", place.endpoint, place.name())
}

pub(super) fn file_url(place: &HubPath) -> Result<Url, SourceFailure> {
    let (revision, path) = (encode(&place.revision), encode_path(&place.path));
    url(&format!(
        "{}/{}/resolve/{revision}/{path}",
        place.endpoint,
        place.short_name()
    ))
}

/// Asks for the name under which the hub keeps a repository.
pub(super) async fn full_name(
    requester: &Requester<'_>,
    place: &HubPath,
) -> Result<String, SourceFailure> {
    #[derive(Deserialize)]
    struct Repository {
        id: String,
    }
    let url = url(&api_of(place))?;
    Ok(requester.json::<Repository>(url).await?.id)
}

/// Asks whether the hub calls the repository ungated.
pub(super) async fn is_ungated(
    requester: &Requester<'_>,
    place: &HubPath,
) -> Result<bool, SourceFailure> {
    #[derive(Deserialize)]
    struct Repository {
        #[serde(default)]
        gated: Value,
    }
    let (api, revision) = (api_of(place), encode(&place.revision));
    let mut url = url(&format!("{api}/revision/{revision}"))?;
    // The whole description names every file.
    url.set_query(Some("expand=gated"));
    Ok(requester.json::<Repository>(url).await?.gated == false)
}

/// Whether a request about the repository gets a 404 that no hub would send.
pub(super) async fn is_replaced(
    requester: &Requester<'_>,
    place: &HubPath,
) -> Result<bool, SourceFailure> {
    let (name, revision) = (place.name(), place.hub.default_revision());
    let url = url(&format!(
        "{}/api/{name}/revision/{revision}",
        place.endpoint
    ))?;
    let answer = requester.ask(Method::GET, url, &HeaderMap::new()).await?;
    Ok(is_plain_404(
        answer.response.status(),
        answer.response.headers(),
    ))
}

/// Whether a response is a 404 without the marks of a hub or registry, as an ingress sends while its service is away.
pub fn is_plain_404(status: StatusCode, headers: &HeaderMap) -> bool {
    let marks = ["x-error-code", COMMIT, "docker-distribution-api-version"];
    status == StatusCode::NOT_FOUND
        && !marks.into_iter().any(|name| headers.contains_key(name))
        && !text(headers, CONTENT_TYPE).is_some_and(|it| it.contains("json"))
}

/// Asks for the head of a file, which the hub gives only to those who may read it.
pub(super) async fn describe(
    requester: &Requester<'_>,
    place: &HubPath,
    listed: Option<File>,
    wants_details: bool,
) -> Result<File, SourceFailure> {
    let (url, none) = (file_url(place)?, HeaderMap::new());
    let answer = requester.send(Method::HEAD, url.clone(), &none).await?;
    let headers = answer.response.headers();
    let commit = text(headers, COMMIT).filter(|commit| is_hash(commit));
    let commit = commit.ok_or_else(|| requester.malformed())?;
    let target = text(headers, LOCATION).and_then(|target| url.join(target).ok());
    let leaves_hub = target
        .as_ref()
        .is_some_and(|target| target.origin() != url.origin());
    let (mut file, is_from_node) = (
        of_head(&answer.response, commit, leaves_hub),
        Via::has_any_node(headers),
    );
    let has_linked_size = headers.contains_key(LINKED_SIZE);
    if let Some(listed) = listed {
        file = File {
            length: listed.length.or(file.length),
            ..listed
        };
    } else if wants_details {
        // For a small file the hub redirects to a cache of its own, which alone names the length.
        if let Some(target) = target.filter(|_| !leaves_hub && file.length.is_none()) {
            let cached = requester.send(Method::HEAD, target, &none).await;
            file.length = cached.ok().and_then(|it| length_of(&it.response));
        }
        let (lookups, place) = (requester.lookups, place.at(commit, &place.path));
        if is_in_doubt(&file, has_linked_size)
            && let Some(listed) = lookups.find(requester, &place).await
        {
            file = File {
                length: listed.length.or(file.length),
                ..listed
            };
        }
    }
    if file.kind() == DigestKind::Sha256 {
        requester.keep_location(file_url(&place.at(commit, &place.path))?, &answer);
    }
    Ok(File {
        is_from_node,
        ..file
    })
}

/// What the head of a file says. Only the hub's own header can name a SHA-256, and only outside git.
fn of_head(response: &Response, commit: &str, leaves_hub: bool) -> File {
    let headers = response.headers();
    let tag = text(headers, LINKED_ETAG).or_else(|| text(headers, ETAG));
    let tag = tag.map(|tag| tag.trim_start_matches("W/").trim_matches('"'));
    let mut file = File::new(commit, tag, length_of(response));
    let may_be_git = commit.len() != SHA1_DIGITS || Via::has_any_node(headers);
    let is_large = !may_be_git || leaves_hub || headers.contains_key(LINKED_SIZE);
    let is_of_nothing = |tag| FileHasher::new(DigestKind::Git, tag, 0).check(tag).is_ok();
    if tag.is_some_and(is_of_nothing) {
        (file.kind, file.length) = (Some(DigestKind::Git), Some(0));
    } else if !(is_large && headers.contains_key(LINKED_ETAG)) {
        file.kind = Some(DigestKind::Tag);
    }
    file
}

/// Whether a head differs from those of the hub itself, so that the listing is worth a request. Hubs limit those.
fn is_in_doubt(file: &File, has_linked_size: bool) -> bool {
    let is_sha1 = |hash: &str| hash.len() == SHA1_DIGITS;
    let is_usual = match file.kind() {
        DigestKind::Git => return false,
        DigestKind::Sha256 => has_linked_size,
        DigestKind::Tag => {
            file.digest.as_deref().is_some_and(is_sha1)
                && matches!(file.length, Some(1..=MAX_GIT_BYTES))
        }
    };
    !(is_usual && is_sha1(&file.revision))
}

fn length_of(response: &Response) -> Option<u64> {
    let own = text(response.headers(), CONTENT_LENGTH).filter(|_| response.status().is_success());
    number(text(response.headers(), LINKED_SIZE).or(own)?)
}

/// A cursor is `COMMIT?QUERY`.
pub(super) async fn list(
    requester: &Requester<'_>,
    folder: &HubPath,
    cursor: Option<&str>,
) -> Result<Page, SourceFailure> {
    let api = api_of(folder);
    let (commit, query) = match cursor.and_then(|cursor| cursor.split_once('?')) {
        Some((commit, query)) => (commit.to_owned(), query),
        None if is_hash(&folder.revision) => (folder.revision.clone(), FIRST_QUERY),
        None => {
            let url = url(&format!("{api}/revision/{}", encode(&folder.revision)))?;
            let asked = Instant::now();
            let Revision { sha, gated } = requester.json(url).await?;
            let is_absent = gated == false;
            let answers = requester.grants.of(requester.request, folder);
            if is_hash(&sha) {
                answers.keep_gate(&sha, GatedStatus { is_absent, asked });
            }
            (sha, FIRST_QUERY)
        }
    };
    if !is_hash(&commit) {
        return Err(requester.malformed());
    }
    let folder = &folder.at(&commit, &folder.path);
    let (items, next) = tree(requester, folder, query).await?;
    let files = || items.iter().map(|item| item.file(folder));
    let entries = bounded(files().filter_map(|file| entry(folder, file)))?;
    requester
        .listings
        .keep_listing(requester.request, folder, files());
    let mut page = Page::new(entries, next.map(|query| format!("{commit}?{query}")));
    page.commit = Some(commit);
    Ok(page)
}

/// Returns the files on one page of the listing of `folder`, which names a commit, and the query of the next page.
pub(super) async fn tree(
    requester: &Requester<'_>,
    folder: &HubPath,
    query: &str,
) -> Result<(Vec<Item>, Option<String>), SourceFailure> {
    let (name, commit, path) = (folder.name(), &folder.revision, encode_path(&folder.path));
    let tree = format!("{}/api/{name}/tree/{commit}/{path}", folder.endpoint);
    let mut tree = url(tree.trim_end_matches('/'))?;
    tree.set_query(Some(query));
    let listing = requester.get(tree).await?;
    let mut items: Vec<Item> =
        serde_json::from_str(&listing.text).map_err(|_| requester.malformed())?;
    // Only the query of the link is used, so the token goes nowhere else.
    let values = listing.headers.get_all(LINK).iter();
    let mut links = values
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split('<'));
    let next = links.find_map(|link| {
        let (url, _) = link
            .split_once('>')
            .filter(|(_, about)| about.contains("next"))?;
        Some(url.split_once('?')?.1.to_owned())
    });
    if query == FIRST_QUERY && next.is_none() && omits_subfolders(&items) {
        return Err(final_(
            "the hub names subfolders but does not list their files; name the files in a list, with -i",
        ));
    }
    items.retain(|item| item.r#type == "file");
    Ok((items, next))
}

/// Whether a whole listing has folders but only one level. Git has no empty folders, so `recursive` was ignored.
fn omits_subfolders(items: &[Item]) -> bool {
    let level = |item: &Item| item.path.matches('/').count();
    let folder = items.iter().find(|item| item.r#type == "directory");
    folder
        .map(level)
        .is_some_and(|top| items.iter().all(|item| level(item) == top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_without_its_files_is_noticed() {
        let text = r#"[{"type": "file", "path": "a"}, {"type": "directory", "path": "d"},
            {"type": "file", "path": "d/b"}]"#;
        let items: Vec<Item> = serde_json::from_str(text).unwrap();
        assert_eq!(
            [1, 2, 3].map(|end| omits_subfolders(&items[..end])),
            [false, true, false]
        );
    }
}
