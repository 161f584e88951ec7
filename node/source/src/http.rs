//! The HTTP(S) reader: turns an extent into requests and interprets the responses.
//!
//! It uses range requests while the server behaves consistently, and otherwise falls back to simpler requests: see
//! [`ReadStrategy`]. A read fails only if a plain GET would.
//!
//! It tries ranges with `If-Match`, then unconditional ranges that must carry the validator, then one plain GET, and
//! remembers a URL's step for ten minutes. It stays with the mirror that supplied the version. If no shareable version
//! results, each caller gets its own GET. A store's 500 or 503 only repeats the range, because only a web server is
//! likely to mean by it that it cannot handle ranges.

mod block_pages;
mod cdn_redirect;
mod first_read;
mod range_read;
mod redirect_probe;
mod revalidate;
mod sending;
mod through_parent;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::origin::Origin;
use dfnode_http::{FallbackTimeout, Routes, StopWaitingReason};
use dfnode_tracker::{Extent, Meta, SourceFailure, SourceHead, Validators};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use url::Url;

#[cfg(test)]
pub(crate) use self::sending::NO_PLACE;
use super::client::{Client, Clients};
use super::config::SourceConfig;
use super::control::{Gate, ServerControllers, Urgency};
use super::events::{HeadAt, Redirects, SourceEvent};
use super::held::{Held, held};
use super::hubs::{Expected, Hub};
use super::parent::Parents;
use super::request::{ReadRequest, SourceRequest};
use super::response::{CallerSuppliedResponse, Response};
use super::sign::{HttpDialect, Signer};
use super::{SourceSetupError, is_web};
use crate::request::auth::Auth;
use crate::request::headers::of_caller;
use crate::request::hints::{Hints, Key, ReadStrategy};
use crate::request::send::{FinalResponse, RequestTarget};
use crate::request::timeouts::Patience;
use crate::response::body::{ReadError, Sink};
use crate::response::failure::of_status;
use crate::response::head::{ContentRange, is_for_one_user, read as read_head, restrict, varies};
use crate::response::probe_reuse::OpenResponse;
use crate::response::refusal_reasons::{ReasonOwner, RefusalReasons};
use crate::response::retry_after::Pause;
use crate::response::validators;
use crate::response::version_match::{VersionMatch, fit};

/// The headers by which an object store shows itself behind a web URL, such as a presigned one.
const STORE_MARKS: [&str; 3] = [
    "x-amz-request-id",
    "x-guploader-uploadid",
    "x-ms-request-id",
];

/// Where a resource is served over HTTP(S), and the backend that signs requests for it.
pub(crate) struct Endpoint {
    pub(crate) url: Url,
    pub(crate) backend: &'static dyn HttpDialect,
}

/// The connections and hints that all reads share.
#[derive(Debug)]
pub(crate) struct HttpReader {
    pub(super) clients: Clients,
    pub(crate) patience: Patience,
    pub(crate) reasons: RefusalReasons,
    hints: Hints,
    pub(crate) servers: ServerControllers,
}

impl HttpReader {
    pub(crate) fn new(
        config: &SourceConfig,
        routes: &Arc<Routes>,
    ) -> Result<Self, SourceSetupError> {
        Ok(Self {
            patience: config.patience,
            clients: Clients::new(config.clone(), Arc::clone(routes))?,
            reasons: RefusalReasons::default(),
            hints: Hints::default(),
            servers: ServerControllers::default(),
        })
    }

    /// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
    pub(crate) async fn read(
        &self,
        endpoint: Endpoint,
        request: &ReadRequest,
        sink: &Sink,
    ) -> Result<u64, ReadError> {
        let redirects = Arc::clone(&sink.redirects);
        let context = self.context_with(endpoint, request, redirects, request.urgency())?;
        let read = HttpRead {
            context,
            sink,
            parents: request.parents.as_deref(),
            from_parent: request.from_parent.as_deref(),
            request,
        };
        read.run().await
    }

