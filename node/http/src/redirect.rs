//! Follows redirects without leaking credentials to other origins.
//!
//! A [`RedirectChain`] does no I/O. Its user sends the request that it describes, and shows it the response.
//!
//! Only `Accept*` and `User-Agent` follow a redirect to another origin. A request with other headers or with user info
//! does not follow a redirect from HTTPS to HTTP. Unlike curl, dfnode does not look up the target of a redirect in
//! netrc.

use hyper::StatusCode;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use url::Url;

use super::redirect_cookies::Cookies;

/// Headers kept on a cross-origin redirect. Any other header may be a secret, whatever its name.
const FOR_ANY_ORIGIN: &[HeaderName] = &[
    header::ACCEPT,
    header::ACCEPT_CHARSET,
    header::ACCEPT_ENCODING,
    header::ACCEPT_LANGUAGE,
    header::USER_AGENT,
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
];

/// Which redirects a client follows.
#[derive(Debug, Clone, Copy)]
pub struct RedirectPolicy {
    max_hops: usize,
    /// Whether cookies that a redirect sets are sent on later hops.
    keeps_cookies: bool,
    /// Whether a request without credentials goes from https to http. No other request does.
    allows_anonymous_downgrade: bool,
    /// Whether every 3xx status redirects, or only 301, 302, 303, 307 and 308.
    follows_any_3xx: bool,
}

impl RedirectPolicy {
    /// For the source reader, which must get as far as curl and wget.
    pub const SOURCE: Self = Self {
        max_hops: 10,
        keeps_cookies: true,
        allows_anonymous_downgrade: true,
        follows_any_3xx: false,
    };

    /// For the proxy, which can leave a redirect to its client.
    pub const PROXY: Self = Self {
        max_hops: 5,
        keeps_cookies: false,
        allows_anonymous_downgrade: false,
        follows_any_3xx: true,
    };
}

/// Why a redirect is not followed. The message continues a sentence that begins with the server's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RedirectError {
    /// `Location` is missing or malformed.
    #[error("redirects to an invalid URL")]
    Invalid,
    /// The target has this scheme. Only http and https are followed, whichever other schemes dfnode supports.
    #[error("redirects to a {0}: URL, which is not followed")]
    Scheme(String),
    /// The target would get private headers without encryption.
    #[error(
        "redirects from https to http; the redirect is not followed because the request has private headers"
    )]
    Downgrade,
    /// The target has had the same request already.
    #[error("redirects in a circle")]
    Circle,
    /// The policy allows only this many hops.
    #[error("redirects more than {0} times")]
    TooMany(usize),
}

/// A request on its way through redirects.
#[derive(Debug)]
pub struct RedirectChain {
    policy: RedirectPolicy,
    url: Url,
    headers: HeaderMap,
    cookies: Cookies,
    /// Whether the first request has anything that other origins must not see.
    is_private: bool,
    has_left_origin: bool,
    /// The earlier requests' URLs and cookies. The same URL with different cookies is not a loop.
    sent: Vec<(Url, Option<HeaderValue>)>,
}

impl RedirectChain {
    /// Starts with a request for `url`. `has_credential` says that it has one besides its `headers`.
    pub fn new(policy: RedirectPolicy, url: Url, headers: HeaderMap, has_credential: bool) -> Self {
        Self {
            is_private: has_credential || headers.keys().any(is_for_one_origin),
            policy,
            url,
            headers,
            cookies: Cookies::default(),
            has_left_origin: false,
            sent: Vec::new(),
        }
    }

    /// The URL to request.
    pub const fn url(&self) -> &Url {
        &self.url
    }

    /// The headers to send to it.
    pub fn headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        if let Some(cookie) = self.cookie() {
            headers.insert(header::COOKIE, cookie);
        }
        headers
    }

    /// Whether any hop led to another origin. No credential may be sent from then on, even to the first origin.
    pub const fn has_left_origin(&self) -> bool {
        self.has_left_origin
    }

    /// Takes the head of the response. Returns whether it is a redirect, whose target is to be requested next.
    ///
    /// # Errors
    /// If it is a redirect that is not followed. The chain ends there.
    pub fn follow(
        &mut self,
        status: StatusCode,
        response: &HeaderMap,
    ) -> Result<bool, RedirectError> {
        let is_usual = matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308);
        if !(is_usual || self.policy.follows_any_3xx && status.is_redirection()) {
            return Ok(false);
        }
        let location = response.get(header::LOCATION).map(in_ascii);
        let next = location.and_then(|location| self.url.join(&location).ok());
        let mut next = next.ok_or(RedirectError::Invalid)?;
        next.set_fragment(None);
        let may_downgrade = self.policy.allows_anonymous_downgrade && !self.is_private;
        match (self.url.scheme(), next.scheme()) {
            ("https", "http") if !may_downgrade => return Err(RedirectError::Downgrade),
            (_, "http" | "https") => {}
            (_, other) => return Err(RedirectError::Scheme(other.to_owned())),
        }
        if self.sent.len() >= self.policy.max_hops {
            return Err(RedirectError::TooMany(self.policy.max_hops));
        }
        self.sent.push((self.url.clone(), self.cookie()));
        self.cookies.take(&self.url, response);
        if next.origin() != self.url.origin() {
            self.has_left_origin = true;
            leave_origin(&mut self.headers);
        }
        self.url = next;
        if self.sent.contains(&(self.url.clone(), self.cookie())) {
            return Err(RedirectError::Circle);
        }
        Ok(true)
    }

    /// The `Cookie` header that replaces the request's own.
    fn cookie(&self) -> Option<HeaderValue> {
        let own = self.headers.get(header::COOKIE);
        let cookie = self.cookies.header(&self.url, own);
        cookie.filter(|_| self.policy.keeps_cookies)
    }
}

