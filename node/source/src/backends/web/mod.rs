//! Web servers, whose folders are listed by WebDAV or by their index pages.

mod crawl;
mod html;
pub(crate) mod index_page;
pub(crate) mod link_scope;
mod probe;
pub(crate) mod webdav;

use std::time::Duration;

use dfnode_tracker::SourceFailure;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::time::timeout;
use url::Url;

use self::link_scope::Folder;
use crate::backend::Backend;
use crate::file_name_encoding;
use crate::listing::{BY_INDEX, Entry, Page};
use crate::request::metadata_requests::Requester;
use crate::request::send::FinalResponse;
use crate::response::failure::{SourceFuture, final_};
use crate::sign::HttpDialect;

/// The cursor for the folders below the first, if that has shown that the server speaks WebDAV.
const BY_WEBDAV: &str = "webdav";
/// How long all index pages of one folder may take. Other callers may wait for their turn.
const FOLDER_TIMEOUT: Duration = Duration::from_mins(15);

/// A scheme.
pub(super) struct Web(pub(super) &'static str);

impl HttpDialect for Web {}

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
            let (entries, how) = match cursor {
                Some(BY_WEBDAV) => by_webdav(requester, propfind(requester).await?).await?,
                Some(cursor) => {
                    let depth = cursor.strip_prefix(BY_INDEX).and_then(|it| it.parse().ok());
                    by_index(requester, depth.unwrap_or(0)).await?
                }
                None => Box::pin(by_either(requester)).await?,
            };
            let mut page = Page::new(entries, None);
            page.for_folders = Some(how.to_owned());
            Ok(page)
        })
    }
}

/// A folder's entries, and the cursor for the folders among them.
type Listed = (Vec<Entry>, &'static str);

/// Finds out whether the server speaks WebDAV. Its index pages may hide files, so one passing error does not decide that.
async fn by_either(requester: &Requester<'_>) -> Result<Listed, SourceFailure> {
    let mut answer = propfind(requester).await;
    if matches!(
        answer,
        Err(SourceFailure::Transient { .. } | SourceFailure::Busy { status: 503, .. })
    ) {
        // Servers without WebDAV reject PROPFIND with all kinds of errors. If the index page works and PROPFIND fails
        // again, the server is taken to be one of them.
        let indexed = by_index(requester, 0).await?;
        answer = propfind(requester).await;
        if !matches!(
            answer,
            Ok(_) | Err(SourceFailure::Busy { status: ..500, .. })
        ) {
            return Ok(indexed);
        }
    }
    match answer {
        Ok(answer) => by_webdav(requester, answer).await,
        Err(busy @ SourceFailure::Busy { .. }) => Err(busy),
        Err(_) => by_index(requester, 0).await,
    }
}

async fn by_webdav(
    requester: &Requester<'_>,
    answer: FinalResponse,
) -> Result<Listed, SourceFailure> {
    let listing = requester.document(answer, requester.url()).await?;
    let folder = Folder::new(requester.url(), &listing.url, 0);
    let entries = webdav::entries(&folder, &file_name_encoding::text(&listing.body))?;
    Ok((entries, BY_WEBDAV))
}

async fn by_index(requester: &Requester<'_>, depth: usize) -> Result<Listed, SourceFailure> {
    let entries = timeout(FOLDER_TIMEOUT, Box::pin(crawl::entries(requester, depth))).await;
    let too_slow = |_| final_("the folder's pages take too long to read; download its parts");
    Ok((entries.map_err(too_slow)??, BY_INDEX))
}

async fn propfind(requester: &Requester<'_>) -> Result<FinalResponse, SourceFailure> {
    let method = Method::from_bytes(b"PROPFIND").expect("the name is constant");
    let depth = (HeaderName::from_static("depth"), HeaderValue::from(1));
    let headers = HeaderMap::from_iter([depth]);
    let answer = requester
        .ask(method.clone(), requester.url().clone(), &headers)
        .await?;
    if answer.response.status() == StatusCode::NOT_IMPLEMENTED {
        return Err(requester.malformed());
    }
    let answer = requester.accept(&method, answer)?;
    let is_listing = answer.response.status() == StatusCode::MULTI_STATUS;
    is_listing
        .then_some(answer)
        .ok_or_else(|| requester.malformed())
}