    /// The client for requests without a caller.
    pub(crate) fn common_client(&self) -> Client {
        self.clients.common()
    }

    /// Resolves the host of `url`, if possible within `limit`.
    pub(crate) async fn addresses(&self, url: &Url, limit: Duration) -> Option<Vec<IpAddr>> {
        self.clients.addresses(url, limit).await
    }

    /// Whether the server is not known to refuse ranges for this request.
    pub(crate) fn takes_ranges(&self, request: &ReadRequest) -> bool {
        self.hints.strategy(Key::of(request)) < ReadStrategy::Whole
    }

    fn open_response(&self, request: &ReadRequest) -> Option<Arc<OpenResponse>> {
        let Extent::Blocks { meta, .. } = request.extent() else {
            return None;
        };
        let key = Key::of(request).of_download(&request.download);
        let open = self.hints.open_response(key, meta.version);
        open.filter(|it| it.reaches_end())
    }

    /// Whether the response to the probe of this download is open and reaches to the end of the file.
    pub(crate) fn has_open_response(&self, request: &ReadRequest) -> bool {
        self.open_response(request).is_some()
    }

    /// Whether that response is still bringing the bytes before those of `request`.
    pub(crate) fn awaits_open_response(&self, request: &ReadRequest) -> bool {
        let open = self.open_response(request);
        open.is_some_and(|it| it.is_lent_before(request.what.from))
    }

    /// The gate to the server of the web `url` for `request`.
    pub(crate) fn gate(&self, url: &Url, request: &ReadRequest, urgency: Urgency) -> Gate {
        let cap = self.servers.cap([url, &request.what.url]);
        let mut gate = Gate::new(self.servers.of(url), &request.secrets(), cap, urgency);
        gate.download = request.download;
        gate
    }

    /// Whether a plain GET for this request failed recently.
    pub(crate) fn has_plain_get_failed(&self, request: &ReadRequest) -> bool {
        self.hints.has_failed(Key::of(request))
    }

    /// The context for a question about a file or folder.
    pub(crate) fn context<'a>(
        &'a self,
        endpoint: Endpoint,
        request: &'a ReadRequest,
    ) -> Result<RequestContext<'a>, SourceFailure> {
        self.context_with(endpoint, request, Redirects::default(), Urgency::Question)
    }

    fn context_with<'a>(
        &'a self,
        Endpoint { url, backend }: Endpoint,
        request: &'a ReadRequest,
        redirects: Redirects,
        urgency: Urgency,
    ) -> Result<RequestContext<'a>, SourceFailure> {
        let ReadRequest {
            what,
            auth,
            allowlist,
            first_response,
            ..
        } = request;
        let (certificate, auth) = auth.as_ref().map_or((None, None), Auth::split);
        let identity = certificate.zip(Origin::of_url(&url).map(|origin| origin.authority));
        Ok(RequestContext {
            redirects,
            gate: self.gate(&url, request, urgency),
            repeated: AtomicUsize::new(0),
            http: self,
            request: what,
            expected: request.expected.as_deref(),
            first_response: first_response.as_ref(),
            signer: Signer {
                backend,
                auth,
                url: &what.url,
            },
            recipient: ReasonOwner {
                request,
                reasons: &self.reasons,
            },
            has_secrets: !request.secrets().is_empty(),
            client: self
                .clients
                .get(what.cacert.as_deref(), identity, allowlist.as_ref())?,
            key_at_hub: (Hub::of(&what.url) == Some(Hub::HuggingFace))
                .then(|| Key::at(&url, request)),
            start: RequestTarget {
                url,
                headers: of_caller(&what.headers)?,
                has_left_origin: false,
            },
            key: Key::of(request),
        })
    }
}

