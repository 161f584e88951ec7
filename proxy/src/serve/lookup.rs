//! The requests with which a pull begins, `/v2/` and HEADs. They are relayed unless the registry is down.

use std::sync::Arc;

use hyper::{Method, Request, Response};

use crate::body::Body;
use crate::bypass::Bypass;
use crate::origin::Origin;
use crate::registry::credential::check_for_content;
use crate::registry::path::ContentPath;
use crate::serve::outage::{self, Asked, HasAlternative};
use crate::serve::redirect::FinalResponse;
use crate::serve::{question, relay, witness};
use crate::shared::ProxyContext;
use crate::upstream::copy;

/// Whether [`serve`] takes a request without a body.
pub(crate) fn takes(request: &Request<()>) -> bool {
    let (method, path) = (request.method(), request.uri().path());
    let is_lookup = match *method {
        Method::GET => path == "/v2/",
        Method::HEAD => path == "/v2/" || ContentPath::of(path).is_some(),
        _ => false,
    };
    is_lookup && check_for_content(request.headers()).is_ok()
}

/// Serves `original`. `request` is that without the headers for a proxy.
pub(crate) async fn serve(
    shared: &Arc<ProxyContext>,
    origin: &Origin,
    request: &Request<()>,
    original: &Request<()>,
) -> Response<Body> {
    let manifest = ContentPath::of(request.uri().path()).filter(|path| path.is_manifest);
    let insists = manifest.is_some() && request.extensions().get::<HasAlternative>().is_none();
    let send = || async {
        let mut again = copy(original);
        *again.version_mut() = original.version();
        let answered = relay::send(shared, origin, again, None).await;
        answered.map(FinalResponse::first)
    };
    let asking = question::insist(insists.then(question::busy_deadline), send);
    let answered = match Box::pin(outage::ask(shared, origin, request, asking)).await {
        Asked::Registry(answered) => (*answered).map(|last| last.answer),
        Asked::Notes(content) => return outage::head_of(&content),
    };
    if let Some((path, answer)) = manifest.zip(answered.as_ref().ok())
        && let Some(content) = question::granted(answer, path)
    {
        shared.images.attribute(origin, path, &content.digest, &[]);
        witness::saw(shared, origin, request, Some(content));
    }
    shared.bypasses.add(&origin.authority, Bypass::NoContent);
    relay::respond(shared, answered, None)
}
