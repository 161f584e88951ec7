//! What a kind of source must provide. `backends` lists the kinds.

use dfnode_tracker::SourceFailure;
use futures::future::ready;
use hyper::Method;
use hyper::header::HeaderMap;
use hyper::http::request::Parts;
use url::Url;

use super::failure::Asked;
use super::listing::Page;
use super::ranged::Ranged;
use super::requester::Asker;
use super::response::Response;
use super::sign::{self, Signer};

/// One kind of source.
pub(crate) trait Backend: Sync {
    /// The URL scheme that selects this backend.
    fn scheme(&self) -> &'static str;

    /// Returns the one spelling of `url` that names its task, or says what is wrong with it. The other methods get
    /// that spelling.
    fn normalize(&self, url: &Url) -> Result<Url, String>;

    /// The HTTP(S) URL at which `url` is served.
    ///
    /// The credential has no say in this. Otherwise a caller could plant a server's bytes under another's URL.
    fn resolve(&self, url: &Url) -> Result<Url, SourceFailure>;

    /// Signs a request that is otherwise complete. It is called for each request and hop, until one leaves the origin.
    fn sign<'a>(&'a self, signer: Signer<'a>, request: &'a mut Parts) -> Asked<'a, ()> {
        Box::pin(ready(sign::plainly(signer.auth, request)))
    }

    /// Passes a response on, unless it shows a failure that its status does not explain.
    fn inspect(&self, response: Response) -> Asked<'_, Response> {
        Box::pin(ready(Ok(response)))
    }

    /// Whether a response with these headers answers the request, even if it also redirects.
    fn is_answer(&self, _method: &Method, _headers: &HeaderMap) -> bool {
        false
    }

    /// The reader for a source that has no conditional ranges. By default the HTTP reader reads the resolved URL.
    fn ranged<'a>(&self, _asker: Asker<'a>) -> Option<Box<dyn Ranged + 'a>> {
        None
    }

    /// Lists a page of the asker's folder. A caller may forge `cursor`, so it must not lead out of the folder.
    fn list<'a>(&'a self, asker: &'a Asker<'a>, cursor: Option<&'a str>) -> Asked<'a, Page>;
}