/// Context for one source request, which may take several HTTP requests.
pub(super) struct RequestContext<'a> {
    http: &'a HttpReader,
    request: &'a SourceRequest,
    expected: Option<&'a Expected>,
    first_response: Option<&'a CallerSuppliedResponse>,
    signer: Signer<'a>,
    recipient: ReasonOwner<'a>,
    has_secrets: bool,
    client: Client,
    start: RequestTarget,
    key: Key,
    /// The key of a hub's file by its web URL, which is the same before and after its digest is known.
    key_at_hub: Option<Key>,
    redirects: Redirects,
    gate: Gate,
    /// How many of its requests were repeated after a passing error.
    repeated: AtomicUsize,
}

/// A response with its parsed head.
pub(super) struct ParsedResponse {
    head: SourceHead,
    /// The validators, including those that cannot name a version yet.
    sent: Validators,
    pub(super) response: Response,
    pub(super) host: String,
    pub(super) held: Held,
    /// Whether the response varies on the caller's headers.
    varies: bool,
    redirect: Option<RequestTarget>,
}

impl ParsedResponse {
    fn fit(&self, meta: &Meta, range: &Range<u64>, is_conditional: bool) -> VersionMatch {
        let (status, head) = (self.response.status(), self.as_sent());
        fit(meta, range, status, self.held, &head, is_conditional)
    }

    /// The head to compare with a known version. A weak validator still shows that the file has changed.
    fn as_sent(&self) -> SourceHead {
        SourceHead {
            validators: self.sent.clone(),
            ..self.head.clone()
        }
    }

    /// Whether the status is that of an error which may be over soon.
    fn is_passing_error(&self) -> bool {
        self.held == Held::Nothing
            && self.response.status() != StatusCode::NOT_IMPLEMENTED
            && matches!(
                self.failure(),
                SourceFailure::Busy { .. } | SourceFailure::Transient { .. }
            )
    }

    /// The failure of a busy source that has said how long it needs. It does not object to the kind of request.
    fn named_pause(&self) -> Option<SourceFailure> {
        let failure = (self.held == Held::Nothing).then(|| self.failure())?;
        let is_named = self.response.headers().contains_key(header::RETRY_AFTER)
            || Pause::of(&failure).is_some();
        (is_named && matches!(failure, SourceFailure::Busy { .. })).then_some(failure)
    }

    /// Returns the failure that the status indicates.
    pub(super) fn failure(&self) -> SourceFailure {
        of_status(self.response.status(), self.response.headers(), &self.host)
    }
}

