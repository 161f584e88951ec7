//! The status page: one self-contained HTML file that displays the JSON API.

/// One file, nothing from elsewhere.
pub(super) const PAGE: &str = include_str!("page.html");
