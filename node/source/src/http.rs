//! The HTTP(S) reader: turns an extent into requests and interprets the responses.
//!
//! It uses range requests while the server behaves consistently, and otherwise falls back to simpler requests: see
//! [`Strategy`]. A read fails only if a plain GET would.

mod first;
mod part;
mod validate;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::Routes;
use dfnode_tracker::{Extent, Meta, SourceFailure, SourceHead, Validators};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use url::Url;

use super::body::{ReadError, Sink};
use super::client::{Client, Clients};
use super::failure::of_status;
use super::head::{ContentRange, is_chosen, read as read_head, restrict};
use super::headers::{is_credentialed, of_caller};
use super::held::{Held, held};
use super::hints::{Hints, Key, Strategy};
use super::response::Response;
use super::schemes::Reader;
use super::send::{FinalResponse, Target, send};
use super::timeouts::Patience;
use super::version_match::{Fit, fit};
use super::{
    HeadAt, Redirects, SourceConfig, SourceEvent, SourceRequest, SourceSetupError, sample,
    validators,
};

/// The schemes that this reader handles.
pub(super) const SCHEMES: &[&str] = &["http", "https"];

/// Creates the HTTP reader.
pub(super) fn open(
    config: &SourceConfig,
    routes: &Arc<Routes>,
) -> Result<Box<dyn Reader>, SourceSetupError> {
    Ok(Box::new(Http {
        patience: config.patience,
        clients: Clients::new(config.clone(), Arc::clone(routes))?,
        hints: Hints::default(),
    }))
}

/// State shared by all reads.
#[derive(Debug)]
pub(super) struct Http {
    clients: Clients,
    patience: Patience,
    hints: Hints,
}

impl Reader for Http {
    fn read<'a>(
        &'a self,
        request: &'a SourceRequest,
        sink: &'a Sink,
    ) -> BoxFuture<'a, Result<u64, ReadError>> {
        async move {
            let context = self.ask(request, Arc::clone(&sink.redirects))?;
            Read { context, sink }.run().await
        }
        .boxed()
    }

    fn sample<'a>(
        &'a self,
        request: &'a SourceRequest,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes, SourceFailure>> {
        async move { sample::run(&self.ask(request, Redirects::default())?, range).await }.boxed()
    }

    fn addresses<'a>(
        &'a self,
        url: &'a Url,
        limit: Duration,
    ) -> BoxFuture<'a, Option<Vec<IpAddr>>> {
        self.clients.addresses(url, limit).boxed()
    }

    fn is_exhausted(&self, request: &SourceRequest) -> bool {
        self.hints.has_failed(Key::of(request))
    }
}

impl Http {
    fn ask<'a>(
        &'a self,
        request: &'a SourceRequest,
        redirects: Redirects,
    ) -> Result<RequestContext<'a>, SourceFailure> {
        Ok(RequestContext {
            redirects,
            http: self,
            request,
            client: self.clients.get(request.cacert.as_deref())?,
            start: Target {
                url: request.url.clone(),
                headers: of_caller(&request.headers)?,
            },
            key: Key::of(request),
        })
    }
}

/// Context for one source request, which may take several HTTP requests.
pub(super) struct RequestContext<'a> {
    http: &'a Http,
    request: &'a SourceRequest,
    client: Client,
    start: Target,
    key: Key,
    redirects: Redirects,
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
    is_chosen: bool,
    redirect: Option<Target>,
}

impl ParsedResponse {
    fn fit(&self, meta: &Meta, range: &Range<u64>, is_conditional: bool) -> Fit {
        let said = (self.response.status(), self.held, &self.as_sent());
        fit(meta, range, said, is_conditional)
    }

