//! Cookies set during a redirect chain.
//!
//! Some download pages set a cookie and redirect to themselves, which loops forever without it. Cookies last for one
//! request and are sent only to the host that set them.

use hyper::header::{self, HeaderMap, HeaderValue};
use url::Url;

/// Maximum number of cookies per redirect chain. Extra ones are ignored.
const MAX_COOKIES: usize = 32;
/// Maximum size of a cookie's name and value.
const MAX_COOKIE_BYTES: usize = 4096;

/// The cookies of one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cookies(Vec<Cookie>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Cookie {
    host: String,
    /// Whether it was set over https, and so must not be sent over http.
    is_secure: bool,
    name: String,
    value: String,
}

impl Cookies {
    /// Stores the cookies set by a response from `url`.
    pub(super) fn take(&mut self, url: &Url, answer: &HeaderMap) {
        let Some(host) = url.host_str() else { return };
        let values = answer.get_all(header::SET_COOKIE).into_iter();
        for text in values.filter_map(|value| value.to_str().ok()) {
            let mut parts = text.split(';');
            let pair = parts.next().and_then(|pair| pair.split_once('='));
            let Some((name, value)) = pair else { continue };
            let (name, value) = (name.trim(), value.trim());
            if name.is_empty() || name.len() + value.len() > MAX_COOKIE_BYTES {
                continue;
            }
            self.0
                .retain(|known| known.host != host || known.name != name);
            let ends = |part: &str| part.trim().eq_ignore_ascii_case("max-age=0");
            if !parts.any(ends) && self.0.len() < MAX_COOKIES {
                self.0.push(Cookie {
                    host: host.to_owned(),
                    is_secure: url.scheme() == "https",
                    name: name.to_owned(),
                    value: value.to_owned(),
                });
            }
        }
    }

    /// Builds the `Cookie` header for `url`, with the caller's cookies first.
    pub(super) fn header(&self, url: &Url, own: Option<&HeaderValue>) -> Option<HeaderValue> {
        let is_for = |cookie: &&Cookie| {
            Some(cookie.host.as_str()) == url.host_str()
                && (!cookie.is_secure || url.scheme() == "https")
        };
        let set = self.0.iter().filter(is_for);
        let set = set.map(|cookie| format!("{}={}", cookie.name, cookie.value));
        let own = own.and_then(|own| own.to_str().ok()).map(str::to_owned);
        let all: Vec<String> = own.into_iter().chain(set).collect();
        if all.is_empty() {
            return None;
        }
        let mut value = HeaderValue::from_str(&all.join("; ")).ok()?;
        value.set_sensitive(true);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Url {
        text.parse().expect("a URL")
    }

    fn set(cookies: &mut Cookies, from: &str, value: &str) {
        let value = value.parse().expect("a value");
        let answer = HeaderMap::from_iter([(header::SET_COOKIE, value)]);
        cookies.take(&url(from), &answer);
    }

    fn sent(cookies: &Cookies, to: &str) -> String {
        let header = cookies.header(&url(to), None);
        header.map_or_else(String::new, |value| value.to_str().unwrap().to_owned())
    }

    #[test]
    fn cookies_return_only_to_their_host() {
        let mut cookies = Cookies::default();
        set(&mut cookies, "https://a/x", "ok=1; Path=/; Secure");
        set(&mut cookies, "http://b/", "other=2");
        assert_eq!(sent(&cookies, "https://a/y"), "ok=1");
        assert_eq!(sent(&cookies, "http://a/y"), "", "it came encrypted");
        assert_eq!(sent(&cookies, "http://b/z"), "other=2");
        assert_eq!(sent(&cookies, "https://sub.a/"), "");
    }

    #[test]
    fn a_cookie_is_replaced_and_ended() {
        let mut cookies = Cookies::default();
        set(&mut cookies, "http://a/", "t=1");
        set(&mut cookies, "http://a/", "t=2");
        let own = HeaderValue::from_static("mine=0");
        let both = cookies.header(&url("http://a/"), Some(&own)).unwrap();
        assert_eq!(both, "mine=0; t=2");
        set(&mut cookies, "http://a/", "t=; Max-Age=0");
        assert_eq!(cookies, Cookies::default());
    }

    #[test]
    fn a_server_cannot_fill_the_memory() {
        let mut cookies = Cookies::default();
        for at in 0..100 {
            set(&mut cookies, "http://a/", &format!("c{at}=x"));
        }
        set(
            &mut cookies,
            "http://b/",
            &format!("big={}", "x".repeat(5000)),
        );
        assert_eq!(cookies.0.len(), MAX_COOKIES);
    }
}
