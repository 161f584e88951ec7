//! The requests of the Hugging Face hub.

use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::{CONTENT_LENGTH, ETAG, HeaderMap, LINK, LOCATION};
use serde::Deserialize;
use url::Url;

use super::{File, Place, entry, is_hash};
use crate::failure::final_;
use crate::head::{number, text};
use crate::listing::{Asker, Page, bounded};
use crate::response::Response;
use crate::url_parts::{encode, encode_path, with_query};

/// The header that names the commit of a file.
pub(super) const COMMIT: &str = "x-repo-commit";
const FIRST_QUERY: &str = "recursive=true&expand=false";

#[derive(Deserialize)]
struct Revision {
    sha: String,
}

#[derive(Deserialize)]
struct Item {
    r#type: String,
    path: String,
    size: Option<u64>,
    oid: Option<String>,
    lfs: Option<Large>,
}

#[derive(Deserialize)]
struct Large {
    oid: String,
}

fn url(text: &str) -> Result<Url, SourceFailure> {
    with_query(text, &[]).map_err(final_)
}

pub(super) fn file_url(place: &Place) -> Result<Url, SourceFailure> {
    let (revision, path) = (encode(&place.revision), encode_path(&place.path));
    url(&format!(
        "{}/{}/resolve/{revision}/{path}",
        place.endpoint,
        place.short_name()
    ))
}

/// Asks for the head of a file, which the hub gives only to those who may read it.
pub(super) async fn describe(
    asker: &Asker<'_>,
    place: &Place,
    wants_length: bool,
) -> Result<File, SourceFailure> {
    let (url, none) = (file_url(place)?, HeaderMap::new());
    let answer = asker.send(Method::HEAD, url.clone(), &none).await?;
    let headers = answer.response.headers();
    let commit = text(headers, COMMIT).filter(|commit| is_hash(commit));
    let tag = text(headers, "x-linked-etag").or_else(|| text(headers, ETAG));
    let tag = tag.map(|tag| tag.trim_start_matches("W/").trim_matches('"'));
    let mut file = File {
        revision: commit.ok_or_else(|| asker.malformed())?.to_owned(),
        digest: tag.filter(|tag| is_hash(tag)).map(str::to_owned),
        length: length_of(&answer.response),
    };
    // For a small file the hub redirects to a cache of its own, which alone names the length.
    let target = text(headers, LOCATION).and_then(|target| url.join(target).ok());
    if let Some(target) = target.filter(|target| target.origin() == url.origin())
        && wants_length
        && file.length.is_none()
    {
        file.length = length_of(&asker.send(Method::HEAD, target, &none).await?.response);
    }
    Ok(file)
}

fn length_of(response: &Response) -> Option<u64> {
    let own = text(response.headers(), CONTENT_LENGTH).filter(|_| response.status().is_success());
    number(text(response.headers(), "x-linked-size").or(own)?)
}

/// A cursor is `COMMIT?QUERY`.
pub(super) async fn list(
    asker: &Asker<'_>,
    folder: &Place,
    cursor: Option<&str>,
) -> Result<Page, SourceFailure> {
    let api = format!("{}/api/{}", folder.endpoint, folder.name());
    let (commit, query) = match cursor.and_then(|cursor| cursor.split_once('?')) {
        Some((commit, query)) => (commit.to_owned(), query),
        None if is_hash(&folder.revision) => (folder.revision.clone(), FIRST_QUERY),
        None => {
            let url = url(&format!("{api}/revision/{}", encode(&folder.revision)))?;
            (asker.json::<Revision>(url).await?.sha, FIRST_QUERY)
        }
    };
    if !is_hash(&commit) {
        return Err(asker.malformed());
    }
    let tree = format!("{api}/tree/{commit}/{}", encode_path(&folder.path));
    let mut tree = url(tree.trim_end_matches('/'))?;
    tree.set_query(Some(query));
    let listing = asker.get(tree).await?;
    let items: Vec<Item> = serde_json::from_str(&listing.text).map_err(|_| asker.malformed())?;
    let files = items.iter().filter(|item| item.r#type == "file");
    let entries = files.filter_map(|item| {
        let digest = item
            .lfs
            .as_ref()
            .map(|large| &large.oid)
            .or(item.oid.as_ref());
        entry(
            folder,
            &folder.at(&commit, &item.path),
            item.size,
            digest.map(String::as_str),
        )
    });
    // Only the query of the link is used, so the token goes nowhere else.
    let mut links = text(&listing.headers, LINK).unwrap_or_default().split('<');
    let next = links.find_map(|link| {
        let (url, _) = link
            .split_once('>')
            .filter(|(_, about)| about.contains("next"))?;
        Some(format!("{commit}?{}", url.split_once('?')?.1))
    });
    let mut page = Page::new(bounded(entries)?, next);
    page.commit = Some(commit);
    Ok(page)
}
