//! Relays a store's listing of a folder, and tells the catalogue which files it has.

use dfnode_content::catalogue::Catalogue;
use dfnode_content::upstream::body;
use dfnode_http::Body;
use dfnode_node::get::{Fetch, HeaderRole};
use dfnode_node::internal_api::Observer as _;
use dfnode_source::{Page, normalize};
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request, Response, StatusCode};
use url::form_urlencoded;

use super::request::{OPERATION, StoreHost};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::relay;

/// The limit on a page that the proxy parses. A longer one is only relayed. Stores send 1,000 entries per page.
const MAX_PAGE_BYTES: usize = 2 * 1024 * 1024;
/// The user under whom listings are entered in the catalogue. Clients may list whole buckets, and a user's entries are
/// removed before those of images and jobs.
const ROOT: u32 = 0;

/// A request for a page of all files in a folder.
pub(crate) struct ListingRequest {
    folder: Fetch,
    cursor: Option<String>,
}

impl ListingRequest {
    pub(crate) fn of(store: &StoreHost, origin: &Origin, request: &Request<Body>) -> Option<Self> {
        let query = request
            .uri()
            .query()
            .filter(|_| request.method() == Method::GET)?;
        // The path names a bucket if a key can follow it.
        let path = format!("{}/key", request.uri().path().trim_end_matches('/'));
        let object = store.object(origin, &path.parse().ok()?)?;
        let mut url = object.url(None).filter(|url| url.path() == "/key")?;
        let (mut prefix, mut cursor) = (String::new(), None);
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "prefix" if prefix.is_empty() => prefix = value.into_owned(),
                "continuation-token" | "marker" if cursor.is_none() => {
                    cursor = Some(value.into_owned()).filter(|it| !it.is_empty());
                }
                "list-type" | "encoding-type" | "delimiter" | "fetch-owner" | OPERATION => {}
                // With `max-keys=0`, stores mark the empty page as the last one, so the folder would seem empty.
                "max-keys" if value.parse().is_ok_and(|keys: u32| keys > 0) => {}
                _ => return None,
            }
        }
        // A URL drops dots and some control characters, and would name another folder.
        if prefix.split('/').any(|it| matches!(it, "." | "..")) || prefix.contains(char::is_control)
        {
            return None;
        }
        url.set_path(&format!("/{}", prefix.replace('%', "%25")));
        let mut folder = Fetch::new(normalize(&url).ok().filter(|it| it.path().ends_with('/'))?);
        // Only the presence of a login counts.
        if request
            .headers()
            .keys()
            .any(|it| HeaderRole::of(it.as_str()) == HeaderRole::Credential)
        {
            folder
                .headers
                .push((AUTHORIZATION.to_string(), "unknown".to_owned()));
        }
        Some(Self { folder, cursor })
    }

    pub(crate) async fn serve(
        self,
        shared: &ProxyContext,
        origin: &Origin,
        request: Request<Body>,
    ) -> Response<Body> {
        let answer = relay::relay(shared, origin, request, Bypass::NoContent).await;
        if answer.status() != StatusCode::OK {
            return answer;
        }
        let (head, content) = answer.into_parts();
        let bytes = match body::within(content, MAX_PAGE_BYTES).await {
            Ok(bytes) => bytes,
            Err(content) => return Response::from_parts(head, content),
        };
        let text = std::str::from_utf8(&bytes).ok();
        if let Some(page) = text.and_then(|it| Page::of_s3_response(&self.folder.url, it)) {
            let catalogue = Catalogue::of(&shared.node);
            catalogue
                .listed(Some(ROOT), self.folder, self.cursor, &page)
                .await;
        }
        Response::from_parts(head, body::full(bytes))
    }
}
