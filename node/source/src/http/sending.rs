//! Sends the requests of one context through its server's gate, and repeats those that meet a passing error.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dfnode_http::{RedirectChain, RedirectPolicy, drain};
use dfnode_tracker::{Extent, SourceFailure};
use hyper::Method;
use hyper::header::HeaderMap;
use tokio::time::{Instant, sleep, timeout};

use super::{ParsedResponse, RequestContext, range_header};
use crate::control::{AnsweredBy, RequestOutcome, is_refusal};
use crate::held::Held;
use crate::is_web;
use crate::redact::host_of;
use crate::request::send::{FinalResponse, RedirectHop, RequestTarget, send};
use crate::response::failure::named_pause;

/// The pauses before a request is repeated. Amazon's SDKs also make up to five attempts.
const REPEAT_PAUSES: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(150),
    Duration::from_millis(400),
    Duration::from_secs(1),
];
/// No request is repeated that the source has kept waiting for longer, or asks for a longer pause.
const MAX_REPEATED_WAIT: Duration = Duration::from_secs(2);
/// What an optional request fails with if its server has no place. It only pauses the read's further parts.
pub(crate) const NO_PLACE: SourceFailure = SourceFailure::Busy {
    status: 503,
    retry_after_ms: 500,
};

/// The last attempt at a request.
struct LastAttempt {
    outcome: Result<FinalResponse, SourceFailure>,
    /// Whether it was sent to a redirect target.
    began_elsewhere: bool,
    took: Duration,
}

fn reply_of(sent: &mut LastAttempt) -> RequestOutcome<'_> {
    match &mut sent.outcome {
        Ok(last) => {
            let has_left = last.redirect.as_ref().is_some_and(|it| it.has_left_origin);
            let responder = if has_left || sent.began_elsewhere {
                AnsweredBy::RedirectTarget
            } else {
                AnsweredBy::Origin
            };
            RequestOutcome::Response(&mut last.response, responder)
        }
        Err(failure @ SourceFailure::Transient { .. }) if !failure.is_gap() => {
            RequestOutcome::Disconnected
        }
        Err(_) => RequestOutcome::Failed,
    }
}

