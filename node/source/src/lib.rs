//! Reads from sources, one extent at a time.
//!
//! `backends` lists the kinds of sources, and `backend` says what each provides. `http` reads HTTP(S) for them, and
//! `parts` uses several connections for that, as far as `control` allows. `unconditional_ranges` reads all that has no
//! conditional ranges: WebHDFS, and the files and helpers in `caller_source`. `request::auth` decides which parts of a
//! request are secret. `parent` takes the bytes from another cluster.
//!
//! Each read runs as a tokio task and sends a [`HeadAt`], the bytes and the result through a bounded channel, so a
//! slow receiver applies backpressure to the source. Dropping a [`SourceRead`] cancels it.
//!
//! Credentials go only to the origin that they were given for. Errors and log lines never contain credentials, user
//! info or queries.
//!
//! This crate is internal to dfnode and has no stable interface. `dfnode-node` exports what is public.

mod backend;
mod backends;
pub mod caller_source;
mod client;
mod config;
mod control;
mod digest_name;
mod events;
#[doc(hidden)]
pub mod file_name_encoding;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod held;
mod http;
pub mod hubs;
mod listing;
#[doc(hidden)]
pub mod pack;
pub mod parent;
mod parts;
mod redact;
mod request;
mod response;
pub mod share;
#[doc(hidden)]
pub mod shared_image_names;
mod sign;
#[cfg(test)]
mod tests;
mod unconditional_ranges;

use std::future::poll_fn;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dfnode_base::limits::TransferLimiter;
use dfnode_base::metrics::Metrics;
use dfnode_gossip::PeerId;
use dfnode_http::{FallbackTimeout, HttpClient, Routes, StopWaitingReason};
use dfnode_tracker::{Extent, SourceFailure};
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use url::Url;

pub use self::backends::url_parts::{below, decode, is_web};
pub use self::backends::xml::xml_element;
pub use self::backends::{
    UnknownScheme, aws_endpoints, check_scheme, known_schemes, named_region, normalize, served_at,
};
pub use self::client::SourceSetupError;
pub use self::config::SourceConfig;
use self::control::ResponseMeter;
pub use self::control::{AnsweredBy, ConnectionCaps, Gate, RequestOutcome, Urgency};
pub use self::digest_name::{ContentName, authority};
use self::events::Redirects;
pub use self::events::{Confirmed, HeadAt, SourceEvent};
pub use self::held::{Held, held};
use self::http::{Endpoint, HttpReader};
use self::hubs::{Grants, ListingCache, RecentFolders};
pub use self::listing::{Entry, Page};
use self::parent::{ParentConfig, Parents};
pub use self::redact::Redacted;
pub use self::request::auth::{Auth, is_credentialed, secrets};
pub use self::request::header_role::HeaderRole;
pub use self::request::headers::{check_header_count, is_signed};
pub use self::request::inspection::Inspection;
use self::request::metadata_requests::Requester;
pub use self::request::timeouts::Patience;
pub use self::request::{PROBE_BYTES, ReadRequest, SourceRequest};
use self::response::body::{ReadError, Sink, StallReporter};
pub use self::response::failure::{PROXY_REFUSAL, of_status};
pub use self::response::head::{is_for_one_user, named_version, validated_version, varies};
use self::response::refusal_reasons::ReasonKey;
pub use self::response::refusal_reasons::{one_line, reason_of};
pub use self::response::resumable::{ReadStep, ResumableRead};
pub use self::response::retry_after::Pause;
pub use self::response::validators::{is_from_own_url, is_placeholder_tag, settles_in};
pub use self::response::{CallerSuppliedResponse, RedirectHead};
pub use self::sign::RingCrypto;
pub use self::unconditional_ranges::FileStat;

/// Capacity of a read's channel, which the [budget](dfnode_base::memory_budget) counts on. The kernel does the reading ahead.
const MAX_WAITING_EVENTS: usize = 1;
/// For how long a later read of a file, and its first, is repeated after a 403 that may concern only its connections.
const FORBIDDEN_RANGE_PATIENCE: Duration = Duration::from_secs(30);
const FORBIDDEN_PROBE_PATIENCE: Duration = Duration::from_secs(5);

