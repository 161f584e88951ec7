//! Reads a hub's large file where the redirect of a HEAD leads, as the hub's own client does.
//!
//! The hub limits its requests, and may sign the `Range` of a request into its redirect. A HEAD has no range, so its
//! redirect serves all parts.

use dfnode_http::{RedirectChain, RedirectPolicy, drain};
use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::HeaderMap;

use super::{ParsedResponse, RequestContext};
use crate::held::Held;
use crate::request::PROBE_BYTES;
use crate::request::hints::RedirectHint;
use crate::request::send::{FinalResponse, RequestTarget};
use crate::response::failure::of_status;

/// The first location may have expired.
const MAX_LOCATIONS: usize = 2;

impl RequestContext<'_> {
    /// Remembers where the hub's `answer` to a HEAD of this file leads.
    pub(crate) fn keep_location(&self, answer: &FinalResponse) {
        let slot = self.key_at_hub.map(|key| self.http.hints.location(key));
        // A read that holds the lock is getting a new one.
        if let Some(Ok(mut location)) = slot.as_ref().map(|slot| slot.try_lock()) {
            *location = self.location_in(answer);
        }
    }

    fn location_in(&self, answer: &FinalResponse) -> RedirectHint {
        let from = answer.redirect.as_ref().unwrap_or(&self.start);
        let (url, headers) = (from.url.clone(), from.headers.clone());
        let mut chain = RedirectChain::new(RedirectPolicy::SOURCE, url, headers, self.has_secrets);
        if chain.follow(answer.response.status(), answer.response.headers()) != Ok(true) {
            return RedirectHint::Useless;
        }
        RedirectHint::At(Box::new(RequestTarget {
            url: chain.url().clone(),
            headers: chain.headers(),
            has_left_origin: from.has_left_origin || chain.has_left_origin(),
        }))
    }

    async fn ask_for_location(&self) -> Result<RedirectHint, SourceFailure> {
        let answer = self.ask(Method::HEAD, &HeaderMap::new()).await?;
        let (status, headers) = (answer.response.status(), answer.response.headers());
        if status.is_client_error() || status.is_server_error() {
            return Err(of_status(status, headers, &answer.host));
        }
        Ok(self.location_in(&answer))
    }

    /// Sends a GET for a part of the content, if possible without a request to its hub.
    pub(super) async fn get_part(
        &self,
        extra: &HeaderMap,
    ) -> Result<ParsedResponse, SourceFailure> {
        match Box::pin(self.get_at_location(extra)).await? {
            Some(answer) => Ok(answer),
            None => self.get(None, extra).await,
        }
    }

    async fn get_at_location(
        &self,
        extra: &HeaderMap,
    ) -> Result<Option<ParsedResponse>, SourceFailure> {
        // The hub has authorized the caller of such a request, and the digest guards the bytes.
        let Some(key) = self.key_at_hub.filter(|_| self.request.content.is_some()) else {
            return Ok(None);
        };
        let slot = self.http.hints.location(key);
        let has_parts = self.expected.is_none_or(|it| it.length() > PROBE_BYTES);
        for _ in 0..MAX_LOCATIONS {
            let (target, is_new) = {
                let mut location = slot.lock().await;
                let is_new = has_parts && matches!(*location, RedirectHint::Unknown);
                if is_new {
                    *location = self.ask_for_location().await?;
                }
                let RedirectHint::At(target) = &*location else {
                    break;
                };
                (RequestTarget::clone(target), is_new)
            };
            let answer = self.get(Some(&target), extra).await;
            let has_content = answer.as_ref().is_ok_and(|it| it.held != Held::Nothing);
            let is_passing = match &answer {
                Ok(answer) => answer.is_passing_error(),
                Err(failure) => matches!(failure, SourceFailure::Transient { .. }),
            };
            let is_back_to_source =
                !target.has_left_origin && answer.as_ref().is_ok_and(|it| it.redirect.is_some());
            if !has_content || is_back_to_source {
                let mut location = slot.lock().await;
                if matches!(&*location, RedirectHint::At(it) if it.url == target.url) {
                    let is_useless = is_back_to_source || is_new && !is_passing;
                    *location = if is_useless {
                        RedirectHint::Useless
                    } else {
                        RedirectHint::Unknown
                    };
                }
            }
            if has_content || is_passing {
                self.redirects.lock().insert(0, target.url);
                return answer.map(Some);
            }
            if let Ok(answer) = answer {
                drain(answer.response).await;
            }
        }
        Ok(None)
    }
}
