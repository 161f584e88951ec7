//! Host patterns for the configuration.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::origin::Authority;

/// Matches hosts: `registry.example`, `registry.example:5000`, or `.example` for a domain and its subdomains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostPattern {
    host: String,
    port: Option<u16>,
}

/// The text is not a valid host pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid host; use for example registry.example, registry.example:5000 or .example"
)]
pub struct ParseHostError(String);

impl HostPattern {
    /// Whether `authority` matches. A pattern without a port matches every port.
    pub fn matches(&self, authority: &Authority) -> bool {
        let host = authority.host();
        let is_host = match self.host.strip_prefix('.') {
            Some(domain) => {
                host == domain
                    || host
                        .strip_suffix(domain)
                        .is_some_and(|left| left.ends_with('.'))
            }
            None => host == self.host,
        };
        is_host && self.port.is_none_or(|port| port == authority.port())
    }
}

impl FromStr for HostPattern {
    type Err = ParseHostError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || ParseHostError(text.to_owned());
        let (dot, rest) = match text.strip_prefix('.') {
            Some(rest) => (".", rest),
            None => ("", text),
        };
        // Port 0 means "no port", since no server can listen on it.
        let authority = Authority::parse(rest, Some(0)).ok_or_else(wrong)?;
        if !dot.is_empty() && authority.host().contains(':') {
            // An IPv6 address has no subdomains.
            return Err(wrong());
        }
        Ok(Self {
            host: format!("{dot}{}", authority.host()),
            port: Some(authority.port()).filter(|port| *port != 0),
        })
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?;
        } else {
            f.write_str(&self.host)?;
        }
        match self.port {
            Some(port) => write!(f, ":{port}"),
            None => Ok(()),
        }
    }
}

impl TryFrom<String> for HostPattern {
    type Error = ParseHostError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<HostPattern> for String {
    fn from(pattern: HostPattern) -> Self {
        pattern.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, authority: &str) -> bool {
        let pattern: HostPattern = pattern.parse().unwrap();
        pattern.matches(&Authority::parse(authority, Some(443)).unwrap())
    }

    #[test]
    fn patterns_without_a_port_match_every_port() {
        assert!(matches("a.example", "a.example:5000"));
        assert!(matches("A.example:5000", "a.example:5000"));
        assert!(!matches("a.example:5000", "a.example"));
        assert!(!matches("a.example", "b.a.example"));
        assert!(matches("[::1]:5000", "[::1]:5000"));
    }

    #[test]
    fn a_leading_dot_matches_subdomains() {
        assert!(matches(".example", "a.b.example"));
        assert!(matches(".example", "example"));
        assert!(!matches(".example", "badexample"));
    }

    #[test]
    fn invalid_host_patterns_are_rejected() {
        for text in ["", ".", "a b", "http://a", "a:99999", "a/b", ".[::1]"] {
            assert!(text.parse::<HostPattern>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_pattern_reads_back() {
        for text in ["a.example", ".example", "a.example:5000", "[::1]:5000"] {
            assert_eq!(text.parse::<HostPattern>().unwrap().to_string(), text);
        }
    }
}
