//! Applies a caller's credential to HTTP requests.

use dfnode_tracker::SourceFailure;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use hyper::header::HeaderValue;
use hyper::http::request::Parts;

use super::auth::Auth;
use super::failure::final_;

/// Signs a request that is otherwise complete. It is called for each request and hop, until one leaves the origin.
pub(crate) type Sign =
    for<'a> fn(&'a Auth, &'a mut Parts) -> BoxFuture<'a, Result<(), SourceFailure>>;

/// Sends the credential as a header. Fails for one that has no such form, so that it is never dropped silently.
pub(crate) fn with_header<'a>(
    auth: &'a Auth,
    request: &'a mut Parts,
) -> BoxFuture<'a, Result<(), SourceFailure>> {
    let signed = auth.to_header().and_then(|(name, value)| {
        let mut value = HeaderValue::try_from(value).ok()?;
        value.set_sensitive(true);
        request.headers.insert(name, value);
        Some(())
    });
    ready(signed.ok_or_else(|| final_("this credential cannot be used with this kind of URL")))
        .boxed()
}
