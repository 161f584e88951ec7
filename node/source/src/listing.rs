//! The listing of a folder, and the requests with which a backend asks for that and for other facts.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dfnode_tracker::{SourceFailure, VersionId};
use hyper::Method;
use hyper::header::HeaderMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use url::Url;

use super::backend::Backend;
use super::failure::{final_, of_error, of_status, transient};
use super::http::Endpoint;
use super::redact::host_of;
use super::response::{Response, next_chunk};
use super::send::FinalResponse;
use super::{ReadRequest, Redirects, Source, backends};

/// The limit on one page of a listing, as the source sends it.
const MAX_PAGE_BYTES: usize = 32 * 1024 * 1024;
/// The limit on the memory for its entries. Each has a whole URL, so they may be far longer than the page.
const MAX_ENTRIES_BYTES: usize = 128 * 1024 * 1024;
/// The limit on the length of the URL at which a page is found.
const MAX_URL_BYTES: usize = 8 * 1024;
/// How long the body of a page may take. Other callers may wait for its turn.
const PAGE_TIMEOUT: Duration = Duration::from_mins(2);

/// A part of a folder's listing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Files at any depth, and folders whose content is not listed here.
    pub entries: Vec<Entry>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// The cursor of the first page of each folder among the entries.
    pub for_folders: Option<String>,
    /// The commit of a hub's repository. The entries' URLs name it, so their content is exactly what is listed.
    pub commit: Option<String>,
}

impl Page {
    /// Creates a page. An empty cursor is none.
    pub fn new(entries: Vec<Entry>, next: Option<String>) -> Self {
        Self {
            entries,
            next: next.filter(|next| !next.is_empty()),
            ..Self::default()
        }
    }
}

/// A file or folder in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The path below the listed folder, as the source has it: it may be unsafe. That of a folder ends in `/`.
    pub path: String,
    /// Its URL.
    pub url: Url,
    /// The file's length.
    pub length: Option<u64>,
    /// The file's entity tag without quotes, or its digest at a hub.
    pub tag: Option<String>,
}

impl Entry {
    /// Creates an entry of which nothing else is known.
    pub fn new(path: &str, url: Url) -> Self {
        Self {
            path: path.to_owned(),
            url,
            length: None,
            tag: None,
        }
    }

    /// The version that the listing names.
    pub fn version(&self) -> Option<VersionId> {
        self.tag.as_deref().map(version_of_tag)
    }
}

/// Collects the entries of a page.
pub(crate) fn bounded(entries: impl Iterator<Item = Entry>) -> Result<Vec<Entry>, SourceFailure> {
    let mut left = MAX_ENTRIES_BYTES;
    let count = |entry: Entry| {
        let bytes = size_of::<Entry>() + entry.path.len() + entry.url.as_str().len();
        let too_long = || final_("a page of the listing has too many entries");
        left = left.checked_sub(bytes).ok_or_else(too_long)?;
        Ok(entry)
    };
    entries.map(count).collect()
}

/// The version of a response with this entity tag, which lacks its quotes.
pub(crate) fn version_of_tag(tag: &str) -> VersionId {
    VersionId::derive("etag", format!("\"{tag}\"").as_bytes())
}

/// A text from the source.
pub(crate) struct Document {
    /// Where it was found, after any redirects.
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

/// Sends requests with the headers, credential and certificates of a caller.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub(crate) source: &'a Source,
    pub(crate) request: &'a ReadRequest,
    pub(crate) backend: &'static dyn Backend,
}

impl<'a> Asker<'a> {
    pub(crate) fn new(source: &'a Source, request: &'a ReadRequest) -> Result<Self, SourceFailure> {
        Ok(Self {
            source,
            request,
            backend: backends::of(&request.what.url)?,
        })
    }

    /// The URL that the caller asks for.
    pub(crate) const fn url(&self) -> &'a Url {
        &self.request.what.url
    }

    /// Sends a request to `url`, which must belong to the caller's source.
    pub(crate) async fn ask(
        &self,
        method: Method,
        url: Url,
        extra: &HeaderMap,
    ) -> Result<FinalResponse, SourceFailure> {
        let (http, backend) = (&self.source.http, self.backend);
        let context = http.context(
            Endpoint { url, backend },
            self.request,
            Redirects::default(),
        )?;
        Box::pin(context.ask(method, extra)).await
    }

    /// Fails if the status is that of an error.
    pub(crate) fn accept(
        &self,
        method: &Method,
        answer: FinalResponse,
    ) -> Result<FinalResponse, SourceFailure> {
        let (status, headers) = (answer.response.status(), answer.response.headers());
        if status.is_success() || status.is_redirection() && self.backend.is_answer(method, headers)
        {
            return Ok(answer);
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
            let chunk = timeout(self.source.http.patience.silence, next_chunk(&mut response)).await;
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
        Ok(Document { url, headers, text })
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

/// Reads a short body. `None` if it is longer than `limit`, or breaks off.
pub(crate) async fn read_text(response: &mut Response, limit: usize) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some(chunk) = next_chunk(response).await.ok()? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > limit {
            return None;
        }
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_entries_are_refused() {
        let entry = Entry::new(&"x".repeat(1 << 20), "http://h/x".parse().unwrap());
        assert!(bounded(std::iter::repeat_n(entry.clone(), 3)).is_ok());
        assert!(bounded(std::iter::repeat(entry)).is_err());
    }
}
