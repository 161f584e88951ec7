//! Serves the cluster's version of a public object while its store is down, as `dfnode get` does.
//!
//! The node is asked without any credential, so a client's signature neither helps nor harms.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use dfnode_content::upstream::{body, url_of};
use dfnode_http::{Body, FallbackTimeout, classify, copy};
use dfnode_node::get::{Fetch, SourcePolicy};
use dfnode_source::normalize;
use hyper::header::{ETAG, HeaderMap, IF_MATCH, LAST_MODIFIED, WARNING};
use hyper::{Method, Request, Response, StatusCode};
use tokio::select;
use tracing::warn;

use super::request::{self, GetParameters, Object};
use super::{as_sent, source_request};
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::error_response;
use crate::origin::Origin;
use crate::serve::download::{ResourceMetadata, open, part};
use crate::serve::failover::Validator;
use crate::serve::file::{UNCONFIRMED, last_given, note_given};
use crate::serve::range::RequestedRange;
use crate::serve::relay;

/// A GET or HEAD that the cluster could answer.
pub(super) struct OutageRequest<'a> {
    shared: &'a Arc<ProxyContext>,
    origin: &'a Origin,
    request: Request<()>,
    wanted: RequestedRange,
    fetch: Fetch,
}

impl<'a> OutageRequest<'a> {
    pub(super) fn of(
        shared: &'a Arc<ProxyContext>,
        origin: &'a Origin,
        object: &Object,
        request: &Request<Body>,
    ) -> Option<Self> {
        let read = GetParameters::of_get_or_head(request).ok()?;
        let (request, version) = (as_sent(request), read.version.as_deref());
        let name = normalize(&object.url(version)?).ok()?;
        let mut fetch = source_request::anonymous(name, url_of(origin, &request)?, version);
        (fetch.source, fetch.max_age) = (SourcePolicy::Never, Some(Duration::ZERO));
        // The cache does not know whether a redirect has led beyond the hosts that pods may reach.
        (!read.has_condition && shared.client.allowlist.is_none()).then_some(Self {
            shared,
            origin,
            request,
            wanted: read.wanted,
            fetch,
        })
    }

    /// Awaits the store's answer. Breaks with the cluster's if the store fails or stays silent.
    pub(super) async fn unless_down(
        &self,
        answering: impl Future<Output = Response<Body>>,
    ) -> ControlFlow<Response<Body>, Response<Body>> {
        let (connections, path) = (&self.shared.client.connections, self.request.uri().path());
        let after_silence = async {
            connections
                .outage_reason(self.origin, path, FallbackTimeout::PATIENT)
                .await;
            Box::pin(self.respond()).await
        };
        let answer = select! {
            biased;
            answer = answering => answer,
            Some(cached) = after_silence => return ControlFlow::Break(cached),
        };
        let (status, about) = (answer.status(), answer.headers());
        if status.is_success() {
            note_given(
                self.shared,
                &self.fetch.url,
                dfnode_source::named_version(about),
            );
        } else if classify(status, about).is_outage()
            && !error_response::is_left_to_the_client(&answer)
            && let Some(cached) = Box::pin(self.respond()).await
        {
            return match Box::pin(self.repeat_if_busy(status)).await {
                Some(answer) => ControlFlow::Continue(answer),
                None => ControlFlow::Break(cached),
            };
        }
        ControlFlow::Continue(answer)
    }

    /// A store that works answers some requests with 503, and their clients would ask again.
    async fn repeat_if_busy(&self, status: StatusCode) -> Option<Response<Body>> {
        if status != StatusCode::SERVICE_UNAVAILABLE {
            return None;
        }
        let again = relay::relay(
            self.shared,
            self.origin,
            copy(&self.request),
            Bypass::Response,
        );
        Some(again.await).filter(|it| !classify(it.status(), it.headers()).is_outage())
    }

    async fn respond(&self) -> Option<Response<Body>> {
        let (shared, fetch, url) = (self.shared, &self.fetch, &self.fetch.url);
        let is_head = self.request.method() == Method::HEAD;
        let placed = self.wanted.without_suffix(None).filter(|_| !is_head);
        let first_byte = RequestedRange::From(0, Some(0));
        let mut started = open(shared, fetch.clone(), placed.unwrap_or(first_byte))
            .await
            .ok()?;
        // A coordinator may know the length of a file that no host has any more.
        started.stream.wait_for_content().await.ok()?;
        let (length, version) = started.length.zip(started.stream.version())?;
        let meta = shared
            .node
            .hooks()
            .store()?
            .summary(started.stream.task()?)?
            .meta;
        let etag = meta.validators.etag.filter(|_| meta.version == version)?;
        // A client that reads ranges may have the beginning of another version.
        let (given, wanted) = (
            last_given(shared, url),
            self.wanted.without_suffix(Some(length))?,
        );
        let may_continue = self.request.headers().contains_key(IF_MATCH)
            || given == Some(version) && matches!(self.wanted, RequestedRange::From(_, Some(_)));
        if !request::matches(&self.request, etag.as_bytes())
            || matches!(wanted, RequestedRange::From(1.., _)) && !may_continue
        {
            return None;
        }
        if given != Some(version) {
            // A client that repeats its first range may have later ones of another version.
            note_given(shared, url, None);
        }
        if placed.is_none() && !is_head {
            started = open(shared, fetch.clone(), wanted).await.ok()?;
        }
        warn!(host = %self.origin.authority, "the store is down; serving an unconfirmed version of an object from the cluster");
        let mut about = HeaderMap::from_iter([(WARNING, UNCONFIRMED), (ETAG, etag.parse().ok()?)]);
        let date = meta.validators.last_modified.and_then(|it| it.parse().ok());
        about.extend(date.map(|it| (LAST_MODIFIED, it)));
        let whole = ResourceMetadata {
            length,
            validator: Validator::Unknown,
            date: None,
            version: Some(version),
            about,
        };
        let request = dfnode_content::upstream::head(&self.request);
        let answer = part(
            shared,
            self.origin,
            request,
            fetch.clone(),
            started,
            wanted,
            whole,
        )
        .await?;
        Some(if is_head {
            answer.map(|_| body::empty())
        } else {
            answer
        })
    }
}
