//! The client side of an upstream HTTP proxy.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dfnode_base::host_local_addresses::is_evidently_local;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use url::Url;

use super::DialError;
use super::stream::Stream;
use crate::origin::{Authority, Origin, Scheme};

/// Maximum size of a proxy's response to CONNECT.
const MAX_REPLY_BYTES: usize = 16 * 1024;

/// The remedy for status 407.
pub const LOGIN_ADVICE: &str =
    "give a valid login in the proxy's URL: http://USER:PASSWORD@HOST:PORT";

/// The proxy URL is not an http or https URL with a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the upstream proxy must be an http:// or https:// URL with a host")]
pub struct UnusableProxy;

/// An upstream HTTP proxy.
#[derive(Debug, Clone)]
pub struct HttpProxy {
    /// Whether hosts such as `localhost` are reached directly if the proxy is on another host. Default: no.
    pub skips_host_local: bool,
    /// Whether to connect directly while nothing listens at the proxy's address. Default: no.
    pub is_optional: bool,
    pub(crate) authority: Authority,
    /// Whether the connection to the proxy itself uses TLS.
    pub(crate) is_tls: bool,
    /// The `Proxy-Authorization` value.
    pub(crate) login: Option<HeaderValue>,
}

impl HttpProxy {
    /// Takes the address and the login from `url`.
    ///
    /// # Errors
    /// See [`UnusableProxy`].
    pub fn new(url: &Url) -> Result<Self, UnusableProxy> {
        let origin = Origin::of_url(url).ok_or(UnusableProxy)?;
        let has_login = !url.username().is_empty() || url.password().is_some();
        let login = has_login.then(|| format!("Basic {}", basic(url)));
        let login = login.map(|login| HeaderValue::try_from(login).map_err(|_| UnusableProxy));
        let mut login = login.transpose()?;
        if let Some(login) = &mut login {
            login.set_sensitive(true);
        }
        Ok(Self {
            skips_host_local: false,
            is_optional: false,
            authority: origin.authority,
            is_tls: origin.scheme == Scheme::Https,
            login,
        })
    }

    /// Whether the proxy runs on this host.
    pub(crate) fn is_local(&self) -> bool {
        is_evidently_local(self.authority.host())
    }

    /// Whether requests for `authority` may go to this proxy.
    pub(crate) fn serves(&self, authority: &Authority) -> bool {
        !self.skips_host_local || !is_evidently_local(authority.host()) || self.is_local()
    }

    /// Sends CONNECT for `authority` on `stream`, with this `Via` header.
    pub(crate) async fn open_tunnel(
        &self,
        mut stream: Stream,
        authority: &Authority,
        via: &str,
    ) -> Result<Stream, DialError> {
        let failed = |status, what| DialError::Tunnel {
            proxy: self.authority.to_string(),
            host: authority.to_string(),
            status,
            what,
        };
        let line = self.connect(&mut stream, authority, via).await;
        let line = line.map_err(|error| failed(None, error.to_string()))?;
        let status = line
            .strip_prefix("HTTP/1.")
            .and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
        match status {
            Some(200..300) => Ok(stream),
            Some(407) => Err(failed(status, format!("status 407; {LOGIN_ADVICE}"))),
            _ => Err(failed(status, line)),
        }
    }

    /// Sends CONNECT and returns the status line of the response.
    async fn connect(
        &self,
        stream: &mut Stream,
        authority: &Authority,
        via: &str,
    ) -> io::Result<String> {
        let request =
            format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\nVia: {via}\r\n");
        let mut request = request.into_bytes();
        if let Some(login) = &self.login {
            request.extend_from_slice(b"Proxy-Authorization: ");
            request.extend_from_slice(login.as_bytes());
            request.extend_from_slice(b"\r\n");
        }
        request.extend_from_slice(b"\r\n");
        stream.write_all(&request).await?;
        stream.flush().await?;
        let mut reply = Vec::new();
        // Read byte by byte, because everything after the empty line belongs to the tunnel.
        while !reply.ends_with(b"\r\n\r\n") {
            reply.push(stream.read_u8().await?);
            if reply.len() > MAX_REPLY_BYTES {
                return Err(io::Error::other("response head too large"));
            }
        }
        let line = reply.split(|byte| *byte == b'\r').next();
        Ok(String::from_utf8_lossy(line.unwrap_or_default()).into_owned())
    }
}

/// Encodes a URL's user and password for Basic authentication.
pub fn basic(url: &Url) -> String {
    let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    STANDARD.encode(percent_decode_str(&login).collect::<Vec<u8>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_encoded_for_basic_auth() {
        let url = Url::parse("http://al%40ice:s%3Aecret@proxy:3128").unwrap();
        assert_eq!(basic(&url), STANDARD.encode(b"al@ice:s:ecret"));
        let url = Url::parse("http://al%+fice:100%@proxy:3128").unwrap();
        assert_eq!(basic(&url), STANDARD.encode(b"al%+fice:100%"));
    }
}
