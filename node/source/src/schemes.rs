//! The supported URL schemes and their readers.
//!
//! To add a scheme, implement [`Reader`] in a new file and add an entry to [`KINDS`].

use std::fmt::Debug;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_http::Routes;
use dfnode_tracker::SourceFailure;
use futures::future::BoxFuture;
use url::Url;

use super::body::{ReadError, Sink};
use super::http;
use super::{SourceConfig, SourceRequest, SourceSetupError};

/// Reads one kind of source.
pub(super) trait Reader: Debug + Send + Sync {
    /// Sends the head and then the requested bytes to `sink`. Returns the number of bytes.
    fn read<'a>(
        &'a self,
        request: &'a SourceRequest,
        sink: &'a Sink,
    ) -> BoxFuture<'a, Result<u64, ReadError>>;

    /// Reads exactly `range` of the resource. The range is small.
    fn sample<'a>(
        &'a self,
        request: &'a SourceRequest,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Bytes, SourceFailure>>;

    /// Resolves the host of `url`, if possible within `limit`.
    fn addresses<'a>(&'a self, url: &'a Url, limit: Duration)
    -> BoxFuture<'a, Option<Vec<IpAddr>>>;

    /// Whether the simplest form of this request failed recently, so that no fallback is left.
    fn is_exhausted(&self, request: &SourceRequest) -> bool;
}

/// A kind of source.
struct Kind {
    schemes: &'static [&'static str],
    open: Open,
}

type Open = fn(&SourceConfig, &Arc<Routes>) -> Result<Box<dyn Reader>, SourceSetupError>;

const KINDS: &[Kind] = &[Kind {
    schemes: http::SCHEMES,
    open: http::open,
}];

/// The URL's scheme is not supported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot download {scheme}:// URLs, only {}", known())]
pub struct UnknownScheme {
    /// The URL's scheme.
    pub scheme: String,
}

/// Checks that a URL's scheme is supported.
///
/// # Errors
/// If it is not. The message lists the supported schemes.
pub fn check_scheme(url: &Url) -> Result<(), UnknownScheme> {
    kind_of(url).map(|_| ()).ok_or_else(|| UnknownScheme {
        scheme: url.scheme().to_owned(),
    })
}

fn kind_of(url: &Url) -> Option<usize> {
    let mut kinds = KINDS.iter();
    kinds.position(|kind| kind.schemes.contains(&url.scheme()))
}

fn known() -> String {
    let schemes = KINDS.iter().flat_map(|kind| kind.schemes);
    let names: Vec<String> = schemes.map(|scheme| format!("{scheme}://")).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        Some(_) | None => names.concat(),
    }
}

/// A reader of each kind.
#[derive(Debug)]
pub(super) struct Readers(Vec<Box<dyn Reader>>);

impl Readers {
    pub(super) fn open(
        config: &SourceConfig,
        routes: &Arc<Routes>,
    ) -> Result<Self, SourceSetupError> {
        let readers = KINDS.iter().map(|kind| (kind.open)(config, routes));
        readers.collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn of(&self, url: &Url) -> Result<&dyn Reader, SourceFailure> {
        let reader = kind_of(url).and_then(|kind| self.0.get(kind));
        reader
            .map(AsRef::as_ref)
            .ok_or_else(|| SourceFailure::Final {
                what: UnknownScheme {
                    scheme: url.scheme().to_owned(),
                }
                .to_string(),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_scheme_errors_list_supported_schemes() {
        let check = |url: &str| check_scheme(&url.parse().expect("a URL"));
        assert_eq!(check("HTTPS://h/x"), Ok(()));
        let error = check("gopher://h/x").expect_err("unknown").to_string();
        assert_eq!(
            error,
            "cannot download gopher:// URLs, only http:// and https://"
        );
    }
}
