//! Asks a web server what a link without a final slash leads to, and whether a folder's page is a file.

use std::time::Duration;

use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::{CONTENT_LENGTH, ETAG, HeaderMap, LAST_MODIFIED, LOCATION};
use tokio::time::sleep;
use url::Url;

use super::index_page::{IndexPage, has_type};
use super::link_scope::{Folder, with_slash};
use crate::backends::url_parts::below;
use crate::file_name_encoding::{extension, is_page, is_same_path};
use crate::listing::Entry;
use crate::request::metadata_requests::{Document, MAX_PAGE_BYTES, Requester};
use crate::request::send::FinalResponse;
use crate::response::head::text;

/// The files that servers send in the place of a listing.
const INDEX_FILES: [&str; 2] = ["index.html", "index.htm"];
/// The pauses before a link that has failed is tried again.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

pub(super) enum LinkTarget {
    File,
    /// A file with links.
    Page(Box<IndexPage>),
    Folder(Url),
    /// It counts as a file, whose download tells the user what is wrong.
    Unreadable,
}

const fn may_pass(failure: &SourceFailure) -> bool {
    matches!(
        failure,
        SourceFailure::Transient { .. } | SourceFailure::Busy { .. }
    )
}

pub(super) fn is_named_like_data(entry: &Entry) -> bool {
    extension(&entry.path).is_some() && !is_page(&entry.path)
}

/// Whether `entry` is named like an image, a style sheet, a script or a font.
pub(super) fn is_decoration(entry: &Entry) -> bool {
    let kinds = [
        "ico", "png", "gif", "jpg", "jpeg", "svg", "webp", "css", "js", "woff", "woff2", "ttf",
        "eot",
    ];
    extension(&entry.path).is_some_and(|end| kinds.iter().any(|it| end.eq_ignore_ascii_case(it)))
}

/// Whether the server says that it has nothing at `url`. Not every server knows HEAD, so only its success counts.
pub(super) async fn is_absent(requester: &Requester<'_>, url: &Url) -> bool {
    let none = HeaderMap::new();
    if requester
        .send(Method::HEAD, url.clone(), &none)
        .await
        .is_ok()
    {
        return false;
    }
    let answer = requester.send(Method::GET, url.clone(), &none).await;
    matches!(answer, Err(SourceFailure::NotFound))
}

/// What `entry` is. Fails only if the server is busy, because one broken link must not cost the whole folder.
pub(super) async fn kind_of(
    requester: &Requester<'_>,
    entry: &Entry,
) -> Result<LinkTarget, SourceFailure> {
    let mut pauses = RETRY_PAUSES.into_iter();
    loop {
        match (ask(requester, entry).await, pauses.next()) {
            (Err(failure), Some(pause)) if may_pass(&failure) => sleep(pause).await,
            (kind @ (Ok(_) | Err(SourceFailure::Busy { .. })), _) => return kind,
            // The entry may be a page, which must not be saved without following its links. If it counts as a folder, it
            // is listed later, and a failure then affects only this entry.
            (Err(SourceFailure::Transient { .. } | SourceFailure::Final { .. }), _)
                if !is_named_like_data(entry) =>
            {
                return Ok(LinkTarget::Folder(with_slash(&entry.url)));
            }
            (Err(_), _) => return Ok(LinkTarget::Unreadable),
        }
    }
}

/// Whether the server sends the folder's `page` for a name that no file has, too.
pub(super) async fn is_everywhere(requester: &Requester<'_>, page: &Document) -> bool {
    let other = requester
        .get(below(requester.url(), "dfnode-no-such-file.html"))
        .await;
    other.is_ok_and(|it| it.body == page.body)
}

fn is_moved_to_folder(answer: &FinalResponse) -> bool {
    answer.hops.iter().any(|hop| {
        let written = hop.headers.get(LOCATION);
        hop.to.path().ends_with('/') || written.is_some_and(|it| it.as_bytes().ends_with(b"/"))
    })
}

async fn ask(requester: &Requester<'_>, entry: &Entry) -> Result<LinkTarget, SourceFailure> {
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
        return Ok(LinkTarget::File);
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
        return Ok(LinkTarget::Folder(slashed));
    }
    let answer = requester.accept(&Method::GET, answer)?;
    if answer.redirect.is_some() && !is_astray {
        return Ok(LinkTarget::Folder(slashed));
    }
    if !has_links(&answer) {
        return Ok(LinkTarget::File);
    }
    let found = requester.document(answer, url).await?;
    let page = IndexPage::parse(found.url, &found.headers, &found.body)?;
    // A link such as `latest` may redirect to the folder `1.2/`, but one such as `home` must not add a whole site. Some
    // servers redirect `index.html` to its folder.
    if !is_named_page && page.url.path().ends_with('/') {
        let here = Folder::new(requester.url(), requester.url(), 0);
        let is_above = url.path().starts_with(page.url.path());
        if here.entry(&page.url).is_some() || page.shows_files() && !is_above {
            return Ok(LinkTarget::Folder(page.url));
        }
    }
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
        LinkTarget::Folder(slashed)
    } else {
        LinkTarget::Page(Box::new(page))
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
