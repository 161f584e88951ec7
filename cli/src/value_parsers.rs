//! Parsers for values on the command line and in the configuration file.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use dfnode_node::discovery::{JoinTarget, ParseTargetError};
use dfnode_node::source::check_scheme;
use dfnode_source::is_web;
use dfnode_source::supply::FILE_SCHEME;
use dfnode_source::supply::helper::program_name;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::get::opener::helper_of;

/// Lets serde read and write a type as its text.
macro_rules! as_text {
    ($type:ty) => {
        impl TryFrom<String> for $type {
            type Error = <$type as FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(word: $type) -> Self {
                word.to_string()
            }
        }
    };
}

/// Why a value is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ValueError(String);

fn wrong<T>(what: impl Into<String>) -> Result<T, ValueError> {
    Err(ValueError(what.into()))
}

/// A duration such as `5m`, `1h 30m` or `90` (seconds).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Span(pub(crate) Duration);
as_text!(Span);

impl FromStr for Span {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let seconds = text.trim().parse().map(Duration::from_secs);
        seconds
            .or_else(|_| humantime::parse_duration(text))
            .map(Self)
            .or_else(|_| {
                wrong(format!(
                    "`{text}` is not a duration; write for example 90s, 5m or 1h 30m"
                ))
            })
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

/// A member's address, with its original text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Endpoint {
    text: String,
    /// The parsed address.
    pub(crate) target: JoinTarget,
}
as_text!(Endpoint);

impl FromStr for Endpoint {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let target = text.parse()?;
        Ok(Self {
            text: text.to_owned(),
            target,
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// An address advertised to peers, with an optional port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Advertised {
    /// The address.
    pub(crate) ip: IpAddr,
    /// The port, if it is not the one listened on.
    pub(crate) port: Option<u16>,
}
as_text!(Advertised);

impl FromStr for Advertised {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if let Ok(ip) = text.parse() {
            return Ok(Self { ip, port: None });
        }
        match text.parse::<SocketAddr>() {
            Ok(address) => Ok(Self {
                ip: address.ip(),
                port: Some(address.port()),
            }),
            Err(_) => wrong(format!(
                "`{text}` is not an address; write for example 192.0.2.7 or 192.0.2.7:65000"
            )),
        }
    }
}

impl fmt::Display for Advertised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => SocketAddr::new(self.ip, port).fmt(f),
            None => self.ip.fmt(f),
        }
    }
}

/// The listen address of the status page or the proxy, or `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) enum StatusAddr {
    /// Disabled.
    Off,
    /// Listens on this address.
    At(SocketAddr),
}
as_text!(StatusAddr);

impl FromStr for StatusAddr {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match (text, text.parse()) {
            ("off", _) => Ok(Self::Off),
            (_, Ok(address)) => Ok(Self::At(address)),
            (_, Err(_)) => wrong(format!(
                "`{text}` is not an address; write for example 127.0.0.1:65002, or off"
            )),
        }
    }
}

impl fmt::Display for StatusAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(address) => address.fmt(f),
        }
    }
}

/// A header for the source. Its value may be a secret and is shown nowhere.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Header {
    /// The name as typed.
    pub(crate) name: String,
    /// The value without the spaces around it.
    pub(crate) value: String,
}

impl FromStr for Header {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let Some((name, value)) = text.split_once(':') else {
            return wrong("a header is written `Name: value`");
        };
        let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
        if name.is_empty() || !name.chars().all(is_token) {
            return wrong("the header name is empty or contains an invalid character");
        }
        let value = value.trim();
        if value.contains(|c: char| c.is_control() && c != '\t') {
            return wrong("the value of a header has a control character in it");
        }
        Ok(Self {
            name: name.to_owned(),
            value: value.to_owned(),
        })
    }
}

impl fmt::Debug for Header {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Header({}: …)", self.name)
    }
}

/// An inclusive byte range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    /// The first byte.
    pub(crate) first: u64,
    /// The last byte, if it is not the file's last.
    pub(crate) last: Option<u64>,
}

impl FromStr for Range {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let parsed = text.split_once('-').and_then(|(first, last)| {
            let first = first.parse().ok()?;
            let last = if last.is_empty() {
                None
            } else {
                Some(last.parse().ok()?)
            };
            Some(Self { first, last })
        });
        match parsed {
            Some(Self {
                first,
                last: Some(last),
            }) if last < first => wrong(format!("the range `{text}` ends before it begins")),
            Some(range) => Ok(range),
            None => wrong(format!(
                "`{text}` is not a range; write first and last byte, as in 0-1023, or 1024- to the end"
            )),
        }
    }
}

/// Names of query parameters that do not select content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct Filter(pub(crate) Vec<String>);

impl From<String> for Filter {
    fn from(text: String) -> Self {
        Self(
            text.split('&')
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
        )
    }
}

impl From<Filter> for String {
    fn from(filter: Filter) -> Self {
        filter.0.join("&")
    }
}

/// Reads `k1&k2`.
#[expect(clippy::unnecessary_wraps, reason = "the shape that clap calls")]
pub(crate) fn filter(text: &str) -> Result<Filter, ValueError> {
    Ok(Filter::from(text.to_owned()))
}

/// The accepted lengths of a task id in hex digits, from the short form in lists to the full id.
const ID_DIGITS: std::ops::RangeInclusive<usize> = 10..=64;

/// The target of `dfnode rm`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RemoveTarget {
    /// The task of this URL.
    Url(Url),
    /// The task whose id has this prefix.
    Id(String),
}

impl FromStr for RemoveTarget {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_hex && ID_DIGITS.contains(&text.len()) {
            return Ok(Self::Id(text.to_ascii_lowercase()));
        }
        source_url(text).map(Self::Url)
    }
}

