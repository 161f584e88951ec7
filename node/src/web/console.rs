//! The console: the files of the folder `console`, which show the JSON API in a browser.
//!
//! It belongs to the node, because a node in another program serves it too.
//!
//! Its Content-Security-Policy allows only the node's own scripts and requests. A token stays in the tab's session
//! storage and travels in a header, never in a cookie.

use bytes::Bytes;
use hyper::Response;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use hyper::header::{REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};

/// The page loads only its own files, talks only to its node, parses no string as HTML, and stands in no frame.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal,)*) => {
        &[$((concat!("/console/", $name), include_str!(concat!("console/", $name))),)*]
    };
}

const PAGE: &str = include_str!("console/index.html");
/// The paths and contents of all that the page loads.
const FILES: &[(&str, &str)] = files![
    "actions.js",
    "address.js",
    "api.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "main.js",
    "pages/audit.js",
    "pages/content.js",
    "pages/downloads.js",
    "pages/hosts.js",
    "pages/jobs.js",
    "pages/lone-node.js",
    "pages/overview.js",
    "pages/settings.js",
    "parts/bits.js",
    "parts/chart.js",
    "parts/dialog.js",
    "parts/download.js",
    "parts/health.js",
    "parts/table.js",
    "style/base.css",
    "style/overview.css",
    "style/parts.css",
];

/// The response for `path`, if that is the console's.
pub(super) fn file(path: &str) -> Option<Response<Bytes>> {
    let mut all = FILES.iter().chain(&[("/", PAGE)]);
    let &(_, content) = all.find(|(name, _)| *name == path)?;
    let kind = match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let mut answer = Response::new(Bytes::from_static(content.as_bytes()));
    for (name, value) in [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        let value = HeaderValue::from_static(value);
        answer.headers_mut().insert(name, value);
    }
    Some(answer)
}