fn is_for_one_origin(name: &HeaderName) -> bool {
    !FOR_ANY_ORIGIN.contains(name)
}

/// Removes all headers that are not known to be safe on a cross-origin redirect.
pub fn leave_origin(headers: &mut HeaderMap) {
    let names = headers.keys().cloned();
    for name in names.filter(is_for_one_origin).collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Percent-encodes the non-ASCII bytes of a `Location`, without assuming a character encoding. Many servers send raw
/// file names.
pub fn in_ascii(location: &HeaderValue) -> String {
    let bytes = location.as_bytes().iter();
    bytes
        .map(|byte| {
            if byte.is_ascii() {
                char::from(*byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::RedirectError::{Circle, Downgrade, Invalid, Scheme, TooMany};
    use super::*;

    const POLICIES: [RedirectPolicy; 2] = [RedirectPolicy::SOURCE, RedirectPolicy::PROXY];

    fn chain(policy: RedirectPolicy, names: &[&'static str]) -> RedirectChain {
        let value = HeaderValue::from_static("x");
        let header = |name: &&'static str| (HeaderName::from_static(name), value.clone());
        let url = "https://a/d/f".parse().unwrap();
        RedirectChain::new(policy, url, names.iter().map(header).collect(), false)
    }

    fn redirect(chain: &mut RedirectChain, to: impl AsRef<[u8]>) -> Result<bool, RedirectError> {
        let to = HeaderValue::from_bytes(to.as_ref()).map_err(|_| Invalid)?;
        let cookie = (header::SET_COOKIE, HeaderValue::from_static("c=1"));
        let response = HeaderMap::from_iter([(header::LOCATION, to), cookie]);
        chain.follow(StatusCode::FOUND, &response)
    }

    #[test]
    fn private_headers_never_return_from_another_origin() {
        let mut chain = chain(
            RedirectPolicy::PROXY,
            &["authorization", "referer", "accept"],
        );
        for (to, headers) in [("/g", 3), ("https://a:444/", 1), ("https://a/h", 1)] {
            assert_eq!(redirect(&mut chain, to), Ok(true));
            assert_eq!(chain.headers().len(), headers, "{to}");
            assert_eq!(chain.has_left_origin(), headers == 1, "{to}");
            assert!(chain.headers().contains_key("accept"));
        }
    }

    #[test]
    fn all_cookies_travel_in_one_header() {
        let mut chain = chain(RedirectPolicy::SOURCE, &["cookie"]);
        for expected in ["x", "x; c=1"] {
            let headers = chain.headers();
            assert_eq!(Vec::from_iter(headers.get_all("cookie")), [expected]);
            assert_eq!(
                redirect(&mut chain, format!("/{}", expected.len())),
                Ok(true)
            );
        }
    }

    #[test]
    fn only_anonymous_source_reads_are_downgraded() {
        let [source, proxy] = POLICIES;
        let url = "https://a/".parse().unwrap();
        for (mut chain, followed) in [
            (chain(source, &["accept"]), Ok(true)),
            (chain(source, &["x-customer"]), Err(Downgrade)),
            (
                RedirectChain::new(source, url, HeaderMap::new(), true),
                Err(Downgrade),
            ),
            (chain(proxy, &[]), Err(Downgrade)),
        ] {
            assert_eq!(redirect(&mut chain, "http://a/"), followed);
        }
    }

    #[test]
    fn the_policies_differ_in_hops_and_cookies() {
        for (policy, (hops, again)) in POLICIES.into_iter().zip([(10, Ok(true)), (5, Err(Circle))])
        {
            let mut long = chain(policy, &[]);
            for hop in 0..hops {
                assert_eq!(redirect(&mut long, format!("/{hop}")), Ok(true));
            }
            assert_eq!(redirect(&mut long, "/last"), Err(TooMany(hops)));
            assert_eq!(redirect(&mut chain(policy, &[]), "f"), again);
        }
    }

    #[test]
    fn only_valid_web_locations_are_followed() {
        for policy in POLICIES {
            let to = |location| redirect(&mut chain(policy, &[]), location);
            assert_eq!(to("file:///etc/passwd"), Err(Scheme("file".to_owned())));
            assert_eq!(to("https://["), Err(Invalid));
        }
    }

    #[test]
    fn locations_in_any_encoding_are_followed() {
        for (location, expected) in [
            (
                "/caf\u{e9}?y=\u{e9}#z".as_bytes(),
                "https://a/caf%C3%A9?y=%C3%A9",
            ),
            (b"caf\xe9", "https://a/d/caf%E9"),
            (b"https://c/%C3%A9", "https://c/%C3%A9"),
        ] {
            let mut chain = chain(RedirectPolicy::PROXY, &[]);
            assert_eq!(redirect(&mut chain, location), Ok(true));
            assert_eq!(chain.url().as_str(), expected);
        }
    }
}
