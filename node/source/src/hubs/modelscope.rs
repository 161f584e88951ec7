//! The requests of the ModelScope hub.

use dfnode_http::Via;
use dfnode_tracker::SourceFailure;
use hyper::{Method, StatusCode};
use serde::Deserialize;
use url::Url;

use super::HubPath;
use super::file::{File, entry};
use crate::backends::url_parts::with_query;
use crate::http::range_header;
use crate::listing::{Page, bounded};
use crate::request::metadata_requests::Requester;
use crate::response::failure::final_;

/// The hub silently cuts a model's listing at this length.
const MAX_LISTED: usize = 3000;
/// The length of a page of a data set's listing.
const PAGE_ENTRIES: usize = 200;
/// The limit on the pages that are searched for one file's digest.
const MAX_SEARCHED_PAGES: usize = 16;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    data: Data,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Data {
    files: Option<Vec<Item>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Item {
    path: String,
    r#type: String,
    size: Option<u64>,
    sha256: Option<String>,
}

impl Item {
    fn file(&self, folder: &HubPath) -> (HubPath, File) {
        let file = File::new(&folder.revision, self.sha256.as_deref(), self.size);
        (folder.at(&folder.revision, &self.path), file)
    }
}

fn api(place: &HubPath, end: &str, query: &[(&str, Option<&str>)]) -> Result<Url, SourceFailure> {
    let query = [&[("Revision", Some(&*place.revision))], query].concat();
    with_query(
        &format!("{}/api/v1/{}/{end}", place.endpoint, place.name()),
        &query,
    )
    .map_err(final_)
}

pub(super) fn file_url(place: &HubPath) -> Result<Url, SourceFailure> {
    api(place, "repo", &[("FilePath", Some(&place.path))])
}

fn is_paged(place: &HubPath) -> bool {
    place.kind == "datasets"
}

async fn items(
    requester: &Requester<'_>,
    folder: &HubPath,
    is_deep: bool,
    page: usize,
) -> Result<Vec<Item>, SourceFailure> {
    let numbers = [page, PAGE_ENTRIES].map(|number| is_paged(folder).then(|| number.to_string()));
    let query = [
        ("Recursive", Some(if is_deep { "True" } else { "False" })),
        (
            "Root",
            Some(folder.path.trim_end_matches('/')).filter(|root| !root.is_empty()),
        ),
        ("PageNumber", numbers[0].as_deref()),
        ("PageSize", numbers[1].as_deref()),
    ];
    let end = if is_paged(folder) {
        "repo/tree"
    } else {
        "repo/files"
    };
    let listing: Listing = requester.json(api(folder, end, &query)?).await?;
    let items = listing.data.files.unwrap_or_default();
    // These files need no listing of their own.
    let files = items.iter().map(|item| item.file(folder));
    requester
        .listings
        .keep_listing(requester.request, folder, files);
    Ok(items)
}

/// Finds the digest of a file unless it is `listed`, and reads its first byte, because a listing proves no right.
pub(super) async fn describe(
    requester: &Requester<'_>,
    place: &HubPath,
    listed: Option<File>,
) -> Result<File, SourceFailure> {
    let mut file = listed;
    let folder = place.at(
        &place.revision,
        &place.path[..place.path.rfind('/').unwrap_or(0)],
    );
    let mut pages = 1..=if is_paged(place) {
        MAX_SEARCHED_PAGES
    } else {
        1
    };
    while file.is_none()
        && let Some(page) = pages.next()
    {
        let items = items(requester, &folder, false, page).await?;
        let is_last = items.len() < PAGE_ENTRIES;
        let item = items.iter().find(|item| item.path == place.path);
        file = item.map(|item| item.file(&folder).1);
        if is_last {
            break;
        }
    }
    let answer = requester
        .ask(Method::GET, file_url(place)?, &range_header(&(0..1)))
        .await?;
    let is_from_node = Via::has_any_node(answer.response.headers());
    // An empty file has no first byte.
    if answer.response.status() != StatusCode::RANGE_NOT_SATISFIABLE {
        dfnode_http::drain(requester.accept(&Method::GET, answer)?.response).await;
    }
    let file = file.unwrap_or_else(|| File::new(&place.revision, None, None));
    Ok(File {
        is_from_node,
        ..file
    })
}

/// A cursor is the number of a page.
pub(super) async fn list(
    requester: &Requester<'_>,
    folder: &HubPath,
    cursor: Option<&str>,
) -> Result<Page, SourceFailure> {
    let page = cursor.and_then(|page| page.parse().ok()).unwrap_or(1_usize);
    let mut all = items(requester, folder, true, page).await?;
    let is_cut = all.len() >= MAX_LISTED;
    if is_cut {
        all = items(requester, folder, false, page).await?;
    }
    if all.len() >= MAX_LISTED {
        return Err(final_(format!(
            "the hub lists only {MAX_LISTED} entries of a folder; name the files instead, with -i FILE"
        )));
    }
    let entries = all.iter().filter_map(|item| {
        if item.r#type != "tree" {
            return entry(folder, item.file(folder));
        }
        let place = folder.at(&folder.revision, &format!("{}/", item.path));
        entry(folder, (place, File::new(&folder.revision, None, None))).filter(|_| is_cut)
    });
    let has_more = is_paged(folder) && all.len() >= PAGE_ENTRIES;
    let next = has_more.then(|| page.saturating_add(1).to_string());
    Ok(Page::new(bounded(entries)?, next))
}
