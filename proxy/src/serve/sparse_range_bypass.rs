//! Passes the ranges of sparse readers to the upstream. The node decides which those are.

use std::ops::Range;

use dfnode_content::upstream::redirect::{self, FinalResponse};
use dfnode_content::upstream::set;
use dfnode_http::{Body, FallbackTimeout, copy};
use dfnode_node::get::Fetch;
use dfnode_node::internal_api::AskedRange;
use dfnode_node::source::{Held, held};
use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, RANGE,
};
use hyper::{Request, Response, StatusCode};
use tokio::select;

use crate::bypass::Bypass;
use crate::context::ProxyContext;
use crate::origin::Origin;
use crate::serve::range::RequestedRange;

/// Describes `wanted` to the node, unless it is always shared. A range without an end usually resumes a download.
pub(crate) fn asked(
    shared: &ProxyContext,
    wanted: RequestedRange,
    length: Option<u64>,
) -> Option<AskedRange> {
    if shared.client.config.prefetch
        || matches!(wanted, RequestedRange::All | RequestedRange::From(_, None))
    {
        return None;
    }
    let (first, end) = wanted.within(length.unwrap_or(u64::MAX))?;
    Some(AskedRange {
        bytes: first..end,
        length,
        is_popular: false,
    })
}

/// Has the request for a file of unknown length relayed if its range is sparse. A range from the first byte is only noted,
/// because it may be the whole file.
pub(crate) async fn check(
    shared: &ProxyContext,
    wanted: RequestedRange,
    fetch: impl FnOnce() -> Fetch,
) -> Result<(), Bypass> {
    if let Some(asked) = asked(shared, wanted, None)
        && shared.node.hooks().is_sparse(fetch(), asked).await
        && !matches!(wanted, RequestedRange::From(0, _))
    {
        return Err(Bypass::Sparse);
    }
    Ok(())
}

/// Asks the upstream for a range of a file of this `length`, and follows its redirects. `None` unless exactly that comes.
pub(crate) async fn read(
    shared: &ProxyContext,
    origin: &Origin,
    request: &Request<()>,
    range: &Range<u64>,
    length: u64,
) -> Option<FinalResponse> {
    let (mut request, first, last) = (copy(request), range.start, range.end - 1);
    let headers = request.headers_mut();
    set(headers, RANGE, format!("bytes={first}-{last}"));
    set(headers, ACCEPT_ENCODING, "identity".to_owned());
    let (connections, path) = (&shared.client.connections, request.uri().path().to_owned());
    let got = select! {
        got = redirect::send(&shared.client, origin, request) => got.ok()?,
        // The shared way can do without the upstream.
        _ = connections.outage_reason(origin, &path, FallbackTimeout::PATIENT) => return None,
    };
    let total = Some(length);
    (held(got.answer.status(), got.answer.headers()) == Held::Part { first, last, total })
        .then_some(got)
}

/// Counts a range that was [`read`], and gives it the headers `about`, which a shared one would have.
pub(crate) fn respond(
    shared: &ProxyContext,
    body: Body,
    mut about: HeaderMap,
    range: &Range<u64>,
    length: u64,
) -> Response<Body> {
    shared.bypasses.count(Bypass::Sparse);
    let Range { start, end } = range;
    set(&mut about, ACCEPT_RANGES, "bytes".to_owned());
    set(
        &mut about,
        CONTENT_RANGE,
        format!("bytes {start}-{}/{length}", end - 1),
    );
    set(&mut about, CONTENT_LENGTH, (end - start).to_string());
    let mut answer = Response::new(body);
    (*answer.status_mut(), *answer.headers_mut()) = (StatusCode::PARTIAL_CONTENT, about);
    answer.extensions_mut().insert(Bypass::Sparse);
    answer
}
