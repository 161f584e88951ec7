//! Tells the node which versions clients get past its cache, so that it gives no older ones afterwards.

use dfnode_content::upstream::credential::{for_source, is_plain};
use dfnode_content::upstream::url_of;
use dfnode_node::get::Fetch;
use dfnode_node::source::{held, named_version, validated_version};
use dfnode_tracker::VersionId;
use hyper::header::{
    CONTENT_ENCODING, HeaderMap, HeaderName, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
    IF_UNMODIFIED_SINCE, VARY,
};
use hyper::{Request, StatusCode};
use url::Url;

use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::file::{has_login, is_shared};

/// These headers decide whether content comes, but not which.
pub(super) const CONDITIONS: [HeaderName; 5] = [
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
];

/// Notes the response to a GET of `url`, unless it is an error. Returns the version of its content, if that is known.
pub(crate) fn note(
    shared: &ProxyContext,
    url: &Url,
    status: StatusCode,
    about: &HeaderMap,
) -> Option<VersionId> {
    if !status.is_success() && !status.is_redirection() {
        return None;
    }
    let has_content = matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT)
        && !about.contains_key(CONTENT_ENCODING);
    let dated = || validated_version(about, held(status, about).total()?);
    let version = named_version(about).or_else(dated).filter(|_| has_content);
    shared.node.hooks().note_uncached(url, version);
    version
}

/// Notes the relayed response to a GET of a file. It counts during an outage too, if any client would have got the same.
pub(crate) async fn note_file(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    status: StatusCode,
    about: &HeaderMap,
) -> Option<()> {
    let url = url_of(origin, request)?;
    let version = note(shared, &url, status, about)?;
    let mut own = request.headers().clone();
    for condition in CONDITIONS {
        own.remove(condition);
    }
    let is_common = about
        .get_all(VARY)
        .iter()
        .all(|it| it.as_bytes().eq_ignore_ascii_case(b"accept-encoding"));
    if is_common && is_shared(shared, origin, request) && is_plain(&own) && !has_login(&url, &own) {
        let mut fetch = Fetch::new(url);
        fetch.headers = for_source(&own);
        shared.node.hooks().note_relayed(fetch, version).await;
    }
    Some(())
}
