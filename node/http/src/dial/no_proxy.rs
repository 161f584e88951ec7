//! The entries of `no_proxy` and `--upstream-direct`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::origin::Authority;

/// Matches hosts that are reached without the upstream proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DirectRule {
    /// The rule as the user wrote it.
    text: String,
    hosts: HostMatcher,
    /// `None` matches every port.
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum HostMatcher {
    All,
    /// A name and its subdomains.
    Domain(String),
    /// Addresses as a URL states them. Names are not resolved, because often only the proxy can do that.
    Network(IpNet),
}

/// The text is not a valid rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not a valid host; use for example registry.example, registry.example:5000, *.example or 10.0.0.0/8"
)]
pub struct ParseDirectError(String);

impl DirectRule {
    pub(crate) fn matches(&self, authority: &Authority) -> bool {
        let host = authority.host().trim_end_matches('.');
        let is_host = match (&self.hosts, host.parse::<IpAddr>()) {
            (HostMatcher::All, _) => true,
            (HostMatcher::Network(network), Ok(address)) => {
                network.contains(&address.to_canonical())
            }
            (HostMatcher::Domain(domain), Err(_)) => host
                .strip_suffix(domain)
                .is_some_and(|front| front.is_empty() || front.ends_with('.')),
            (HostMatcher::Network(_), Err(_)) | (HostMatcher::Domain(_), Ok(_)) => false,
        };
        is_host && self.port.is_none_or(|port| port == authority.port())
    }
}

fn parse(text: &str) -> Option<(HostMatcher, Option<u16>)> {
    if text == "*" {
        return Some((HostMatcher::All, None));
    }
    if let Some(network) = network(text) {
        return Some((network, None));
    }
    let name = text.strip_prefix("*.").or_else(|| text.strip_prefix('.'));
    // Port 0 means "no port", since no server can listen on it.
    let authority = Authority::parse(name.unwrap_or(text), Some(0))?;
    let host = authority.host().trim_end_matches('.');
    let hosts = network(host).unwrap_or_else(|| HostMatcher::Domain(host.to_owned()));
    Some((hosts, Some(authority.port()).filter(|port| *port != 0)))
}

/// Parses a CIDR range or a single address.
fn network(text: &str) -> Option<HostMatcher> {
    let single = text.parse().map(|ip: IpAddr| ip.to_canonical().into());
    single
        .or_else(|_| text.parse())
        .ok()
        .map(HostMatcher::Network)
}

impl FromStr for DirectRule {
    type Err = ParseDirectError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().to_owned();
        match parse(&text) {
            Some((hosts, port)) => Ok(Self { text, hosts, port }),
            None => Err(ParseDirectError(text)),
        }
    }
}

impl fmt::Display for DirectRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl TryFrom<String> for DirectRule {
    type Error = ParseDirectError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<DirectRule> for String {
    fn from(rule: DirectRule) -> Self {
        rule.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_match_names_networks_and_ports() {
        for (rule, matching, other) in [
            ("corp", "a.b.corp", "notcorp"),
            (".corp", "corp", "corp.example"),
            ("*.CORP.", "a.corp.", "acorp"),
            ("a.corp:5000", "a.corp:5000", "a.corp"),
            ("10.0.0.0/8", "10.2.3.4:81", "11.0.0.1"),
            ("10.0.0.1/8", "[::ffff:10.2.3.4]", "10.corp"),
            ("10.0.0.1:443", "10.0.0.1", "110.0.0.1"),
            ("fd00::/8", "[fd99::1]", "[fc00::1]"),
            ("::1", "[0::1]:5000", "[::2]"),
            ("[::1]:5000", "[::1]:5000", "[::1]"),
        ] {
            let rule: DirectRule = rule.parse().unwrap();
            let matches = |host| rule.matches(&Authority::parse(host, Some(443)).unwrap());
            assert!(matches(matching) && !matches(other), "{rule}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for text in ["", ".", "a*b", "http://a", "a:99999", "10.0.0.0/33"] {
            assert!(text.parse::<DirectRule>().is_err(), "{text}");
        }
    }
}
