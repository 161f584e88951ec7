//! What a request's own headers say about the age of a cached version (RFC 9111, §5.2.1 and §5.4).

use std::time::Duration;

use super::{Fetch, SourcePolicy};

impl Fetch {
    /// The lowest `max-age` that its headers ask for. They do not count if the source must not be asked, nor for the
    /// proxy, which has asked the source itself.
    #[doc(hidden)]
    pub fn max_age_of_headers(&self) -> Option<Duration> {
        if self.source == SourcePolicy::Never || self.is_for_proxy() {
            return None;
        }
        let is_meant = |name: &str| {
            name.eq_ignore_ascii_case("cache-control") || name.eq_ignore_ascii_case("pragma")
        };
        let lists = self
            .headers
            .iter()
            .filter(|(name, _)| is_meant(name.trim()));
        let directives = lists.flat_map(|(_, list)| list.split(','));
        directives.filter_map(max_age_of).min()
    }
}

/// A malformed number counts as zero.
fn max_age_of(directive: &str) -> Option<Duration> {
    let (name, value) = directive.split_once('=').unwrap_or((directive, ""));
    let seconds = match name.trim().to_ascii_lowercase().as_str() {
        "no-cache" | "no-store" => 0,
        "max-age" => value.trim().trim_matches('"').parse().unwrap_or(0),
        _ => return None,
    };
    Some(Duration::from_secs(seconds))
}
