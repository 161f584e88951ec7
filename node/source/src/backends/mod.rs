//! The kinds of sources.
//!
//! To add one, implement [`Backend`] in a new file of this folder and add it to [`BACKENDS`].

mod web;

use dfnode_tracker::SourceFailure;
use url::Url;

use super::backend::Backend;
use super::failure::final_;

const BACKENDS: &[&dyn Backend] = &[&web::Web];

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
    find(url).map(drop)
}

/// The URL at which the content of `url` is served, or else `url` itself.
pub fn served_at(url: &Url) -> Url {
    let endpoint = of(url).and_then(|backend| backend.resolve(url));
    endpoint.map_or_else(|_| url.clone(), |endpoint| endpoint.url)
}

pub(crate) fn of(url: &Url) -> Result<&'static dyn Backend, SourceFailure> {
    find(url).map_err(|unknown| final_(unknown.to_string()))
}

fn find(url: &Url) -> Result<&'static dyn Backend, UnknownScheme> {
    let mut backends = BACKENDS.iter().copied();
    let found = backends.find(|backend| backend.schemes().contains(&url.scheme()));
    found.ok_or_else(|| UnknownScheme {
        scheme: url.scheme().to_owned(),
    })
}

fn known() -> String {
    let schemes = BACKENDS.iter().flat_map(|backend| backend.schemes());
    let names: Vec<String> = schemes.map(|scheme| format!("{scheme}://")).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        Some(_) | None => names.concat(),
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