    /// The head to compare with a known version. A weak validator still shows that the file has changed.
    fn as_sent(&self) -> SourceHead {
        SourceHead {
            validators: self.sent.clone(),
            ..self.head.clone()
        }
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

    /// Sends one GET to `start`, an earlier redirect target, or else to the request's URL.
    pub(super) async fn get(
        &self,
        start: Option<&Target>,
        extra: &HeaderMap,
    ) -> Result<ParsedResponse, SourceFailure> {
        self.send(Method::GET, start, extra).await
    }

    async fn send(
        &self,
        method: Method,
        start: Option<&Target>,
        extra: &HeaderMap,
    ) -> Result<ParsedResponse, SourceFailure> {
        let start = start.unwrap_or(&self.start);
        let sent = send(&self.client, self.http.patience, method, start, extra).await;
        let FinalResponse {
            response,
            host,
            redirect,
            hops,
        } = sent.inspect_err(|failure| {
            // A plain GET would fail the same way.
            if matches!(failure, SourceFailure::Final { .. }) {
                self.http.hints.note_plain(self.key, true);
            }
        })?;
        let held = held(response.status(), response.headers());
        let end = &redirect.as_ref().unwrap_or(start).url;
        let (mut told, sent) = self.head(held, response.headers(), end);
        let mut is_chosen_by_hop = false;
        if self.request.content.is_none() {
            for hop in &hops {
                restrict(&mut told, &hop.headers);
            }
            let redirects = hops.iter().map(|hop| &hop.headers);
            let mut all = redirects.chain([response.headers()]);
            is_chosen_by_hop = all.any(|headers| is_chosen(headers, &self.request.headers));
        }
        *self
            .redirects
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = hops.into_iter().map(|hop| hop.to).collect();
        let mut answer = ParsedResponse {
            head: told,
            sent,
            is_chosen: is_chosen_by_hop,
            response,
            host,
            held,
            redirect,
        };
        if answer.response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            let range = ContentRange::of(answer.response.headers());
            answer.head.length = range.and_then(|range| range.total);
        }
        Ok(answer)
    }

    /// Parses the head of a response from the URL `end`. Also returns its validators as they were sent.
    fn head(&self, held: Held, headers: &HeaderMap, end: &Url) -> (SourceHead, Validators) {
        let SourceRequest {
            url,
            headers: own,
            content,
            ..
        } = self.request;
        let mut told = read_head(held, headers, is_credentialed(url, own));
        if let Some(content) = content {
            // Redirects may end at different servers, whose validators differ.
            told.validators = Validators::default();
            told.digest = Some(content.digest.clone());
            told.checksum = None;
            told.authority = Some(content.authority.clone());
            return (told, Validators::default());
        }
        let sent = validators::sent(headers);
        if told.digest.is_none() {
            told.authority = validators::owner(&sent, url, end);
        }
        (told, sent)
    }
}

struct Read<'a> {
    context: RequestContext<'a>,
    sink: &'a Sink,
}

impl Read<'_> {
    async fn run(&self) -> Result<u64, ReadError> {
        let SourceRequest {
            extent,
            from,
            plain,
            ..
        } = self.context.request;
        match extent {
            Extent::Probe if *plain => self.plain(Strategy::Once).await,
            Extent::Probe => self.probe().await,
            Extent::Blocks { run, .. } if run.is_empty() => Ok(0),
            Extent::Blocks { meta, .. } if meta.single => self.plain(Strategy::Once).await,
            Extent::Blocks { meta, run } => {
                let range = meta.layout.range_of_run(run);
                let from = (*from).clamp(range.start, range.end);
                self.part(meta, from..range.end).await
            }
            Extent::Validate { meta } => self.validate(meta).await,
        }
    }

    const fn hints(&self) -> (&Hints, Key) {
        (&self.context.http.hints, self.context.key)
    }

    async fn emit_head(
        &self,
        (head, is_chosen): (SourceHead, bool),
        offset: u64,
    ) -> Result<(), ReadError> {
        let head = HeadAt {
            head,
            offset,
            is_chosen,
        };
        self.sink.emit(SourceEvent::Head(head)).await
    }
}

pub(super) fn range_header(range: &Range<u64>) -> HeaderMap {
    let last = range.end.saturating_sub(1);
    headers([(header::RANGE, Some(format!("bytes={}-{last}", range.start)))])
}

/// Builds a header map, skipping absent and invalid values.
fn headers<const N: usize>(list: [(HeaderName, Option<String>); N]) -> HeaderMap {
    let value = |text: String| HeaderValue::from_maybe_shared(Bytes::from(text)).ok();
    list.into_iter()
        .filter_map(|(name, text)| Some((name, text.and_then(value)?)))
        .collect()
}
