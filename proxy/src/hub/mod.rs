//! Serves the clients of model hubs.
//!
//! `path` says what a request is for. `file` has the hub authorize the client and serves the task that `hf://` and
//! `modelscope://` URLs have. `listing` relays descriptions and lists of files, without the offers of Xet, which would
//! bypass the node. `outage_notes` writes notes of relayed responses, and `stale_if_error` answers from the notes while
//! the hub is down. `verified_body` aborts a response whose file is wrong. `report_listed_files` remembers which files a
//! model has. `xet` keeps the offer of Xet for a file that clients can read in no other way.

mod file;
mod listing;
mod noted_responses;
mod outage_notes;
mod path;
mod report_listed_files;
mod stale_if_error;
mod state;
mod verified_body;
mod xet;

use std::sync::Arc;

use dfnode_content::upstream::{head, redirect};
use dfnode_http::{Body, copy};
use dfnode_source::hubs::is_plain_404;
use hyper::body::Body as _;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, HeaderValue};
use hyper::{Method, Request, Response};

pub(crate) use self::path::HubRoute;
pub(crate) use self::state::HubState;
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::serve::relay;
use crate::tools::HubSite;

/// Serves a request to a hub. `shareable` is its head without the headers that are addressed to a proxy.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    site: &HubSite,
    target: HubRoute,
    shareable: Request<()>,
    mut request: Request<Body>,
) -> Response<Body> {
    let is_read =
        matches!(*request.method(), Method::GET | Method::HEAD) && request.body().is_end_stream();
    let mut described = None;
    let (place, why) = match target {
        HubRoute::Listing(top) => return listing::serve(shared, site, top, request).await,
        _ if !is_read => return relay::relay(shared, &site.origin, request, Bypass::Write).await,
        HubRoute::File(place) => {
            let place = Box::pin(file::with_owner(shared, place, shareable.headers())).await;
            match Box::pin(file::serve(shared, site, &place, shareable, &mut described)).await {
                Ok(answer) => return answer,
                Err(why) => (Some(place), why),
            }
        }
        HubRoute::OtherFile => (None, Bypass::HubPath),
    };
    // With this header the hub describes a file of Xet instead of sending it.
    request.headers_mut().remove(ACCEPT);
    if described.is_some() {
        let identity = HeaderValue::from_static("identity");
        request.headers_mut().insert(ACCEPT_ENCODING, identity);
    }
    let asked = head(&request);
    let mut answer = relay::relay(shared, &site.origin, request, why).await;
    // The client would follow it past the check, and the node may have failed because the file there is wrong.
    if described.is_some()
        && answer.status().is_redirection()
        && let Ok(last) = redirect::send(&shared.client, &site.origin, copy(&asked)).await
        && last.answer.status().is_success()
    {
        answer = relay::respond(shared, Ok(last.answer), None);
        answer.extensions_mut().insert(why);
    }
    xet::hide(&mut answer);
    if let Some(place) = place {
        outage_notes::saw_relayed(shared, site, &place, &asked, &answer);
        if is_plain_404(answer.status(), answer.headers())
            && let Some(absent) =
                Box::pin(stale_if_error::absent_file(shared, &place, &asked)).await
        {
            return absent;
        }
    }
    match described {
        Some(pinned) => Box::pin(verified_body::response(shared, pinned, answer)).await,
        None => answer,
    }
}
