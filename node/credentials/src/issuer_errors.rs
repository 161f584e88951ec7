//! Says what a failed reply of a service that issues credentials means.

use bytes::Bytes;
use dfnode_source::{reason_of, xml_element};
use hyper::{Request, Response};
use url::form_urlencoded;

/// The codes with which a token service asks for another attempt, although its status is 400.
const PASSING_CODES: [&str; 6] = [
    "Throttl",
    "RequestLimitExceeded",
    "TooManyRequests",
    "RequestTimeout",
    "IDPCommunicationError",
    "SlowDown",
];

/// Whether the same request may succeed later.
pub(crate) fn is_passing(response: &Response<Bytes>) -> bool {
    let code = || xml_element(&String::from_utf8_lossy(response.body()), "Code");
    match response.status().as_u16() {
        408 | 429 | 500 | 502..=504 => true,
        400 | 403 => code().is_some_and(|code| PASSING_CODES.iter().any(|it| code.contains(it))),
        _ => false,
    }
}

/// The status and the service's reason, without any secret that it repeats from the request.
pub(crate) fn describe(request: &Request<Bytes>, response: &Response<Bytes>) -> String {
    let query = request.uri().query().unwrap_or_default().as_bytes();
    let fields = form_urlencoded::parse(request.body()).chain(form_urlencoded::parse(query));
    let fields = fields.filter(|(name, _)| !matches!(&**name, "Action" | "RoleArn"));
    let mut sent: Vec<_> = fields.map(|(_, value)| value.into_owned()).collect();
    let headers = request
        .headers()
        .values()
        .filter_map(|it| it.to_str().ok()?.rsplit(' ').next());
    let body = String::from_utf8_lossy(request.body());
    sent.extend(headers.chain(body.split('"')).map(str::to_owned));
    let reason = reason_of(
        response.headers(),
        &String::from_utf8_lossy(response.body()),
        &sent,
    );
    let reason = reason.map_or_default(|it| format!(" ({it})"));
    let host = request.uri().host().unwrap_or_default();
    format!(
        "{host} answered with status {}{reason}",
        response.status().as_u16()
    )
}