impl RequestContext<'_> {
    /// Sends a request that is not for the content, such as one for a listing.
    pub(crate) async fn ask(
        &self,
        method: Method,
        extra: &HeaderMap,
    ) -> Result<FinalResponse, SourceFailure> {
        self.send_in_turn(&method, &self.start, extra)
            .await?
            .outcome
    }

    async fn send_in_turn(
        &self,
        method: &Method,
        start: &RequestTarget,
        extra: &HeaderMap,
    ) -> Result<LastAttempt, SourceFailure> {
        let (client, patience) = (&self.client, self.http.patience);
        let (signer, recipient) = (self.signer, self.recipient);
        let attempt = || async {
            let sending = send(
                client,
                patience,
                method.clone(),
                start,
                extra,
                signer,
                recipient,
            );
            let asked = Instant::now();
            LastAttempt {
                outcome: sending.await,
                began_elsewhere: start.has_left_origin,
                took: asked.elapsed(),
            }
        };
        let check = || Box::pin(self.serves_others(start));
        let sent = self.gate.send_checked(attempt, reply_of, check).await;
        let sent = sent.ok_or(NO_PLACE)?;
        let is_served = |last: &FinalResponse| last.response.status().is_success();
        if !start.has_left_origin && sent.outcome.as_ref().is_ok_and(is_served) {
            self.gate.note_served(start.url.path());
        }
        Ok(sent)
    }

    /// Whether the web server that has refused the request for `refused` takes one for another path. That has no query,
    /// which may be a ticket, and only its status matters.
    async fn serves_others(&self, refused: &RequestTarget) -> bool {
        let path = self.gate.served_path().unwrap_or_else(|| "/".to_owned());
        if !is_web(&self.request.url) || path == refused.url.path() {
            return false;
        }
        let (mut url, mut headers) = (refused.url.clone(), refused.headers.clone());
        url.set_path(&path);
        url.set_query(None);
        headers.extend(range_header(&(0..1)));
        let asking = self.client.send(Method::GET, &url, &headers, None);
        let Ok(Ok(response)) = timeout(MAX_REPEATED_WAIT, asking).await else {
            return false;
        };
        let is_taken = !is_refusal(response.status());
        drain(response).await;
        is_taken
    }

    pub(super) async fn send(
        &self,
        method: Method,
        start: Option<&RequestTarget>,
        extra: &HeaderMap,
    ) -> Result<ParsedResponse, SourceFailure> {
        let start = start.unwrap_or(&self.start);
        let answer = loop {
            let LastAttempt { outcome, took, .. } =
                self.send_in_turn(&method, start, extra).await?;
            let answer = outcome.map(|last| self.parse(start, last));
            let pause = self.pause_before_repeat(answer.as_ref());
            let Some(pause) = pause.filter(|_| took <= MAX_REPEATED_WAIT) else {
                break answer;
            };
            if let Ok(answer) = answer {
                drain(answer.response).await;
            }
            sleep(pause).await;
        };
        let answer = answer.and_then(|answer| self.check_head(&answer).map(|()| answer));
        match &answer {
            Ok(answer) => self.note_kind(start, answer),
            // A plain GET would fail the same way.
            Err(SourceFailure::Final { .. }) => self.http.hints.note_plain(self.key, true),
            Err(_) => {}
        }
        answer
    }

    /// Registries redirect their layers to stores, which need not say that they are.
    fn note_kind(&self, start: &RequestTarget, answer: &ParsedResponse) {
        let has_left = answer.redirect.as_ref().unwrap_or(start).has_left_origin;
        let is_store = self.is_from_store(answer) || has_left && self.request.content.is_some();
        if is_store && answer.held != Held::Nothing {
            self.gate.server().note_store();
        }
    }

    /// A store's range is repeated too, because a failed read would discard the parts that were read ahead. But a pause that
    /// it names holds for all hosts, so the coordinator must hear of that.
    fn pause_before_repeat(
        &self,
        outcome: Result<&ParsedResponse, &SourceFailure>,
    ) -> Option<Duration> {
        let request = self.recipient.request;
        let repeats = request.repeats && !request.may_serve_stale();
        let named = outcome
            .ok()
            .and_then(|it| named_pause(it.response.headers()));
        let is_passing = match outcome {
            Ok(answer) if repeats => answer.is_passing_error() && !answer.failure().is_over_quota(),
            Ok(answer) => {
                matches!(request.extent(), Extent::Blocks { .. })
                    && answer.response.status().is_server_error()
                    && named.is_none()
                    && self.is_stores_passing_error(answer)
            }
            Err(failure) => repeats && matches!(failure, SourceFailure::Transient { .. }),
        };
        let named = named.unwrap_or_default();
        if !is_passing || named > MAX_REPEATED_WAIT {
            return None;
        }
        let least = REPEAT_PAUSES.get(self.repeated.fetch_add(1, Relaxed))?;
        Some(named.max(*least))
    }

    /// Takes the response to the caller's own request, if there is one.
    pub(super) fn take_first_response(&self) -> Option<ParsedResponse> {
        let (response, redirects) = self.first_response?.take()?;
        let RequestTarget { url, headers, .. } = self.start.clone();
        let mut chain = RedirectChain::new(RedirectPolicy::SOURCE, url, headers, self.has_secrets);
        let mut hops = Vec::new();
        for (status, headers) in redirects {
            chain.follow(status, &headers).ok().filter(|it| *it)?;
            let to = chain.url().clone();
            hops.push(RedirectHop { headers, to });
        }
        let last = FinalResponse {
            response,
            host: host_of(chain.url()),
            redirect: (!hops.is_empty()).then(|| RequestTarget {
                url: chain.url().clone(),
                headers: chain.headers(),
                has_left_origin: chain.has_left_origin(),
            }),
            hops,
        };
        let answer = self.parse(&self.start, last);
        self.note_kind(&self.start, &answer);
        self.gate.adopt(&answer.response);
        Some(answer)
    }
}
