//! Asks a registry as a client without a login does, with an anonymous token if one is needed.

use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue, USER_AGENT, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode};
use serde::Deserialize;
use tokio::time::timeout;
use url::{Position, Url};

use crate::body::{self, Body};
use crate::origin::Origin;
use crate::registry::path::ContentPath;
use crate::registry::token_state::{parameter_of, realm_of};
use crate::serve::relay;
use crate::serve::token::{Gathered, gather};
use crate::shared::ProxyContext;
use crate::upstream::{UpstreamError, head};

/// Maximum size of a token server's response.
const MAX_TOKEN_BYTES: usize = 32 * 1024;

/// Runs `send` with `request`, which has no login, and once more if the registry asks for a token.
pub(crate) async fn send<F>(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    send: impl Fn(Request<()>) -> F,
) -> Result<Response<Body>, UpstreamError>
where
    F: Future<Output = Result<Response<Body>, UpstreamError>>,
{
    let path = ContentPath::of(request.uri().path());
    let scope = path.map_or_else(|| request.uri().path(), |path| path.repository);
    let key = (origin.clone(), scope.to_owned());
    let with = |token: Option<HeaderValue>| {
        let mut request = head(request);
        request
            .headers_mut()
            .extend(token.map(|token| (AUTHORIZATION, token)));
        request
    };
    let used = shared.tokens.anonymous.get(&key);
    let answer = send(with(used.clone())).await?;
    let Some(url) = token_url(shared, answer.status(), answer.headers()) else {
        return Ok(answer);
    };
    let guard = shared.tokens.fetching.enter(key.clone()).await;
    let known = shared.tokens.anonymous.get(&key);
    let token = if let Some(token) = known.filter(|known| Some(known) != used.as_ref()) {
        token
    } else if let Some(token) = fetch_token(shared, &url).await? {
        shared.tokens.anonymous.insert(key, token.clone());
        token
    } else {
        return Ok(answer);
    };
    drop((guard, answer));
    send(with(Some(token))).await
}

/// Where a response sends its client for a token. Only a [known](crate::registry::token_state::Tokens::learn) server
/// counts, so that no registry makes the node fetch a secret for it.
pub(crate) fn token_url(
    shared: &ProxyContext,
    status: StatusCode,
    headers: &HeaderMap,
) -> Option<Url> {
    let challenges = headers.get_all(WWW_AUTHENTICATE).iter();
    let mut challenges = challenges.filter_map(|value| value.to_str().ok());
    let (mut url, challenge) = challenges.find_map(|text| Some((realm_of(text)?, text)))?;
    for name in ["service", "scope"] {
        if let Some(value) = parameter_of(challenge, name) {
            url.query_pairs_mut().append_pair(name, value);
        }
    }
    let is_known = shared.tokens.is_realm(&Origin::of_url(&url)?, url.path());
    (status == StatusCode::UNAUTHORIZED && is_known).then_some(url)
}

/// Returns the value for `Authorization`, or `None` if the token server gives none without a login.
pub(crate) async fn fetch_token(
    shared: &ProxyContext,
    url: &Url,
) -> Result<Option<HeaderValue>, UpstreamError> {
    let request = Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(USER_AGENT, concat!("dfnode/", env!("CARGO_PKG_VERSION")))
        .body(body::empty());
    let (Some(origin), Ok(request)) = (Origin::of_url(url), request) else {
        return Ok(None);
    };
    let answer = relay::send_in_time(shared, &origin, request).await?;
    let host = origin.authority.to_string();
    match answer.status() {
        StatusCode::OK => {}
        StatusCode::TOO_MANY_REQUESTS => return Err(UpstreamError::Busy(host)),
        status if status.is_server_error() => return Err(UpstreamError::Down(host)),
        _ => return Ok(None),
    }
    token_of(shared, &origin, answer).await
}

/// Reads the value for `Authorization` from a token server's response.
pub(crate) async fn token_of(
    shared: &ProxyContext,
    origin: &Origin,
    answer: Response<Body>,
) -> Result<Option<HeaderValue>, UpstreamError> {
    #[derive(Deserialize)]
    struct Tokens {
        token: Option<String>,
        access_token: Option<String>,
    }
    let bytes = gather(answer.into_body(), MAX_TOKEN_BYTES);
    let tokens: Option<Tokens> = match timeout(shared.timeouts.response, bytes).await {
        Ok(Gathered::All(bytes)) => serde_json::from_slice(&bytes).ok(),
        Ok(Gathered::More(_)) => None,
        Err(_) => return Err(UpstreamError::Silent(origin.authority.to_string())),
    };
    let token = tokens.and_then(|tokens| tokens.token.or(tokens.access_token));
    Ok(token.and_then(|token| format!("Bearer {token}").try_into().ok()))
}