/// Reads sources. Clones share their connections.
#[derive(Debug, Clone)]
pub struct Source {
    http: Arc<HttpReader>,
    listings: Arc<ListingCache>,
    grants: Arc<Grants>,
    lookups: Arc<RecentFolders>,
}

impl Source {
    /// Creates a reader for all supported schemes.
    ///
    /// # Errors
    /// If a certificate or the proxy of `config` cannot be used.
    pub fn new(config: &SourceConfig) -> Result<Self, SourceSetupError> {
        Self::with_routes(config, &config.routes()?)
    }

    /// Like [`Source::new`], with `routes` instead of the proxy settings of `config`.
    #[doc(hidden)]
    pub fn with_routes(
        config: &SourceConfig,
        routes: &Arc<Routes>,
    ) -> Result<Self, SourceSetupError> {
        Ok(Self {
            http: Arc::new(HttpReader::new(config, routes)?),
            listings: Arc::default(),
            grants: Arc::default(),
            lookups: Arc::default(),
        })
    }

    /// Like [`fetch`](Self::fetch), for a request whose credentials are in its URL and headers.
    pub fn read(&self, request: SourceRequest) -> SourceRead {
        self.fetch(request.into())
    }

    /// Starts a read. Must be called within a tokio runtime.
    pub fn fetch(&self, request: ReadRequest) -> SourceRead {
        self.spawn(request, None)
    }

    fn spawn(&self, request: ReadRequest, stalls: Option<StallReporter>) -> SourceRead {
        let (sender, events) = mpsc::channel(MAX_WAITING_EVENTS);
        let redirects = Redirects::default();
        let sink = Sink {
            redirects: Arc::clone(&redirects),
            events: sender,
            stalls,
            limits: request
                .what
                .limits
                .iter()
                .cloned()
                .map(TransferLimiter::new)
                .collect(),
            patience: self.http.patience,
            flow: None,
        };
        let task = tokio::spawn(self.clone().read_into(request, sink));
        SourceRead {
            redirects,
            events,
            peeked: None,
            task: task.abort_handle(),
        }
    }

    /// Like [`fetch_sample`](Self::fetch_sample), for a request whose credentials are in its URL and headers.
    ///
    /// # Errors
    /// If the source fails, or does not send exactly these bytes.
    pub async fn sample(
        &self,
        request: &SourceRequest,
        range: Range<u64>,
    ) -> Result<Bytes, SourceFailure> {
        self.fetch_sample(&request.clone().into(), range).await
    }

    /// Reads a small range of the resource, ignoring the request's extent.
    ///
    /// # Errors
    /// If the source fails, or does not send exactly these bytes.
    pub async fn fetch_sample(
        &self,
        request: &ReadRequest,
        range: Range<u64>,
    ) -> Result<Bytes, SourceFailure> {
        let endpoint = endpoint_of(&request.what.url)?;
        let context = self.http.context(endpoint, request)?;
        request::small_range::run(&context, range).await
    }

