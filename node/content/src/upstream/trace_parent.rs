//! Carries a client's `traceparent` to the downloads that its request starts.

use dfnode_node::traces::TraceParent;
use hyper::HeaderMap;

tokio::task_local! {
    static CURRENT: Option<TraceParent>;
}

/// The span that a request names.
pub fn of(headers: &HeaderMap) -> Option<TraceParent> {
    TraceParent::parse(headers.get(TraceParent::HEADER)?.to_str().ok()?)
}

/// Runs the handler of a request, for which [`current`] is `parent`.
pub fn within<F: Future>(
    parent: Option<TraceParent>,
    handler: F,
) -> impl Future<Output = F::Output> {
    CURRENT.scope(parent, handler)
}

/// The span of the request that is being handled.
pub fn current() -> Option<TraceParent> {
    CURRENT.try_with(|parent| *parent).ok().flatten()
}
