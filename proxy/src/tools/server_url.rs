//! The URLs by which an operator names a hub or a store.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use url::Url;

use crate::origin::Origin;

/// Why a server's URL is invalid. The message omits the URL, which may hold a login.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseServerError {
    /// It is not a web server's URL.
    #[error("write the server's URL, such as https://HOST or http://HOST:PORT")]
    NoServer,
    /// It has a login, a query or a fragment.
    #[error(
        "leave the login, the query (`?`) and the fragment (`#`) out of the URL; each client sends its own login"
    )]
    NotPlain,
    /// It names a bucket.
    #[error(
        "name the store's endpoint and no bucket, such as https://s3.eu-west-1.amazonaws.com or http://HOST:9000"
    )]
    Bucket,
}

/// The URL of a hub. It may have a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HubUrl {
    pub(crate) origin: Origin,
    /// Without a final `/`.
    pub(crate) path: String,
    text: String,
}

/// The endpoint of an S3 store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StoreUrl(pub(crate) HubUrl);

impl FromStr for HubUrl {
    type Err = ParseServerError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let url = Url::parse(text).map_err(|_| ParseServerError::NoServer)?;
        let origin = Origin::of_url(&url).ok_or(ParseServerError::NoServer)?;
        let more = [url.password(), url.query(), url.fragment()];
        if !url.username().is_empty() || more.iter().any(Option::is_some) {
            return Err(ParseServerError::NotPlain);
        }
        Ok(Self {
            origin,
            path: url.path().trim_end_matches('/').to_owned(),
            text: url.as_str().trim_end_matches('/').to_owned(),
        })
    }
}

impl FromStr for StoreUrl {
    type Err = ParseServerError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.starts_with("s3://") {
            return Err(ParseServerError::Bucket);
        }
        let url: HubUrl = text.parse()?;
        if !url.path.is_empty() {
            return Err(ParseServerError::Bucket);
        }
        Ok(Self(url))
    }
}

impl fmt::Display for HubUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<String> for HubUrl {
    type Error = ParseServerError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl TryFrom<String> for StoreUrl {
    type Error = ParseServerError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<HubUrl> for String {
    fn from(url: HubUrl) -> Self {
        url.text
    }
}

impl From<StoreUrl> for String {
    fn from(url: StoreUrl) -> Self {
        url.0.text
    }
}

#[cfg(test)]
mod tests {
    use super::ParseServerError::{Bucket, NoServer, NotPlain};
    use super::*;

    #[test]
    fn a_store_is_a_plain_endpoint() {
        for (text, expected) in [
            ("HTTPS://Minio.Test:443/", Ok("https://minio.test")),
            ("minio.test:9000", Err(NoServer)),
            ("https://me:secret@minio.test", Err(NotPlain)),
            ("https://minio.test/models", Err(Bucket)),
            ("s3://models", Err(Bucket)),
        ] {
            let parsed = text.parse::<StoreUrl>().map(String::from);
            assert_eq!(parsed, expected.map(str::to_owned), "{text}");
        }
    }
}
