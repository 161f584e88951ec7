//! The addresses of a node's parents, and its token for them.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use dfnode_base::private_file;
use hyper::header::HeaderValue;
use serde::{Deserialize, Serialize};
use url::{Host, Url};

use crate::request::auth::has_user_info;

const MAX_TOKEN_BYTES: u64 = 4096;

/// The address of a parent's API. It uses TLS unless it is on loopback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ParentUrl(pub(super) Url);

impl FromStr for ParentUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_plain = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && (url.path(), url.query()) == ("/", None)
                && !has_user_info(url)
        };
        let url = Url::parse(text).ok().filter(is_plain);
        let url = url.ok_or("write a parent as `https://HOST:PORT`, with its --status port")?;
        let is_loopback = match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            Some(Host::Domain(_)) | None => false,
        };
        if url.scheme() == "http" && !is_loopback {
            return Err(
                "the token travels only over TLS; use https, and --status-cert on the parent",
            );
        }
        Ok(Self(url))
    }
}

impl TryFrom<String> for ParentUrl {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<ParentUrl> for String {
    fn from(url: ParentUrl) -> Self {
        url.to_string()
    }
}

impl fmt::Display for ParentUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.origin().ascii_serialization())
    }
}

/// The nodes of another cluster that a node asks for bytes before it reads a source.
#[derive(Debug, Clone)]
pub struct ParentConfig {
    pub(super) urls: Vec<ParentUrl>,
    pub(super) token_file: PathBuf,
    pub(super) authorization: HeaderValue,
}

impl ParentConfig {
    /// Names the parents, in the order in which they are asked. The node follows later changes of `token_file`.
    ///
    /// # Errors
    /// If the file cannot be read or holds no token.
    pub fn new(urls: Vec<ParentUrl>, token_file: PathBuf) -> io::Result<Self> {
        Ok(Self {
            urls,
            authorization: read_authorization(&token_file)?,
            token_file,
        })
    }
}

/// Reads a token, and returns the value for `Authorization`.
pub(super) fn read_authorization(token_file: &Path) -> io::Result<HeaderValue> {
    let (text, _) = private_file::read_key(token_file, MAX_TOKEN_BYTES)?;
    let is_word = |token: &&str| !token.is_empty() && token.bytes().all(|it| it.is_ascii_graphic());
    let token = Some(text.trim()).filter(is_word);
    let value = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
    let what =
        "it must hold only the token that `dfnode access grant` printed in the parent's cluster";
    let mut value = value.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, what))?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_off_loopback_needs_tls() {
        for good in ["https://hub.example:65002", "http://127.0.0.1:7"] {
            assert_eq!(good.parse::<ParentUrl>().unwrap().to_string(), good);
        }
        for bad in [
            "http://hub.example:65002",
            "hub.example:65002",
            "https://me:secret@hub.example",
            "https://hub.example/api",
        ] {
            assert!(bad.parse::<ParentUrl>().is_err(), "{bad}");
        }
    }
}