/// Reads a pattern for the paths below a folder.
pub(crate) fn pattern(text: &str) -> Result<glob::Pattern, glob::PatternError> {
    text.trim_start_matches("./").parse()
}

/// Reads a URL that can be downloaded.
pub(crate) fn source_url(text: &str) -> Result<Url, ValueError> {
    let url = match text.parse::<Url>() {
        Ok(url)
            if check_scheme(&url).is_ok() || text.contains("://") && helper_of(&url).is_some() =>
        {
            url
        }
        Err(url::ParseError::RelativeUrlWithoutBase)
            if !text.starts_with("//") && Path::new(text).exists() =>
        {
            let url = std::path::absolute(text).unwrap_or_else(|_| text.into());
            return wrong(format!(
                "that is a path: write file://{}, or `-i {text}` for a list of URLs",
                url.display()
            ));
        }
        // `localhost:8000/file` parses: as the scheme `localhost`.
        Ok(_) | Err(url::ParseError::RelativeUrlWithoutBase) if !text.contains("://") => {
            return wrong(format!(
                "the URL has no scheme: write https://{}",
                text.trim_start_matches('/')
            ));
        }
        Ok(url) => {
            let (unknown, program) = (check_scheme(&url).err(), program_name(url.scheme()));
            let unknown = unknown
                .map(|unknown| unknown.to_string())
                .unwrap_or_default();
            return wrong(format!("{unknown}; PATH has no executable {program}"));
        }
        Err(error) => return wrong(format!("invalid URL: {error}")),
    };
    let is_local = url.scheme() == FILE_SCHEME || check_scheme(&url).is_err();
    // The parser drops such parts, but in a store they belong to the name.
    if !is_local && !is_web(&url) && text.split('/').any(|part| matches!(part, "." | "..")) {
        return wrong("a name with `.` or `..` between slashes cannot be read");
    }
    match url.host_str() {
        Some(host) if !host.is_empty() => Ok(url),
        _ if is_local => Ok(url),
        _ => wrong("the URL names no host"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        for (text, seconds) in [
            ("90", 90),
            ("90s", 90),
            ("5m", 300),
            ("1h 30m", 5400),
            ("0", 0),
        ] {
            assert_eq!(
                text.parse(),
                Ok(Span(Duration::from_secs(seconds))),
                "{text}"
            );
        }
        assert!("soon".parse::<Span>().is_err());
        assert!("-5s".parse::<Span>().is_err());
    }

    #[test]
    fn members_are_hosts_with_or_without_a_port() {
        for sound in [
            "peer-a",
            "peer-a:7000",
            "192.0.2.1",
            "192.0.2.1:7000",
            "2001:db8::1",
            "[2001:db8::1]:7000",
        ] {
            assert!(sound.parse::<Endpoint>().is_ok(), "{sound}");
        }
        for unsound in [
            "",
            ":65000",
            "peer-a:",
            "peer-a:0",
            "peer-a:65536",
            "http://peer-a",
            "peer a",
            "peer-a:x",
        ] {
            assert!(unsound.parse::<Endpoint>().is_err(), "{unsound}");
        }
    }

    #[test]
    fn headers_hide_values_and_reject_newlines() {
        let header: Header = "Authorization:  Bearer secret ".parse().unwrap();
        assert_eq!(
            (header.name.as_str(), header.value.as_str()),
            ("Authorization", "Bearer secret")
        );
        assert!(!format!("{header:?}").contains("secret"));
        for unsound in ["no colon", ": value", "a b: c", "a: b\r\nc: d", "a: b\0"] {
            let error = unsound.parse::<Header>().unwrap_err().to_string();
            assert!(!error.contains("value`:"), "{error}");
        }
    }

    #[test]
    fn ranges_are_inclusive() {
        assert_eq!(
            "0-0".parse(),
            Ok(Range {
                first: 0,
                last: Some(0)
            })
        );
        assert_eq!(
            "5-".parse(),
            Ok(Range {
                first: 5,
                last: None
            })
        );
        for unsound in ["", "-", "-5", "5", "5-4", "a-b", "0-1,3-4"] {
            assert!(unsound.parse::<Range>().is_err(), "{unsound}");
        }
    }

    #[test]
    fn a_missing_scheme_error_suggests_https() {
        for bare in [
            "example.com/file",
            "localhost:8000/file",
            "//example.com/file",
        ] {
            let error = source_url(bare).unwrap_err().to_string();
            assert!(
                error.contains(&format!("write https://{}", bare.trim_start_matches('/'))),
                "{error}"
            );
        }
    }

    #[test]
    fn urls_need_http_and_a_host() {
        assert!(source_url("http://example.com/a?b#c").is_ok());
        assert!(source_url("HTTPS://example.com").is_ok());
        for unsound in [
            "ftp://example.com/a",
            "s3://bucket/a/../b",
            "http://",
            "https://[::1/a",
            "",
        ] {
            assert!(source_url(unsound).is_err(), "{unsound}");
        }
    }

    #[test]
    fn filters_are_names_between_ampersands() {
        assert_eq!(filter("a&&b&").unwrap().0, ["a", "b"]);
    }

    #[test]
    fn values_round_trip_through_text() {
        assert_eq!(
            "192.0.2.7".parse::<Advertised>().unwrap().to_string(),
            "192.0.2.7"
        );
        assert_eq!(
            "[2001:db8::1]:7".parse::<Advertised>().unwrap().to_string(),
            "[2001:db8::1]:7"
        );
        assert_eq!("off".parse::<StatusAddr>().unwrap().to_string(), "off");
        assert_eq!(
            Span(Duration::from_mins(90)).to_string().parse(),
            Ok(Span(Duration::from_mins(90)))
        );
    }
}
