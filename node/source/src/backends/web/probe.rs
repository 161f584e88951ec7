//! Asks a web server what a link without a final slash leads to, and whether a folder's page is a file.

use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::{CONTENT_LENGTH, ETAG, HeaderMap, LAST_MODIFIED, LOCATION};
use url::Url;

use super::folder::{Folder, with_slash};
use super::index_page::{IndexPage, has_type};
use crate::file_names::{extension, is_page, is_same_path};
use crate::head::text;
use crate::listing::Entry;
use crate::requester::{Document, MAX_PAGE_BYTES, Requester};
use crate::send::FinalResponse;
use crate::url_parts::below;

/// The files that servers send in the place of a listing.
const INDEX_FILES: [&str; 2] = ["index.html", "index.htm"];

pub(super) enum Kind {
    File,
    /// A file with links.
    Page(Box<IndexPage>),
    Folder(Url),
}

const fn may_pass(failure: &SourceFailure) -> bool {
    matches!(
        failure,
        SourceFailure::Transient { .. } | SourceFailure::Busy { .. }
    )
}

/// What `entry` is. If the server refuses it, it counts as a file, whose download tells the user why.
pub(super) async fn kind_of(
    requester: &Requester<'_>,
    entry: &Entry,
) -> Result<Kind, SourceFailure> {
    let is_named_like_data = extension(&entry.path).is_some() && !is_page(&entry.path);
    match ask(requester, entry).await {
        Err(failure) if is_named_like_data || !may_pass(&failure) => Ok(Kind::File),
        kind => kind,
    }
}

fn is_moved_to_folder(answer: &FinalResponse) -> bool {
    answer.hops.iter().any(|hop| {
        let written = hop.headers.get(LOCATION);
        hop.to.path().ends_with('/') || written.is_some_and(|it| it.as_bytes().ends_with(b"/"))
    })
}

async fn ask(requester: &Requester<'_>, entry: &Entry) -> Result<Kind, SourceFailure> {
    let (url, none, is_named_page) = (&entry.url, HeaderMap::new(), is_page(&entry.path));
    let has_links = |answer: &FinalResponse| {
        let headers = answer.response.headers();
        let length = text(headers, CONTENT_LENGTH).and_then(|it| it.parse::<usize>().ok());
        (is_named_page || has_type(headers, "html")) && length <= Some(MAX_PAGE_BYTES)
    };
    // Not every server knows HEAD, so only its success counts.
    if !is_named_page
        && let Ok(answer) = requester.send(Method::HEAD, url.clone(), &none).await
        && !has_links(&answer)
        && !is_moved_to_folder(&answer)
    {
        return Ok(Kind::File);
    }
    let answer = requester.ask(Method::GET, url.clone(), &none).await?;
    let slashed = with_slash(url);
    let is_astray = answer
        .hops
        .last()
        .is_some_and(|it| !is_same_path(&it.to, &slashed));
    // Caddy does not escape the folder's name in its redirect, and a server behind a proxy names its inner path.
    if is_astray
        && is_moved_to_folder(&answer)
        && let Ok(direct) = requester.send(Method::GET, slashed.clone(), &none).await
        && direct.redirect.is_none()
    {
        return Ok(Kind::Folder(slashed));
    }
    let answer = requester.accept(&Method::GET, answer)?;
    if let Some(moved) = answer
        .redirect
        .as_ref()
        .filter(|it| it.url.path().ends_with('/'))
    {
        if !is_astray {
            return Ok(Kind::Folder(slashed));
        }
        // Some servers redirect from `index.html` to its folder.
        if !is_named_page && has_links(&answer) {
            return Ok(Kind::Folder(moved.url.clone()));
        }
    }
    if !has_links(&answer) {
        return Ok(Kind::File);
    }
    let found = requester.document(answer, url).await?;
    let page = IndexPage::parse(found.url, &found.headers, &found.body)?;
    let folder = Folder::new(&slashed, &slashed, 0);
    // A sign-in page must not be saved as the file. As a folder, this entry alone fails.
    let mut is_folder = page.is_sign_in() && (page.url != *url || !is_named_page && !page.is_dated)
        || page.links().any(|(_, link)| folder.entry(&link).is_some());
    if !is_folder && !is_named_page && !page.is_dated && url.query() == requester.url().query() {
        is_folder = match requester.send(Method::GET, slashed.clone(), &none).await {
            Err(failure) if may_pass(&failure) => return Err(failure),
            answer => answer.is_ok(),
        };
    }
    Ok(if is_folder {
        Kind::Folder(slashed)
    } else {
        Kind::Page(Box::new(page))
    })
}

/// The file of `folder` that the server has sent as the folder's `page`, if there is one.
pub(super) async fn index_file(
    requester: &Requester<'_>,
    folder: &Folder,
    page: &Document,
) -> Result<Option<Entry>, SourceFailure> {
    let date = page.headers.get(LAST_MODIFIED);
    if let Some(entry) = folder.entry(&page.url).filter(|it| is_page(&it.path)) {
        return Ok(Some(entry));
    }
    for name in INDEX_FILES {
        let url = below(&folder.url, name);
        match requester.get(url.clone()).await {
            Ok(file) => {
                let is_same = file.body == page.body
                    || date.is_some() && file.headers.get(LAST_MODIFIED) == date;
                if is_same && file.url.path() != with_slash(&url).path() {
                    return Ok(Some(Entry::new(name, url)));
                }
            }
            Err(failure)
                if may_pass(&failure) && (date.is_some() || page.headers.contains_key(ETAG)) =>
            {
                return Err(failure);
            }
            Err(_) => {}
        }
    }
    Ok(None)
}
