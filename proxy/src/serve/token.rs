//! Coalesces identical concurrent token requests. Tokens are never cached.

use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::{Method, Request, Response};
use tokio::time::timeout;

use crate::body::{self, Body, BodyError};
use crate::bypass::Bypass;
use crate::origin::Origin;
use crate::registry::token_state::Token;
use crate::serve::relay;
use crate::shared::ProxyContext;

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
    let form = match gather(form, MAX_FORM_BYTES).await {
        Gathered::All(form) => form,
        Gathered::More(form) => {
            let request = Request::from_parts(head, form);
            return relay::relay(shared, origin, request, Bypass::NoContent).await;
        }
    };
    let request = Request::from_parts(head, form);
    let mut leader = match shared.tokens.join(shared.tokens.name(origin, &request)) {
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
        (Some(leader), Gathered::All(body)) => {
            let token = Token {
                head: Arc::new(head.clone()),
                body: body.clone(),
            };
            leader.publish(token);
            Response::from_parts(head, body::full(body))
        }
        (None, Gathered::All(body)) => Response::from_parts(head, body::full(body)),
        (_, Gathered::More(body)) => Response::from_parts(head, body),
    }
}

/// Relays the request and buffers the response up to the size limit for sharing.
async fn fetch(
    shared: &ProxyContext,
    origin: &Origin,
    request: Request<Bytes>,
) -> (hyper::http::response::Parts, Gathered) {
    let answer = relay::relay(shared, origin, request.map(body::full), Bypass::NoContent).await;
    let (head, token) = answer.into_parts();
    (head, gather(token, MAX_TOKEN_BYTES).await)
}

pub(crate) enum Gathered {
    All(Bytes),
    /// The body is too long or failed. Holds the buffered bytes followed by the rest.
    More(Body),
}

pub(crate) async fn gather(mut body: Body, limit: usize) -> Gathered {
    let mut seen = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let broken = match frame {
            Ok(frame) => {
                if let Ok(bytes) = frame.into_data() {
                    seen.extend_from_slice(&bytes);
                }
                None
            }
            Err(error) => Some(Err::<Frame<Bytes>, BodyError>(error)),
        };
        if broken.is_some() || seen.len() > limit {
            let front = stream::iter([Ok(Frame::data(seen.freeze()))]);
            let rest = stream::iter(broken).chain(http_body_util::BodyStream::new(body));
            return Gathered::More(StreamBody::new(front.chain(rest)).boxed_unsync());
        }
    }
    Gathered::All(seen.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oversized_bodies_are_relayed_intact() {
        let long = body::full(vec![7; 100]);
        let Gathered::More(more) = gather(long, 10).await else {
            panic!("too long")
        };
        assert_eq!(more.collect().await.unwrap().to_bytes().len(), 100);
        assert!(matches!(gather(body::full("abc"), 10).await, Gathered::All(all) if all == "abc"));
    }
}