impl RequestContext<'_> {
    pub(super) const fn patience(&self) -> Patience {
        self.http.patience
    }

    pub(super) async fn outage_reason(&self, wait: FallbackTimeout) -> StopWaitingReason {
        self.client.outage_reason(&self.start.url, wait).await
    }

    /// Whether a registry or hub refuses the token, which it would do to any other kind of request too.
    fn refuses_token(&self, answer: &ParsedResponse) -> bool {
        self.request.content.is_some()
            && answer.redirect.is_none()
            && answer.response.status() == StatusCode::UNAUTHORIZED
    }

    /// Whether a store or hub asks for the same request again. A web server may mean that it cannot handle ranges.
    fn is_stores_passing_error(&self, answer: &ParsedResponse) -> bool {
        answer.is_passing_error() && self.is_from_store(answer)
    }

    fn is_from_store(&self, answer: &ParsedResponse) -> bool {
        let has = |name: &str| answer.response.headers().contains_key(name);
        !is_web(&self.request.url) || STORE_MARKS.into_iter().any(has)
    }

    /// Sends one GET to `start`, an earlier redirect target, or else to the request's URL.
    pub(super) async fn get(
        &self,
        start: Option<&RequestTarget>,
        extra: &HeaderMap,
    ) -> Result<ParsedResponse, SourceFailure> {
        self.send(Method::GET, start, extra).await
    }

    fn parse(&self, start: &RequestTarget, last: FinalResponse) -> ParsedResponse {
        let FinalResponse {
            response,
            host,
            redirect,
            hops,
        } = last;
        let held = held(response.status(), response.headers());
        let end = &redirect.as_ref().unwrap_or(start).url;
        let (mut told, mut sent) = self.head(held, response.headers(), end);
        let mut any_hop_varies = false;
        if self.request.content.is_none() {
            for hop in &hops {
                restrict(&mut told, &hop.headers);
            }
            if hops.iter().any(|hop| is_for_one_user(&hop.headers)) {
                for validators in [&mut told.validators, &mut sent] {
                    validators
                        .last_modified
                        .take_if(|_| validators.etag.is_none());
                }
            }
            let redirects = hops.iter().map(|hop| &hop.headers);
            let mut all = redirects.chain([response.headers()]);
            any_hop_varies = all.any(|headers| varies(headers, &self.request.headers));
        }
        *self.redirects.lock() = hops.into_iter().map(|hop| hop.to).collect();
        let mut answer = ParsedResponse {
            head: told,
            sent,
            varies: any_hop_varies,
            response,
            host,
            held,
            redirect,
        };
        if answer.response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            let range = ContentRange::of(answer.response.headers());
            answer.head.length = range.and_then(|range| range.total);
        }
        answer
    }

    /// Parses the head of a response from the URL `end`. Also returns its validators as they were sent.
    fn head(&self, held: Held, headers: &HeaderMap, end: &Url) -> (SourceHead, Validators) {
        let mut told = read_head(held, headers, self.has_secrets);
        if let Some(content) = &self.request.content {
            // Redirects may end at different servers, whose validators differ.
            told.validators = Validators::default();
            told.digest = Some(content.digest.clone());
            told.checksum = None;
            told.authority = Some(content.authority.clone());
            return (told, Validators::default());
        }
        let sent = validators::sent(headers);
        if told.digest.is_none()
            && let Some(url) = validators::owner(&sent, &self.start.url, end)
        {
            told.authority = Some(url + told.authority.as_deref().unwrap_or_default());
        }
        (told, sent)
    }
}

struct HttpRead<'a> {
    context: RequestContext<'a>,
    sink: &'a Sink,
    parents: Option<&'a Parents>,
    from_parent: Option<&'a AtomicU64>,
    request: &'a ReadRequest,
}

impl HttpRead<'_> {
    async fn run(&self) -> Result<u64, ReadError> {
        let SourceRequest { extent, plain, .. } = self.context.request;
        match extent {
            Extent::Probe if *plain => self.plain(ReadStrategy::Once).await,
            Extent::Probe => self.probe().await,
            Extent::Blocks { run, .. } if run.is_empty() => Ok(0),
            Extent::Blocks { meta, .. } if meta.single => self.plain(ReadStrategy::Once).await,
            Extent::Blocks { meta, run } => {
                let range = self.request.within(meta.layout.range_of_run(run));
                self.part_through(meta, range).await
            }
            Extent::Validate { meta } => self.validate(meta).await,
        }
    }

    const fn hints(&self) -> (&Hints, Key) {
        (&self.context.http.hints, self.context.key)
    }

    async fn emit_head(
        &self,
        head: SourceHead,
        varies: bool,
        offset: u64,
    ) -> Result<(), ReadError> {
        let head = HeadAt {
            head,
            offset,
            is_chosen: varies,
        };
        self.sink.emit(SourceEvent::Head(head)).await
    }
}

pub(super) fn range_header(range: &Range<u64>) -> HeaderMap {
    let text = match range.end {
        u64::MAX => format!("bytes={}-", range.start),
        end => format!("bytes={}-{}", range.start, end.saturating_sub(1)),
    };
    headers([(header::RANGE, Some(text))])
}

/// Builds a header map, skipping absent and invalid values.
fn headers<const N: usize>(list: [(HeaderName, Option<String>); N]) -> HeaderMap {
    let value = |text: String| HeaderValue::from_maybe_shared(Bytes::from(text)).ok();
    list.into_iter()
        .filter_map(|(name, text)| Some((name, text.and_then(value)?)))
        .collect()
}
