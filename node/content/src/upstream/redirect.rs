//! Sends a request on a client's behalf and follows its redirects.

use dfnode_http::origin::Origin;
use dfnode_http::{Body, FallbackTimeout, HttpError, RedirectChain, RedirectPolicy, copy};
use dfnode_source::{AnsweredBy, Gate, RedirectHead, RequestOutcome, Urgency};
use hyper::header::HOST;
use hyper::{Request, Response, Uri};
use tokio::select;
use tracing::debug;
use url::{Position, Url};

use super::credential::for_source;
use super::{Client, UpstreamError, url_of};

/// The end of a redirect chain.
pub struct FinalResponse {
    /// The last response. It is a redirect if that could not be followed.
    pub answer: Response<Body>,
    /// The heads of the redirects that were followed.
    pub redirects: Vec<RedirectHead>,
    /// Who has given the response.
    responder: AnsweredBy,
    /// Whether it is a redirect to a host that is down.
    pub(crate) leads_to_outage: bool,
}

impl FinalResponse {
    /// The response to a first request.
    pub const fn first(answer: Response<Body>) -> Self {
        Self {
            answer,
            redirects: Vec::new(),
            responder: AnsweredBy::Origin,
            leads_to_outage: false,
        }
    }

    /// Whether a redirect was followed.
    pub const fn was_redirected(&self) -> bool {
        !self.redirects.is_empty()
    }
}

/// Sends a request without a body and follows redirects. Each hop has a timeout.
#[dfnode_base::compiled_once]
pub async fn send(
    client: &Client,
    origin: &Origin,
    request: Request<Body>,
) -> Result<FinalResponse, UpstreamError> {
    let request = request.map(drop);
    let sending = || follow(client, origin, copy(&request), false);
    in_turn(client, origin, &request, Urgency::Prompt, sending).await
}

/// Runs `send` when the controller of the request's server allows it, and again after a refusal that need not count.
pub async fn in_turn<F: Future<Output = Result<FinalResponse, UpstreamError>>>(
    client: &Client,
    origin: &Origin,
    request: &Request<()>,
    urgency: Urgency,
    send: impl Fn() -> F,
) -> Result<FinalResponse, UpstreamError> {
    let invalid = || UpstreamError::Broken("the path is invalid".to_owned());
    let gate = gate(client, origin, request, urgency).ok_or_else(invalid)?;
    let outcome = gate.send(|| Box::pin(send()), reply_of).await;
    outcome.unwrap_or_else(|| Err(UpstreamError::Busy(origin.authority.to_string())))
}

/// The way of `request` to its server.
pub(crate) fn gate(
    client: &Client,
    origin: &Origin,
    request: &Request<()>,
    urgency: Urgency,
) -> Option<Gate> {
    let url = url_of(origin, request).or_else(|| origin.url("/"))?;
    let source = client.node.sources().source();
    Some(source.gate(&url, &for_source(request.headers()), urgency))
}

fn reply_of(sent: &mut Result<FinalResponse, UpstreamError>) -> RequestOutcome<'_> {
    match sent {
        Ok(last) => RequestOutcome::Response(&mut last.answer, last.responder),
        Err(UpstreamError::Http(HttpError::Broken { .. })) => RequestOutcome::Disconnected,
        Err(_) => RequestOutcome::Failed,
    }
}

/// Like [`send`]. With `stops_at_silence`, a redirect to a silent host is the last response, which a client can follow.
pub(crate) async fn follow(
    client: &Client,
    origin: &Origin,
    mut request: Request<Body>,
    stops_at_silence: bool,
) -> Result<FinalResponse, UpstreamError> {
    request.headers_mut().remove(HOST);
    let mut last = FinalResponse::first(client.send_in_time(origin, copy(&request)).await?);
    let path = request.uri().path_and_query();
    let Some(url) = origin.url(path.map_or("/", |path| path.as_str())) else {
        return Ok(last);
    };
    let mut chain =
        RedirectChain::new(RedirectPolicy::PROXY, url, request.headers().clone(), false);
    while chain.follow(last.answer.status(), last.answer.headers()) == Ok(true)
        && let Some((origin, uri)) = target(chain.url())
    {
        *request.uri_mut() = uri;
        *request.headers_mut() = chain.headers();
        let answered = select! {
            biased;
            answered = client.send_in_time(&origin, copy(&request)) => answered,
            _ = client.connections.outage_reason(&origin, "/", FallbackTimeout::PATIENT), if stops_at_silence => {
                Err(UpstreamError::Silent(origin.authority.to_string()))
            }
        };
        match answered {
            Ok(answer) => {
                let (redirect, _) = std::mem::replace(&mut last.answer, answer).into_parts();
                last.redirects.push((redirect.status, redirect.headers));
                if chain.has_left_origin() {
                    last.responder = AnsweredBy::RedirectTarget;
                }
            }
            Err(error) => {
                debug!(host = %origin.authority, %error, "cannot follow a redirect");
                last.leads_to_outage = error.is_outage();
                break;
            }
        }
    }
    Ok(last)
}

/// Where a request for `url` goes.
pub fn target(url: &Url) -> Option<(Origin, Uri)> {
    let origin = Origin::of_url(url)?;
    let uri = origin.uri(&url[Position::BeforePath..])?;
    Some((origin, uri))
}