    /// Lists one page of the folder at the request's URL, which is [normalized](normalize). `cursor` comes from an
    /// earlier page.
    ///
    /// # Errors
    /// If the source fails, or has no listing there.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn list(
        &self,
        request: &ReadRequest,
        cursor: Option<&str>,
    ) -> Result<Page, SourceFailure> {
        let requester = self.requester(request)?;
        requester.backend.list(&requester, cursor).await
    }

    /// Asks once about the file at the request's URL.
    ///
    /// # Errors
    /// If the source fails, refuses the caller, or has no such file.
    #[doc(hidden)]
    #[dfnode_base::compiled_once]
    pub async fn inspect(&self, request: &ReadRequest) -> Result<Inspection, SourceFailure> {
        let requester = self.requester(request)?;
        Box::pin(Inspection::of(&requester)).await
    }

    /// Returns when something may stand in for the answer of the request's server. Run it beside the request.
    #[doc(hidden)]
    pub async fn outage_reason(
        &self,
        request: &ReadRequest,
        wait: FallbackTimeout,
    ) -> StopWaitingReason {
        // Only the server matters, but only a file has a web address.
        let mut file = request.what.url.clone();
        if file.path().ends_with('/') {
            file.set_path(&format!("{}file", file.path()));
        }
        let context = endpoint_of(&file).and_then(|endpoint| self.http.context(endpoint, request));
        match context {
            Ok(context) => context.outage_reason(wait).await,
            // The request itself fails with this error.
            Err(_) => std::future::pending().await,
        }
    }

    /// The gate for a request to the web `url` that its caller sends itself, with these headers.
    #[doc(hidden)]
    pub fn gate(&self, url: &Url, headers: &[(String, String)], urgency: Urgency) -> Gate {
        let (servers, secrets) = (&self.http.servers, secrets(url, headers, None));
        Gate::new(servers.of(url), &secrets, servers.cap([url, url]), urgency)
    }

    /// The client of the reads without an allowlist, if they trust exactly these further roots.
    #[doc(hidden)]
    pub fn client_trusting(&self, cacert: &[Vec<u8>]) -> Option<&HttpClient> {
        self.http.clients.trusting(cacert)
    }

    /// Whether a request of this [download](ReadRequest::with_download) waits for its turn at its server.
    #[doc(hidden)]
    pub fn is_queued(&self, download: &[u8; 32]) -> bool {
        self.http.servers.is_queued(download)
    }

    /// Applies the operator's limits to the requests that follow.
    #[doc(hidden)]
    pub fn set_connection_caps(&self, caps: Option<ConnectionCaps>) {
        self.http.servers.set_caps(caps);
    }

    /// The reason with which a store or hub has just answered `request` with `status`. It is only for that caller.
    #[doc(hidden)]
    pub fn reason(&self, request: &ReadRequest, status: u16) -> Option<String> {
        self.http.reasons.get(ReasonKey::failure(request, status))
    }

    /// The region of the bucket of `url`, if its store has just corrected a request with this key.
    #[doc(hidden)]
    pub fn corrected_region(&self, url: &Url, auth: &Auth) -> Option<String> {
        self.http.reasons.get(ReasonKey::region(url, auth)?)
    }

    /// Resolves the host of `url`, if possible within `limit`.
    #[doc(hidden)]
    pub async fn addresses(&self, url: &Url, limit: Duration) -> Option<Vec<IpAddr>> {
        self.http.addresses(url, limit).await
    }

    /// Like [`has_plain_get_failed`](Self::has_plain_get_failed), for a request whose credentials are in its URL and
    /// headers.
    pub fn is_exhausted(&self, request: &SourceRequest) -> bool {
        self.has_plain_get_failed(&request.clone().into())
    }

    /// Whether a plain GET for this request failed in the last few minutes, so that no fallback is left.
    pub fn has_plain_get_failed(&self, request: &ReadRequest) -> bool {
        self.http.has_plain_get_failed(request)
    }

    /// Prepares the node `me` to reach its parents with this reader's certificates and proxies.
    #[doc(hidden)]
    pub fn parents(&self, config: &ParentConfig, me: PeerId, metrics: Metrics) -> Parents {
        Parents::new(config, self.http.common_client(), me, metrics)
    }

    fn requester<'a>(&'a self, request: &'a ReadRequest) -> Result<Requester<'a>, SourceFailure> {
        Ok(Requester {
            http: &self.http,
            listings: &self.listings,
            grants: &self.grants,
            lookups: &self.lookups,
            request,
            backend: backends::of(&request.what.url)?,
        })
    }

    /// Performs a read and sends all of its events to `sink`.
    fn read_into(self, request: ReadRequest, mut sink: Sink) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let end = match self.deliver(&request, &mut sink).await {
                Ok(bytes) => Ok(bytes),
                Err(ReadError::Failed(failure)) => Err(failure),
                Err(ReadError::Cancelled) => return,
            };
            sink.flow = None;
            // The receiver may already be gone.
            let _ = sink.emit(SourceEvent::End(end)).await;
        })
    }

    /// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
    async fn deliver(&self, request: &ReadRequest, sink: &mut Sink) -> Result<u64, ReadError> {
        if let Some(pack) = &request.pack {
            return Box::pin(pack::read(pack, request, sink)).await;
        }
        if let Some(supply) = &request.supply {
            return unconditional_ranges::reader::read(supply.ranged(), request, sink).await;
        }
        let endpoint = endpoint_of(&request.what.url)?;
        let requester = self.requester(request)?;
        if let Some(ranged) = requester.backend.ranged(requester) {
            return unconditional_ranges::reader::read(&*ranged, request, sink).await;
        }
        let gate = self.http.gate(&endpoint.url, request, Urgency::Optional);
        if let Some(range) = parts::range_of(self, request, gate.server()) {
            return Box::pin(parts::read(self, request, range, gate, sink)).await;
        }
        let (began, mut has_waited) = (Instant::now(), false);
        loop {
            sink.flow = Some(ResponseMeter::new(Arc::clone(gate.server())));
            let (endpoint, asked) = (endpoint_of(&request.what.url)?, Instant::now());
            let outcome = self.http.read(endpoint, request, sink).await;
            let is_forbidden = matches!(
                outcome,
                Err(ReadError::Failed(SourceFailure::Refused { status: 403 }))
            );
            let has_begun = sink.flow.as_ref().is_some_and(ResponseMeter::has_begun);
            if !is_forbidden
                || has_begun
                || !was_one_too_many(&gate, request, began, asked, &mut has_waited).await
            {
                return outcome;
            }
        }
    }
}

