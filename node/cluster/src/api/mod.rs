//! The routes of the HTTP API that take a token. Those of the cluster's view also do without one.
//!
//! A route's request is one JSON object, made of its body, its query and the names in its path.

pub(crate) mod harbor;
pub(crate) mod openapi;
pub(crate) mod tls;
#[cfg(test)]
mod typescript;

use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_http::Body;
use dfnode_node::ops::row::{ClientConnection, HttpCall, Row};
use dfnode_node::ops::{Right, answer};
use dfnode_record::SecretKey;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use url::form_urlencoded;

use crate::command_author::Actor;
use crate::error::Error;
use crate::handler_state::HandlerState;

const MAX_BODY_BYTES: usize = 256 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Error>>;
type Handler = dyn Fn(AuthorizedRequest) -> ResponseFuture + Send + Sync;
type JsonHandler = dyn Fn(&HandlerState, Actor, Value) -> Result<BoxFuture<'static, Result<Value, Error>>, Error>
    + Send
    + Sync;

/// A request whose sender has the right of its row.
pub(crate) struct AuthorizedRequest {
    parts: Arc<HandlerState>,
    actor: Actor,
    call: HttpCall,
}

/// Makes a row check the method and the token of a request, and pass it to `handler`.
pub(crate) fn serve(mut row: Row, parts: &Weak<HandlerState>, handler: Box<Handler>) -> Row {
    let weak = Weak::clone(parts);
    row.takes_key = true;
    row.responder = Some(Box::new(move |row, call| {
        let (parts, method) = (weak.upgrade()?, call.request.method());
        if method != row.route?.0 {
            let error = format!(
                "this path takes no {method}; {} describes it",
                openapi::PATH
            );
            let refusal = json_response(StatusCode::METHOD_NOT_ALLOWED, &json!({"error": error}));
            return Some(Box::pin(async { refusal }));
        }
        let started = admit(row, parts, call).map(&handler);
        Some(Box::pin(async {
            let response = async { started?.await }.await;
            response.unwrap_or_else(|error| error_response(&error))
        }))
    }));
    row
}

/// Like [`serve`], for a request and a reply in JSON.
pub(crate) fn serve_json(row: Row, parts: &Weak<HandlerState>, start: Arc<JsonHandler>) -> Row {
    let handler = move |AuthorizedRequest { parts, actor, call }| -> ResponseFuture {
        let start = Arc::clone(&start);
        Box::pin(async move {
            let running = start(&parts, actor, read_json(call).await?)?;
            Ok(json_response(StatusCode::OK, &running.await?))
        })
    };
    serve(row, parts, Box::new(handler))
}

pub(crate) fn send_content(
    AuthorizedRequest { parts, actor, call }: AuthorizedRequest,
) -> ResponseFuture {
    let (head, _) = call.request.into_parts();
    Box::pin(async move { parts.children.respond(&actor, &head).await })
}

fn admit(row: &Row, parts: Arc<HandlerState>, call: HttpCall) -> Result<AuthorizedRequest, Error> {
    let headers = call.request.headers();
    let actor = if row.right == Right::View && !headers.contains_key(AUTHORIZATION) {
        Actor::anonymous(call.client.addr)
    } else {
        authenticate(headers, call.client)?
    };
    actor.admit(&parts.record, row.right, row.name)?;
    Ok(AuthorizedRequest { parts, actor, call })
}

/// Reads a client's token. It is the bearer's, or the password of any user.
fn authenticate(headers: &HeaderMap, client: ClientConnection) -> Result<Actor, Error> {
    if !client.has_tls && !client.addr.ip().to_canonical().is_loopback() {
        return Err(Error::Forbidden(
            "a token from another host is taken only over TLS; give the node --status-cert and --status-key, and use https".to_owned(),
        ));
    }
    let header = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = header.and_then(
        |(scheme, value)| match scheme.to_ascii_lowercase().as_str() {
            "bearer" => Some(value.to_owned()),
            "basic" => Some(
                String::from_utf8(STANDARD.decode(value.trim()).ok()?)
                    .ok()?
                    .split_once(':')?
                    .1
                    .to_owned(),
            ),
            _ => None,
        },
    );
    let missing = || {
        Error::Unauthenticated(
            "send `Authorization: Bearer TOKEN`; `dfnode access grant` makes a token".to_owned(),
        )
    };
    let key = token.ok_or_else(missing)?.parse::<SecretKey>();
    Ok(Actor::remote(
        client.addr,
        key.map_err(|error| Error::Unauthenticated(error.to_string()))?,
    ))
}

async fn read_json(call: HttpCall) -> Result<Value, Error> {
    let (head, body) = call.request.into_parts();
    let body = timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
    let Ok(Ok(body)) = body else {
        let what = format!("the body is incomplete, or longer than {MAX_BODY_BYTES} bytes");
        return Err(Error::Invalid(what));
    };
    let body = body.to_bytes();
    let mut request = if body.is_empty() {
        Map::new()
    } else {
        serde_json::from_slice(&body)?
    };
    let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
    request.extend(query.map(|(name, value)| (name.into_owned(), value.into())));
    for (name, value) in call.fields {
        request.insert(name, percent_decode_str(&value).decode_utf8_lossy().into());
    }
    Ok(request.into())
}

fn error_response(error: &Error) -> Response<Body> {
    let status = match error {
        Error::Invalid(_) => StatusCode::BAD_REQUEST,
        Error::Unauthenticated(_) => StatusCode::UNAUTHORIZED,
        Error::Forbidden(_) => StatusCode::FORBIDDEN,
        Error::NotFound(_) => StatusCode::NOT_FOUND,
        Error::Source(..) => StatusCode::BAD_GATEWAY,
        Error::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let mut response = json_response(status, &json!({"error": error.to_string()}));
    if status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

pub(crate) fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    answer(status, "application/json", format!("{value}\n"))
}
