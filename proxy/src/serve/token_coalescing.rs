//! Coalesces identical concurrent token requests. Tokens are never cached.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use dfnode_content::upstream::body;
use dfnode_content::upstream::token_requests::TokenResponse;
use dfnode_http::Body;
use hyper::{Method, Request, Response};
use tokio::time::timeout;

use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::relay;

/// Maximum size of a request body that is compared. Larger requests are relayed individually.
const MAX_FORM_BYTES: usize = 16 * 1024;
/// Maximum size of a shared response. A larger one goes only to the first requester.
const MAX_TOKEN_BYTES: usize = 256 * 1024;

/// Serves a token request.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: Request<Body>,
) -> Response<Body> {
    if request.method() != Method::GET && request.method() != Method::POST {
        return relay::relay(shared, origin, request, Bypass::NoContent).await;
    }
    let (head, form) = request.into_parts();
    let form = match body::within(form, MAX_FORM_BYTES).await {
        Ok(form) => form,
        Err(form) => {
            let request = Request::from_parts(head, form);
            return relay::relay(shared, origin, request, Bypass::NoContent).await;
        }
    };
    let request = Request::from_parts(head, form);
    let mut leader = match shared
        .client
        .tokens
        .join(shared.client.tokens.name(origin, &request))
    {
        Err(leader) => Some(leader),
        Ok(mut awaited) => {
            let token = awaited.wait_for(Option::is_some).await;
            let token = token.ok().and_then(|token| token.clone());
            if let Some(token) = token {
                shared.stats.tokens_shared.add(1);
                let mut answer = Response::new(body::full(token.body));
                *answer.status_mut() = token.head.status;
                *answer.headers_mut() = token.head.headers.clone();
                return answer;
            }
            None
        }
    };
    let mut fetching = pin!(fetch(shared, origin, request));
    let (head, token) = match timeout(shared.timeouts.response, &mut fetching).await {
        Ok(fetched) => fetched,
        Err(_elapsed) => {
            // Release the waiters to send their own requests.
            leader = None;
            fetching.await
        }
    };
    match (leader, token) {
        (Some(leader), Ok(body)) => {
            let token = TokenResponse {
                head: Arc::new(head.clone()),
                body: body.clone(),
            };
            leader.publish(token);
            Response::from_parts(head, body::full(body))
        }
        (None, Ok(body)) => Response::from_parts(head, body::full(body)),
        (_, Err(body)) => Response::from_parts(head, body),
    }
}

/// Relays the request and buffers the response up to the size limit for sharing.
async fn fetch(
    shared: &ProxyContext,
    origin: &Origin,
    request: Request<Bytes>,
) -> (hyper::http::response::Parts, Result<Bytes, Body>) {
    let answer = relay::relay(shared, origin, request.map(body::full), Bypass::NoContent).await;
    let (head, token) = answer.into_parts();
    (head, body::within(token, MAX_TOKEN_BYTES).await)
}
