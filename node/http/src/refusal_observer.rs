//! Tells a listener of every response that may refuse a credential or a hub's file, whoever has sent the request.

use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri};

use super::allowlist::Allowlist;
use super::dial::Dialer;

/// The extension of a request whose client also trusts these roots of its caller, in PEM.
#[derive(Debug, Clone)]
pub struct CallerRoots(pub Arc<[u8]>);

/// A request with a credential, or one without that may be for a hub's file.
#[derive(Debug)]
pub struct ObservedRequest {
    /// Its method.
    pub method: Method,
    /// Its absolute URI.
    pub uri: Uri,
    /// The value of its `Authorization`.
    pub login: Option<HeaderValue>,
    /// The roots of its caller.
    pub roots: Option<CallerRoots>,
    /// The only upstreams that its caller may reach.
    pub allowlist: Option<Arc<Allowlist>>,
}

/// Hears of the [`ObservedRequest`]s that get a status from 400 to 499.
pub trait RefusalObserver: Send + Sync {
    /// Is called in the task that has sent the request. That task gets its response when the future ends.
    fn hear(
        self: Arc<Self>,
        attempt: ObservedRequest,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> BoxFuture<'static, ()>;
}

impl ObservedRequest {
    pub(super) fn of<B>(request: &Request<B>, dialer: &Dialer) -> Option<Box<Self>> {
        let (mut login, uri) = (request.headers().get(AUTHORIZATION).cloned(), request.uri());
        match &mut login {
            Some(login) => login.set_sensitive(true),
            None if uri.path().contains("/resolve/") || uri.path().ends_with("/repo") => {}
            None => return None,
        }
        Some(Box::new(Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            login,
            roots: request.extensions().get().cloned(),
            allowlist: dialer.allowlist().cloned(),
        }))
    }
}

/// The work of the listener, if `answer` concerns it.
pub(super) fn report<B>(
    attempt: Option<Box<ObservedRequest>>,
    answer: &Response<B>,
    dialer: &Dialer,
) -> Option<BoxFuture<'static, ()>> {
    let attempt = attempt.filter(|_| answer.status().is_client_error())?;
    let listener = dialer.routes().refusal_listener()?;
    Some(listener.hear(*attempt, answer.status(), answer.headers()))
}
