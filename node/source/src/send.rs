//! Sends a request to a source and follows its redirects.

use dfnode_http::{RedirectChain, RedirectPolicy, drain};
use dfnode_tracker::SourceFailure;
use hyper::Method;
use hyper::header::HeaderMap;
use tokio::time::timeout;
use url::Url;

use super::auth::has_user_info;
use super::client::Client;
use super::failure::{final_, transient};
use super::redact::host_of;
use super::response::Response;
use super::sign::Signer;
use super::timeouts::Patience;

/// A URL and the headers that may be sent to it.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// Whether the way here led through another origin, so that the credential is not sent.
    pub(super) has_left_origin: bool,
}

/// The response at the end of a redirect chain, and its host.
pub(super) struct FinalResponse {
    pub(super) response: Response,
    pub(super) host: String,
    /// The final redirect target, if there was a redirect.
    pub(super) redirect: Option<Target>,
    pub(super) hops: Vec<Hop>,
}

/// A redirect that was followed.
pub(super) struct Hop {
    /// The headers of the redirect itself.
    pub(super) headers: HeaderMap,
    pub(super) to: Url,
}

/// Sends a request with `extra` headers, following redirects.
pub(super) async fn send(
    client: &Client,
    patience: Patience,
    method: Method,
    start: &Target,
    extra: &HeaderMap,
    signer: Signer<'_>,
) -> Result<FinalResponse, SourceFailure> {
    let Target {
        url,
        headers,
        has_left_origin,
    } = start.clone();
    let (backend, signer) = (signer.backend, Some(signer).filter(|_| !has_left_origin));
    let has_credential = signer.is_some_and(|it| it.auth.is_some()) || has_user_info(&url);
    let mut chain = RedirectChain::new(RedirectPolicy::SOURCE, url, headers, has_credential);
    let mut hops = Vec::new();
    loop {
        let host = host_of(chain.url());
        let mut headers = chain.headers();
        headers.extend(extra.clone());
        let signer = signer.filter(|_| !chain.has_left_origin());
        let sent = async {
            let sent = client.send(method.clone(), chain.url(), &headers, signer);
            backend.inspect(sent.await?).await
        };
        let response = timeout(patience.answer, sent).await.map_err(|_| {
            let seconds = patience.answer.as_secs_f32();
            transient(format!("{host} did not answer within {seconds} s"))
        })??;
        let followed = if backend.is_answer(&method, response.headers()) {
            Ok(false)
        } else {
            chain.follow(response.status(), response.headers())
        };
        if !followed.map_err(|error| final_(format!("{host} {error}")))? {
            let redirect = (!hops.is_empty()).then(|| Target {
                url: chain.url().clone(),
                headers: chain.headers(),
                has_left_origin: has_left_origin || chain.has_left_origin(),
            });
            return Ok(FinalResponse {
                response,
                host,
                redirect,
                hops,
            });
        }
        hops.push(Hop {
            headers: response.headers().clone(),
            to: chain.url().clone(),
        });
        drain(response).await;
    }
}
