//! The requests with which a pull begins, `/v2/` and HEADs. They are relayed unless the registry is down.

use std::sync::Arc;

use dfnode_content::catalogue::Catalogue;
use dfnode_content::registry::stale_if_error::{self, AnsweredBy, HasAlternative};
use dfnode_content::registry::{ContentPath, content_probe, note_recording};
use dfnode_content::upstream::redirect::FinalResponse;
use dfnode_http::{Body, copy};
use hyper::{Method, Request, Response};

use crate::bypass::{Bypass, check_for_content};
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::relay;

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
        let answered = shared.client.send(origin, again, None).await;
        answered.map(FinalResponse::first)
    };
    let deadline = insists.then(content_probe::busy_deadline);
    let asking = content_probe::ask(&shared.registries, origin, request, deadline, send);
    let answered = match Box::pin(asking).await {
        AnsweredBy::Registry(answered) => (*answered).map(|last| last.answer),
        AnsweredBy::Notes(content) => return stale_if_error::head_of(&content),
    };
    if let Some((path, answer)) = manifest.zip(answered.as_ref().ok())
        && let Some(content) = content_probe::granted(answer, path)
    {
        shared
            .registries
            .images
            .attribute(origin, path, &content.digest, &[]);
        Catalogue::of(&shared.node)
            .saw_manifest(origin, request, &content.digest, None, true)
            .await;
        note_recording::saw(&shared.registries, origin, request, Some(content));
    }
    shared.bypasses.add(&origin.authority, Bypass::NoContent);
    relay::respond(shared, answered, None)
}