/// Whether a 403 may mean only that a web server has counted too many connections. If so, the next request waits for its turn.
///
/// Unless the read `has_waited`, it also waits until the server has freed the places of the responses that have just ended.
async fn was_one_too_many(
    gate: &Gate,
    request: &ReadRequest,
    began: Instant,
    asked: Instant,
    has_waited: &mut bool,
) -> bool {
    let (patience, is_probe) = match request.extent() {
        _ if !is_web(&request.what.url) || request.role.is_optional() => return false,
        // The server has given this file before, so the caller has the right to it.
        Extent::Blocks { .. } => (FORBIDDEN_RANGE_PATIENCE, false),
        Extent::Probe => (FORBIDDEN_PROBE_PATIENCE, true),
        Extent::Validate { .. } => return false,
    };
    if request.is_race || began.elapsed() >= patience {
        return false;
    }
    if gate.blame_crowd(asked, is_probe) {
        return true;
    }
    // A probe's 403 is usually meant, and curl would get it at that moment too.
    !is_probe && !std::mem::replace(has_waited, true) && gate.wait_for_release(asked).await
}

fn endpoint_of(url: &Url) -> Result<Endpoint, SourceFailure> {
    let backend = backends::of(url)?;
    let url = backend.resolve(url)?;
    Ok(Endpoint { url, backend })
}

/// A read in progress. Dropping it cancels the read and closes its connection if necessary.
#[derive(Debug)]
pub struct SourceRead {
    events: mpsc::Receiver<SourceEvent>,
    /// An event that was taken from `events` early.
    peeked: Option<SourceEvent>,
    redirects: Redirects,
    task: AbortHandle,
}

impl SourceRead {
    /// The next event; `None` after the end.
    ///
    /// # Cancel safety
    /// No event is lost.
    pub async fn next(&mut self) -> Option<SourceEvent> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<SourceEvent>> {
        match self.peeked.take() {
            Some(event) => Poll::Ready(Some(event)),
            None => self.events.poll_recv(cx),
        }
    }

    /// Waits for the event after a head, and leaves it in place. Returns whether it has bytes.
    async fn delivers(&mut self) -> bool {
        self.peeked = self.next().await;
        matches!(self.peeked, Some(SourceEvent::Bytes(_)))
    }

    /// The URLs that the request for the last head or confirmation was redirected to.
    #[doc(hidden)]
    pub fn redirects(&self) -> Vec<Url> {
        self.redirects.lock().clone()
    }
}

impl Drop for SourceRead {
    fn drop(&mut self) {
        self.task.abort();
    }
}
