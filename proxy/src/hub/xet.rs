//! Hides the hub's offer of Xet, whose client would go past the node, unless the file cannot be read without it.

use dfnode_api::stale_if_error::DescribedBy;
use dfnode_content::upstream::set;
use dfnode_http::Body;
use dfnode_node::get::Fetch;
use dfnode_source::hubs::{Hub, HubPath};
use dfnode_tracker::Extent;
use hyper::Response;
use hyper::header::{HeaderName, LINK};

use super::noted_responses::LINKED_SIZE;
use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::tools::HubSite;

/// `huggingface_hub` refuses to read a longer file over HTTP.
const MAX_HTTP_BYTES: u64 = 50_000_000_000;
const HASH: HeaderName = HeaderName::from_static("x-xet-hash");
const REFRESH_ROUTE: HeaderName = HeaderName::from_static("x-xet-refresh-route");
/// The library shows its user what follows the `;`.
const WARNING: HeaderName = HeaderName::from_static("x-hf-warning");

fn is_needed(answer: &Response<Body>) -> bool {
    let length = answer
        .headers()
        .get(LINKED_SIZE)
        .and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    length > Some(MAX_HTTP_BYTES)
}

/// Removes a needless offer from a relayed response.
pub(super) fn hide(answer: &mut Response<Body>) {
    if !is_needed(answer) && answer.headers_mut().remove(HASH).is_some() {
        answer.headers_mut().remove(LINK);
    }
}

/// Adds the hub's offer to the node's own `answer` to a HEAD, if the file at `place` needs it. Clients without Xet go on
/// with a GET, which is shared.
pub(super) async fn offer(
    shared: &ProxyContext,
    site: &HubSite,
    fetch: &Fetch,
    place: &HubPath,
    witness: DescribedBy,
    mut answer: Response<Body>,
) -> Result<Response<Body>, Bypass> {
    let is_library = fetch
        .headers
        .iter()
        .any(|(_, value)| value.contains("hf_hub/"));
    // During an outage the library must see the hub's failure, or it would advise installing Xet.
    if site.hub != Hub::HuggingFace
        || !is_needed(&answer)
        || witness == DescribedBy::Notes && !is_library
    {
        return Ok(answer);
    }
    let read = fetch.for_source(Extent::Probe, Vec::new());
    let asking = shared.node.sources().source().head_at_hub(&read, place);
    let offered = asking.await.map_err(|_| Bypass::Response)?;
    if offered.contains_key(HASH) {
        for name in [HASH, REFRESH_ROUTE, LINK] {
            for value in offered.get_all(&name) {
                answer.headers_mut().append(&name, value.clone());
            }
        }
        let why = Bypass::Xet.words().1.unwrap_or_default();
        set(
            answer.headers_mut(),
            WARNING,
            format!("dfnode-xet; dfnode does not share this download: {why}"),
        );
        shared.bypasses.add(&site.origin.authority, Bypass::Xet);
        answer.extensions_mut().insert(Bypass::Xet);
    }
    Ok(answer)
}
