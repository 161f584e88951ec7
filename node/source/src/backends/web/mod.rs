//! Web servers, whose folders are listed by WebDAV or by their index pages.

pub(crate) mod index_page;
pub(crate) mod webdav;

use dfnode_tracker::SourceFailure;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use url::Url;

use crate::backend::Backend;
use crate::failure::SourceFuture;
use crate::listing::{Entry, Page};
use crate::requester::Requester;
use crate::send::FinalResponse;
use crate::sign::HttpRules;
use crate::url_parts::decode;

/// The cursors for the folders below the first, which has shown how the server lists.
const BY_WEBDAV: &str = "webdav";
const BY_INDEX: &str = "index";

/// A scheme.
pub(super) struct Web(pub(super) &'static str);

impl HttpRules for Web {}

impl Backend for Web {
    fn scheme(&self) -> &'static str {
        self.0
    }

    fn normalize(&self, url: &Url) -> Result<Url, String> {
        Ok(url.clone())
    }

    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure> {
        Ok(url.clone())
    }

    fn list<'a>(
        &'a self,
        requester: &'a Requester<'a>,
        cursor: Option<&'a str>,
    ) -> SourceFuture<'a, Page> {
        Box::pin(async move {
            let answer = match cursor {
                Some(BY_WEBDAV) => Some(propfind(requester).await?),
                Some(_) => None,
                // Servers without WebDAV fail in every way.
                None => propfind(requester).await.ok(),
            };
            let (entries, how) = if let Some(answer) = answer {
                let listing = requester.document(answer, requester.url()).await?;
                let entries = webdav::entries(&listing.url, &listing.text);
                (entries.ok_or_else(|| requester.malformed())?, BY_WEBDAV)
            } else {
                let index = requester.get(requester.url().clone()).await?;
                (index_page::entries(&index.url, &index.text)?, BY_INDEX)
            };
            let mut page = Page::new(entries, None);
            page.for_folders = Some(how.to_owned());
            Ok(page)
        })
    }
}

async fn propfind(requester: &Requester<'_>) -> Result<FinalResponse, SourceFailure> {
    let method = Method::from_bytes(b"PROPFIND").expect("the name is constant");
    let depth = (HeaderName::from_static("depth"), HeaderValue::from(1));
    let headers = HeaderMap::from_iter([depth]);
    let answer = requester
        .send(method, requester.url().clone(), &headers)
        .await?;
    let is_listing = answer.response.status() == StatusCode::MULTI_STATUS;
    is_listing
        .then_some(answer)
        .ok_or_else(|| requester.malformed())
}

/// The entry for `link`, if that leads to a direct child of `folder`.
///
/// Other links are dropped, so the caller's headers go to no other server.
fn child(folder: &Url, link: &str) -> Option<Entry> {
    let mut url = folder.join(link).ok()?;
    url.set_fragment(None);
    if url.query().is_none() {
        // The query may hold a token for the whole folder.
        url.set_query(folder.query());
    }
    let (path, parent) = (decode(url.path()), decode(folder.path()));
    let name = path.strip_prefix(&parent[..=parent.rfind('/')?])?;
    let bare = name.strip_suffix('/').unwrap_or(name);
    let is_child = !matches!(bare, "" | "." | "..") && !bare.contains('/');
    (is_child && url.origin() == folder.origin()).then(|| Entry::new(name, url))
}
