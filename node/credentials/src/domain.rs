//! Tells whose a host is, by the Public Suffix List.
//!
//! The list is 700 KB of code in the crate that calls it, so this belongs in one that is not optimised for speed.

use std::net::IpAddr;

/// Returns the registrable domain, or the whole host if it has none.
pub fn registrable_domain(host: &str) -> &str {
    let host = host.trim_end_matches('.');
    let is_name = host.parse::<IpAddr>().is_err();
    psl::domain_str(host).filter(|_| is_name).unwrap_or(host)
}
