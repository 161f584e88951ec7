//! The types of values that flags and the configuration file have in common.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use dfnode_node::discovery::{JoinTarget, ParseTargetError};
use dfnode_node::source::{is_in_store, normalize};
use serde::{Deserialize, Serialize};
use url::Url;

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
pub struct ValueError(String);

/// Fails with this reason.
pub fn wrong<T>(what: impl Into<String>) -> Result<T, ValueError> {
    Err(ValueError(what.into()))
}

/// A duration such as `5m`, `1h 30m` or `90` (seconds).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DurationValue(pub Duration);
as_text!(DurationValue);

impl FromStr for DurationValue {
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

impl fmt::Display for DurationValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

/// A member's address, with its original text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct JoinAddress {
    text: String,
    /// The parsed address.
    pub target: JoinTarget,
}
as_text!(JoinAddress);

impl FromStr for JoinAddress {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let target = text.parse()?;
        Ok(Self {
            text: text.to_owned(),
            target,
        })
    }
}

impl fmt::Display for JoinAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A folder of a store, with its endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RemoteFolderUrl(pub(super) Url);
as_text!(RemoteFolderUrl);

impl FromStr for RemoteFolderUrl {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        // Without either, the URL would silently mean the vendor's first region.
        let names_server = |url: &Url| {
            url.query_pairs()
                .any(|(name, _)| name == "endpoint" || name == "region")
        };
        let url = text.parse().ok();
        let is_known = |url: &Url| {
            is_in_store(url) && names_server(url) || matches!(url.scheme(), "hf" | "modelscope")
        };
        match url.filter(|url| is_known(url) && url.path().ends_with('/')) {
            Some(url) => normalize(&url).map(Self).map_err(ValueError),
            None => wrong(
                "write a store's folder with a final `/` and its server, such as s3://BUCKET/PREFIX/?endpoint=URL or s3://BUCKET/?region=REGION, or a hub's, such as hf://OWNER/REPOSITORY/FOLDER/",
            ),
        }
    }
}

impl fmt::Display for RemoteFolderUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An address advertised to peers, with an optional port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AdvertisedAddress {
    /// The address.
    pub ip: IpAddr,
    /// The port, if it is not the one listened on.
    pub port: Option<u16>,
}
as_text!(AdvertisedAddress);

impl FromStr for AdvertisedAddress {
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

impl fmt::Display for AdvertisedAddress {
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
pub enum ListenAddrOrOff {
    /// Disabled.
    Off,
    /// Listens on this address.
    At(SocketAddr),
}
as_text!(ListenAddrOrOff);

impl FromStr for ListenAddrOrOff {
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

impl fmt::Display for ListenAddrOrOff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("off"),
            Self::At(address) => address.fmt(f),
        }
    }
}

/// Names of query parameters that do not select content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct IgnoredQueryParams(pub Vec<String>);

impl From<String> for IgnoredQueryParams {
    fn from(text: String) -> Self {
        Self(
            text.split('&')
                .filter(|name| !name.is_empty())
                .map(str::to_owned)
                .collect(),
        )
    }
}

impl From<IgnoredQueryParams> for String {
    fn from(filter: IgnoredQueryParams) -> Self {
        filter.0.join("&")
    }
}

/// Reads `k1&k2`.
pub fn filter(text: &str) -> Result<IgnoredQueryParams, ValueError> {
    Ok(IgnoredQueryParams::from(text.to_owned()))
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
                Ok(DurationValue(Duration::from_secs(seconds))),
                "{text}"
            );
        }
        assert!("soon".parse::<DurationValue>().is_err());
        assert!("-5s".parse::<DurationValue>().is_err());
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
            assert!(sound.parse::<JoinAddress>().is_ok(), "{sound}");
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
            assert!(unsound.parse::<JoinAddress>().is_err(), "{unsound}");
        }
    }

    #[test]
    fn a_stores_folder_names_its_server() {
        let folder: RemoteFolderUrl = "s3://b/set/?endpoint=http://m:9000".parse().unwrap();
        assert_eq!(folder.to_string().parse(), Ok(folder));
        for unsound in [
            "s3://b/set/",
            "s3://b/set?endpoint=m",
            "https://m/b/?endpoint=m",
            "s3://b/?region=a&x=1",
        ] {
            assert!(unsound.parse::<RemoteFolderUrl>().is_err(), "{unsound}");
        }
    }

    #[test]
    fn filters_are_names_between_ampersands() {
        assert_eq!(filter("a&&b&").unwrap().0, ["a", "b"]);
    }

    #[test]
    fn values_round_trip_through_text() {
        assert_eq!(
            "192.0.2.7"
                .parse::<AdvertisedAddress>()
                .unwrap()
                .to_string(),
            "192.0.2.7"
        );
        assert_eq!(
            "[2001:db8::1]:7"
                .parse::<AdvertisedAddress>()
                .unwrap()
                .to_string(),
            "[2001:db8::1]:7"
        );
        assert_eq!("off".parse::<ListenAddrOrOff>().unwrap().to_string(), "off");
        assert_eq!(
            DurationValue(Duration::from_mins(90)).to_string().parse(),
            Ok(DurationValue(Duration::from_mins(90)))
        );
    }
}
