//! The requests with which a backend asks its source for listings and other facts.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dfnode_http::{ResponseClass, classify};
use dfnode_tracker::SourceFailure;
use hyper::header::HeaderMap;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use url::Url;

use crate::ReadRequest;
use crate::backend::Backend;
use crate::http::{Endpoint, HttpReader};
use crate::hubs::{Grants, ListingCache, RecentFolders};
use crate::redact::host_of;
use crate::request::send::FinalResponse;
use crate::response::failure::{final_, of_error, of_status, transient};
use crate::response::next_chunk;

/// The limit on one page of a listing, as the source sends it.
pub(crate) const MAX_PAGE_BYTES: usize = 32 * 1024 * 1024;
/// The limit on the length of the URL at which a page is found.
const MAX_URL_BYTES: usize = 8 * 1024;
/// How long the body of a page may take. Other callers may wait for its turn.
const PAGE_TIMEOUT: Duration = Duration::from_mins(2);

/// A text from the source.
pub(crate) struct Document {
    /// Where it was found, after any redirects.
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
    /// The exact bytes of the text, which need not be UTF-8.
    pub(crate) body: Bytes,
}

/// Sends requests with the headers, credential and certificates of a caller.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub(crate) http: &'a HttpReader,
    pub(crate) listings: &'a ListingCache,
    pub(crate) grants: &'a Grants,
    pub(crate) lookups: &'a RecentFolders,
    pub(crate) request: &'a ReadRequest,
    pub(crate) backend: &'static dyn Backend,
}

impl<'a> Requester<'a> {
    /// The URL that the caller asks for.
    pub(crate) const fn url(&self) -> &'a Url {
        &self.request.what.url
    }

    /// Sends a request to `url`, which must belong to the caller's source.
    #[dfnode_base::compiled_once]
    pub(crate) async fn ask(
        &self,
        method: Method,
        url: Url,
        extra: &HeaderMap,
    ) -> Result<FinalResponse, SourceFailure> {
        let (http, backend) = (self.http, self.backend);
        let context = http.context(Endpoint { url, backend }, self.request)?;
        Box::pin(context.ask(method, extra)).await
    }

    /// Lets this caller's reads of the hub's file at `url` use the redirect in `answer`.
    pub(crate) fn keep_location(&self, url: Url, answer: &FinalResponse) {
        let endpoint = Endpoint {
            url,
            backend: self.backend,
        };
        if let Ok(context) = self.http.context(endpoint, self.request) {
            context.keep_location(answer);
        }
    }

    /// Fails if the status is that of an error.
    pub(crate) fn accept(
        &self,
        method: &Method,
        answer: FinalResponse,
    ) -> Result<FinalResponse, SourceFailure> {
        let (status, headers) = (answer.response.status(), answer.response.headers());
        let is_ready = status.is_success() && status != StatusCode::ACCEPTED;
        if is_ready || status.is_redirection() && self.backend.is_answer(method, headers) {
            return Ok(answer);
        }
        if classify(status, headers) == ResponseClass::Denied {
            self.grants.revoke(self.request);
        }
        Err(of_status(status, headers, &answer.host))
    }

    /// [Asks](Self::ask), and [accepts](Self::accept) the answer.
    pub(crate) async fn send(
        &self,
        method: Method,
        url: Url,
        extra: &HeaderMap,
    ) -> Result<FinalResponse, SourceFailure> {
        self.accept(&method, self.ask(method.clone(), url, extra).await?)
    }

    /// Reads a body of at most `limit` bytes.
    pub(crate) async fn body(
        &self,
        FinalResponse {
            mut response, host, ..
        }: FinalResponse,
        limit: usize,
    ) -> Result<Bytes, SourceFailure> {
        let mut bytes = BytesMut::new();
        loop {
            let chunk = timeout(self.http.patience.silence, next_chunk(&mut response)).await;
            let chunk = chunk.map_err(|_| transient(format!("{host} sends nothing")))?;
            match chunk.map_err(|error| of_error(&*error, &host))? {
                None => return Ok(bytes.freeze()),
                Some(chunk) if bytes.len() + chunk.len() <= limit => {
                    bytes.extend_from_slice(&chunk);
                }
                Some(_) => return Err(final_(format!("{host} sends over {limit} bytes"))),
            }
        }
    }

    /// Reads the response to a request for `asked`.
    #[dfnode_base::compiled_once]
    pub(crate) async fn document(
        &self,
        mut answer: FinalResponse,
        asked: &Url,
    ) -> Result<Document, SourceFailure> {
        let url = answer
            .redirect
            .take()
            .map_or_else(|| asked.clone(), |target| target.url);
        let headers = answer.response.headers().clone();
        if url.as_str().len() > MAX_URL_BYTES {
            return Err(final_(format!(
                "the listing's URL has over {MAX_URL_BYTES} bytes"
            )));
        }
        let body = timeout(PAGE_TIMEOUT, self.body(answer, MAX_PAGE_BYTES)).await;
        let body = body.map_err(|_| final_("the source sends its listing too slowly"))??;
        let text = String::from_utf8_lossy(&body).into_owned();
        Ok(Document {
            url,
            headers,
            text,
            body,
        })
    }

    pub(crate) async fn get(&self, url: Url) -> Result<Document, SourceFailure> {
        let answer = self
            .send(Method::GET, url.clone(), &HeaderMap::new())
            .await?;
        self.document(answer, &url).await
    }

    pub(crate) async fn json<T: DeserializeOwned>(&self, url: Url) -> Result<T, SourceFailure> {
        serde_json::from_str(&self.get(url).await?.text).map_err(|_| self.malformed())
    }

    /// The failure for a response that is not what the protocol says.
    pub(crate) fn malformed(&self) -> SourceFailure {
        let url = self.url();
        let mut endpoint = url.query_pairs().filter(|(name, _)| name == "endpoint");
        let host = endpoint
            .next()
            .map_or_else(|| host_of(url), |(_, it)| it.into_owned());
        final_(format!(
            "{host} does not answer as a server of {}:// URLs does",
            url.scheme()
        ))
    }
}
