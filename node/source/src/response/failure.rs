//! Classifies failed requests. The messages are for users and contain no secrets.

use std::error::Error;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dfnode_base::ambient;
use dfnode_http::{ResponseClass, classify};
use dfnode_tracker::SourceFailure;
use futures::future::BoxFuture;
use hyper::StatusCode;
use hyper::header::{self, HeaderMap};

use crate::response::retry_after::{Pause, until_renewal};

/// Retry delay for a busy source that sends no valid `Retry-After`.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(2);

/// The text of the failure for status 407. That is no refusal of the source, which has not seen the request.
pub const PROXY_REFUSAL: &str = "a proxy refused the request with status 407";

/// The result of something that a backend asks of its source.
pub(crate) type SourceFuture<'a, T> = BoxFuture<'a, Result<T, SourceFailure>>;

pub(crate) fn transient(what: impl Into<String>) -> SourceFailure {
    SourceFailure::Transient { what: what.into() }
}

pub(crate) fn silent(host: &str, time: Duration) -> SourceFailure {
    let seconds = time.as_secs_f32();
    transient(format!("{host} has sent nothing for {seconds} s"))
}

pub(crate) fn final_(what: impl Into<String>) -> SourceFailure {
    SourceFailure::Final { what: what.into() }
}

/// The failure that a response without content stands for.
pub fn of_status(status: StatusCode, headers: &HeaderMap, host: &str) -> SourceFailure {
    use ResponseClass::{Content, Denied, Missing, Other, Throttled, Unavailable};
    let code = status.as_u16();
    let busy = |retry_after_ms| SourceFailure::Busy {
        status: code,
        retry_after_ms,
    };
    match (classify(status, headers), code) {
        // The caller cannot tell a hidden repository from a missing one.
        (Missing, _) | (Denied, 404) => SourceFailure::NotFound,
        (Denied, _) => SourceFailure::Refused { status: code },
        (Throttled, 402) => busy(0),
        (Throttled, _) | (Unavailable, 503) => busy(retry_after_ms(headers)),
        (Unavailable, _) => transient(format!("{host} failed with status {code}")),
        (Other, 202) => transient(format!(
            "{host} does not have the content ready (status 202)"
        )),
        (Other, 407) => final_(PROXY_REFUSAL),
        (Other, 412) => SourceFailure::Changed,
        (Content | Other, _) => final_(format!(
            "{host} answered with status {code}, which gives no content"
        )),
    }
}

fn retry_after_ms(headers: &HeaderMap) -> u64 {
    let wait = named_pause(headers).unwrap_or(DEFAULT_RETRY_AFTER);
    u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)
}

/// The pause that a busy source asks for, if it names one.
pub(crate) fn named_pause(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| {
        headers
            .get(name)
            .and_then(|value: &header::HeaderValue| value.to_str().ok())
            .map(str::trim)
    };
    let asked = text(header::RETRY_AFTER).and_then(|after| {
        if let Ok(seconds) = after.parse() {
            return Some(Duration::from_secs(seconds));
        }
        // Compare with the source's `Date`, so that clock skew does not matter.
        let date = text(header::DATE).and_then(|date| httpdate::parse_http_date(date).ok());
        let now =
            date.unwrap_or_else(|| UNIX_EPOCH + Duration::from_millis(ambient::unix_millis()));
        let until: SystemTime = httpdate::parse_http_date(after).ok()?;
        Some(until.duration_since(now).unwrap_or_default())
    });
    Some(asked.max(until_renewal(headers))?.min(Pause::MAX))
}

/// Classifies an error while reading a body.
pub(crate) fn of_error(error: &(dyn Error + 'static), host: &str) -> SourceFailure {
    let cause = root_cause(error);
    transient(format!("the connection to {host} broke: {cause}"))
}

/// Classifies an error in a body that is delimited by connection close. Over TLS this needs `close_notify`; otherwise
/// anyone on the path could truncate the body.
pub(crate) fn of_unframed_error(error: &(dyn Error + 'static), host: &str) -> SourceFailure {
    let io = find::<io::Error>(error);
    if io.is_none_or(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
        return of_error(error, host);
    }
    final_(format!(
        "{host} does not say how long its content is, and closed the connection without TLS's close_notify, so nobody \
         can tell whether all of it came; have the server send a Content-Length"
    ))
}

/// Finds an `E` in the error chain, including errors wrapped in `io::Error`, which `source` skips.
fn find<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    let mut current = Some(error);
    while let Some(error) = current {
        if let Some(found) = error.downcast_ref::<E>() {
            return Some(found);
        }
        current = inner(error);
    }
    None
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut current = error;
    while let Some(deeper) = inner(current) {
        current = deeper;
    }
    current.to_string()
}

fn inner<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error
        .downcast_ref::<io::Error>()
        .and_then(io::Error::get_ref)
    {
        Some(hidden) => Some(hidden),
        None => error.source(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(header::HeaderName, &str)]) -> HeaderMap {
        list.iter()
            .map(|(name, value)| (name.clone(), value.parse().expect("valid")))
            .collect()
    }

    #[test]
    fn retry_after_is_parsed_and_capped() {
        assert_eq!(retry_after_ms(&HeaderMap::new()), 2_000);
        assert_eq!(
            retry_after_ms(&headers(&[(header::RETRY_AFTER, "7")])),
            7_000
        );
        assert_eq!(
            retry_after_ms(&headers(&[(header::RETRY_AFTER, "999999")])),
            600_000
        );
        assert_eq!(
            retry_after_ms(&headers(&[(header::RETRY_AFTER, "soon")])),
            2_000
        );
        let dated = headers(&[
            (header::DATE, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (header::RETRY_AFTER, "Sun, 06 Nov 1994 08:50:00 GMT"),
        ]);
        assert_eq!(retry_after_ms(&dated), 23_000);
    }
}
