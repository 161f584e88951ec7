//! Web servers, whose folders are listed by WebDAV or by their index pages.

mod crawl;
pub(crate) mod folder;
mod html;
pub(crate) mod index_page;
mod probe;
pub(crate) mod webdav;

use std::time::Duration;

use dfnode_tracker::SourceFailure;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use tokio::time::timeout;
use url::Url;

use self::folder::Folder;
use crate::backend::Backend;
use crate::failure::{SourceFuture, final_};
use crate::file_names;
use crate::listing::{BY_INDEX, Page};
use crate::requester::Requester;
use crate::send::FinalResponse;
use crate::sign::HttpRules;

/// The cursor for the folders below the first, if that has shown that the server speaks WebDAV.
const BY_WEBDAV: &str = "webdav";
/// How long all index pages of one folder may take. Other callers may wait for their turn.
const FOLDER_TIMEOUT: Duration = Duration::from_mins(15);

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
                let folder = Folder::new(requester.url(), &listing.url, 0);
                (
                    webdav::entries(&folder, &file_names::text(&listing.body))?,
                    BY_WEBDAV,
                )
            } else {
                let depth = cursor.and_then(|it| it.strip_prefix(BY_INDEX)?.parse().ok());
                let crawling = Box::pin(crawl::entries(requester, depth.unwrap_or(0)));
                let entries = timeout(FOLDER_TIMEOUT, crawling).await;
                let too_slow =
                    |_| final_("the folder's pages take too long to read; download its parts");
                (entries.map_err(too_slow)??, BY_INDEX)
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
