//! Sends a request on a client's behalf and follows its redirects.

use dfnode_http::origin::Origin;
use dfnode_http::{Body, RedirectChain, RedirectPolicy, Wait, copy};
use hyper::header::{HOST, HeaderMap};
use hyper::{Request, Response, Uri};
use tokio::select;
use tracing::debug;
use url::{Position, Url};

use super::{Client, UpstreamError};

/// The end of a redirect chain.
pub struct FinalResponse {
    /// The last response. It is a redirect if that could not be followed.
    pub answer: Response<Body>,
    /// Whether a redirect was followed.
    pub was_redirected: bool,
    /// The headers of the first redirect that was followed.
    pub first_redirect: Option<Box<HeaderMap>>,
    /// Whether it is a redirect to a host that is down.
    pub(crate) leads_to_outage: bool,
}

impl FinalResponse {
    /// The response to a first request.
    pub const fn first(answer: Response<Body>) -> Self {
        Self {
            answer,
            was_redirected: false,
            first_redirect: None,
            leads_to_outage: false,
        }
    }
}

/// Sends a request without a body and follows redirects. Each hop has a timeout.
#[dfnode_base::compiled_once]
pub async fn send(
    client: &Client,
    origin: &Origin,
    request: Request<Body>,
) -> Result<FinalResponse, UpstreamError> {
    follow(client, origin, request, false).await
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
            _ = client.connections.lapse(&origin, "/", Wait::PATIENT), if stops_at_silence => {
                Err(UpstreamError::Silent(origin.authority.to_string()))
            }
        };
        match answered {
            Ok(answer) => {
                let (redirect, _) = std::mem::replace(&mut last.answer, answer).into_parts();
                last.first_redirect
                    .get_or_insert_with(|| Box::new(redirect.headers));
                last.was_redirected = true;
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
