//! Asks a registry as a client without a login does, with an anonymous token if one is needed.

use std::time::Duration;

use dfnode_http::origin::Origin;
use dfnode_http::{Body, ResponseClass, classify};
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue, USER_AGENT, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode};
use serde::Deserialize;
use tokio::select;
use tokio::time::timeout;
use url::{Position, Url};

use super::ContentPath;
use super::timeouts::HasAlternative;
use crate::upstream::token_requests::{parameter_of, pull_scope, realm_of};
use crate::upstream::{ANSWER_LIMIT, Client, UpstreamError, body, head};

/// Maximum size of a token server's response.
const MAX_TOKEN_BYTES: usize = 32 * 1024;

/// Runs `send` with `request`, which has no login, and once more if the registry asks for a token.
pub async fn send<F>(
    client: &Client,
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
    let used = client.tokens.anonymous.get(&key);
    let answer = send(with(used.clone())).await?;
    let Some(mut url) = token_url(client, answer.status(), answer.headers()) else {
        return Ok(answer);
    };
    if let Some(path) = path.filter(|_| url.query_pairs().all(|(name, _)| name != "scope")) {
        url.query_pairs_mut()
            .append_pair("scope", &pull_scope(path.repository));
    }
    let newer = || {
        let known = client.tokens.anonymous.get(&key);
        known.filter(|known| Some(known) != used.as_ref())
    };
    let mut turn = Box::pin(client.tokens.fetching.enter(key.clone()));
    let guard = timeout(client.config.turn_timeout, &mut turn).await;
    // A request that has stopped waiting for its turn still takes the other's token, if that comes first.
    let fetched_by_other = async {
        if guard.is_err() {
            drop(turn.await);
        }
        newer()
    };
    let token = select! {
        biased;
        Some(token) = fetched_by_other => token,
        fetched = fetch_token_for(client, request, &url) => {
            let Some(token) = fetched? else { return Ok(answer) };
            client.tokens.anonymous.insert(key.clone(), token.clone());
            token
        }
    };
    drop((guard, answer));
    send(with(Some(token))).await
}

/// Like [`fetch_token`], but leaves a silent token server if another upstream can take the `request`.
#[dfnode_base::compiled_once]
async fn fetch_token_for(
    client: &Client,
    request: &Request<()>,
    url: &Url,
) -> Result<Option<HeaderValue>, UpstreamError> {
    let fetching = Box::pin(fetch_token(client, url));
    let alternative = request.extensions().get::<HasAlternative>();
    let Some((alternative, origin)) = alternative.zip(Origin::of_url(url)) else {
        return fetching.await;
    };
    select! {
        biased;
        fetched = fetching => fetched,
        _ = client.connections.outage_reason(&origin, url.path(), alternative.0) => {
            Err(UpstreamError::Silent(origin.authority.to_string()))
        }
    }
}

/// Where a response sends its client for a token. Only a [known](crate::upstream::token_requests::TokenRequests::learn) server
/// counts, so that no registry makes the node fetch a secret for it.
pub(crate) fn token_url(client: &Client, status: StatusCode, headers: &HeaderMap) -> Option<Url> {
    let challenges = headers.get_all(WWW_AUTHENTICATE).iter();
    let mut challenges = challenges.filter_map(|value| value.to_str().ok());
    let (mut url, challenge) = challenges.find_map(|text| Some((realm_of(text)?, text)))?;
    for name in ["service", "scope"] {
        if let Some(value) = parameter_of(challenge, name) {
            url.query_pairs_mut().append_pair(name, value);
        }
    }
    let is_known = client.tokens.is_realm(&Origin::of_url(&url)?, url.path());
    (status == StatusCode::UNAUTHORIZED && is_known).then_some(url)
}

/// Returns the value for `Authorization`, or `None` if the token server gives none without a login.
pub(crate) async fn fetch_token(
    client: &Client,
    url: &Url,
) -> Result<Option<HeaderValue>, UpstreamError> {
    let request = Request::get(&url[Position::BeforePath..Position::AfterQuery])
        .header(USER_AGENT, concat!("dfnode/", env!("CARGO_PKG_VERSION")))
        .body(body::empty());
    let (Some(origin), Ok(request)) = (Origin::of_url(url), request) else {
        return Ok(None);
    };
    let answer = client.send_in_time(&origin, request).await?;
    let host = origin.authority.to_string();
    match classify(answer.status(), answer.headers()) {
        ResponseClass::Content => {}
        ResponseClass::Throttled => return Err(UpstreamError::Busy(host)),
        ResponseClass::Unavailable => return Err(UpstreamError::Down(host)),
        ResponseClass::Denied | ResponseClass::Missing | ResponseClass::Other => return Ok(None),
    }
    Ok(token_of(&origin, answer).await?.map(|token| token.value))
}

/// What a token server gives.
pub(crate) struct Token {
    /// The value for `Authorization`.
    pub(crate) value: HeaderValue,
    /// How long it is valid, if the server says so.
    pub(crate) lifetime: Option<Duration>,
}

/// Reads a token server's response.
pub(crate) async fn token_of(
    origin: &Origin,
    answer: Response<Body>,
) -> Result<Option<Token>, UpstreamError> {
    #[derive(Deserialize)]
    struct Tokens {
        token: Option<String>,
        access_token: Option<String>,
        /// Of any type, so that an odd value does not cost the token.
        #[serde(default)]
        expires_in: serde_json::Value,
    }
    let bytes = body::within(answer.into_body(), MAX_TOKEN_BYTES);
    let tokens: Option<Tokens> = match timeout(ANSWER_LIMIT, bytes).await {
        Ok(Ok(bytes)) => serde_json::from_slice(&bytes).ok(),
        Ok(Err(_)) => None,
        Err(_) => return Err(UpstreamError::Silent(origin.authority.to_string())),
    };
    Ok(tokens.and_then(|tokens| {
        let token = tokens.token.filter(|it| !it.is_empty());
        let token = token.or(tokens.access_token)?;
        let seconds = tokens.expires_in.as_u64().filter(|it| *it > 0);
        Some(Token {
            value: format!("Bearer {token}").try_into().ok()?,
            lifetime: seconds.map(Duration::from_secs),
        })
    }))
}
