//! Tracks token endpoints and the token requests in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_credentials::registrable_domain;
use dfnode_http::origin::{Authority, Origin, Scheme};
use dfnode_node::ambient;
use hyper::Request;
use hyper::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, TE, USER_AGENT, WWW_AUTHENTICATE,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use url::Url;

use super::known_hosts::{HostClassifier, IsRegistry};
use super::{ExpiringMap, KeyedLocks};

/// Maximum number of token endpoints remembered.
const MAX_REALMS: usize = 256;
/// Maximum length of a token endpoint's path.
const MAX_PATH_BYTES: usize = 512;
/// How long the node uses an anonymous token: half of the least that a token lasts.
const ANONYMOUS_AGE: Duration = Duration::from_secs(30);
/// Headers that do not affect the token.
const IGNORED_HEADERS: &[HeaderName] = &[CONNECTION, TE, USER_AGENT];

/// A buffered token response.
#[derive(Debug, Clone)]
pub struct TokenResponse {
    /// Its status and headers.
    pub head: Arc<hyper::http::response::Parts>,
    /// Its body.
    pub body: Bytes,
}

type PendingToken = watch::Receiver<Option<TokenResponse>>;

/// Known token endpoints (realms) and token requests in flight.
#[derive(Debug)]
pub struct TokenRequests {
    key: [u8; 32],
    realms: Mutex<BTreeSet<(Origin, String)>>,
    in_flight: Mutex<BTreeMap<[u8; 32], PendingToken>>,
    /// The node's own tokens, by registry and repository.
    pub(crate) anonymous: ExpiringMap<(Origin, String), HeaderValue>,
    pub(crate) fetching: KeyedLocks<(Origin, String)>,
}

impl Default for TokenRequests {
    fn default() -> Self {
        Self {
            key: ambient::random_bytes(),
            realms: Mutex::default(),
            in_flight: Mutex::default(),
            anonymous: ExpiringMap::new(ANONYMOUS_AGE),
            fetching: KeyedLocks::default(),
        }
    }
}

impl TokenRequests {
    /// Whether this is a known token endpoint.
    pub fn is_realm(&self, origin: &Origin, path: &str) -> bool {
        let place = (origin.clone(), path.to_owned());
        self.realms.lock().contains(&place)
    }

    /// Learns token endpoints from a registry's challenge and marks their hosts for interception.
    ///
    /// The endpoint must be in the registry's domain unless the registry is listed, so that an unknown registry cannot
    /// cause arbitrary hosts to be intercepted.
    pub fn learn(&self, hosts: &HostClassifier, from: &Origin, headers: &HeaderMap) {
        let values = headers.get_all(WWW_AUTHENTICATE).iter();
        for realm in values.filter_map(|value| realm_of(value.to_str().ok()?)) {
            let Some(origin) = Origin::of_url(&realm) else {
                continue;
            };
            let is_trusted = hosts.is_listed(&from.authority)
                || is_same_domain(&from.authority, &origin.authority);
            if !is_trusted || realm.path().len() > MAX_PATH_BYTES {
                continue;
            }
            if origin.scheme == Scheme::Https
                && hosts.verdict(&origin.authority) != Some(IsRegistry::Registry)
            {
                hosts.set_verdict(origin.authority.clone(), IsRegistry::Registry);
            }
            let mut realms = self.realms.lock();
            if realms.len() >= MAX_REALMS {
                realms.pop_first();
            }
            realms.insert((origin, realm.path().to_owned()));
        }
    }

    /// Hashes every part of a request that could affect its response.
    pub fn name(&self, origin: &Origin, request: &Request<Bytes>) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        let mut field = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        field(origin.to_string().as_bytes());
        field(request.method().as_str().as_bytes());
        let path = request.uri().path_and_query();
        field(
            path.map_or_default(hyper::http::uri::PathAndQuery::as_str)
                .as_bytes(),
        );
        field(request.body());
        let mut headers: Vec<(&str, &[u8])> = request
            .headers()
            .iter()
            .filter(|(name, _)| !IGNORED_HEADERS.contains(name))
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        headers.sort_unstable();
        for (name, value) in headers {
            field(name.as_bytes());
            field(value);
        }
        *hasher.finalize().as_bytes()
    }

    /// Joins an identical request in flight. If there is none, returns `Err` and the caller must fetch the token.
    pub fn join(&self, name: [u8; 32]) -> Result<PendingToken, TokenFetchLeader<'_>> {
        let mut in_flight = self.in_flight.lock();
        if let Some(awaited) = in_flight.get(&name) {
            return Ok(awaited.clone());
        }
        let (sender, awaited) = watch::channel(None);
        in_flight.insert(name, awaited);
        Err(TokenFetchLeader {
            tokens: self,
            name,
            sender,
        })
    }
}

/// The request that fetches a token for its waiters. If it is dropped without a result, they fetch their own.
pub struct TokenFetchLeader<'a> {
    tokens: &'a TokenRequests,
    name: [u8; 32],
    sender: watch::Sender<Option<TokenResponse>>,
}

impl TokenFetchLeader<'_> {
    /// Sends the token to all waiters.
    pub fn publish(&self, token: TokenResponse) {
        self.sender.send_replace(Some(token));
    }
}

impl Drop for TokenFetchLeader<'_> {
    fn drop(&mut self) {
        self.tokens.in_flight.lock().remove(&self.name);
    }
}

/// Returns the realm URL of a Bearer challenge.
pub fn realm_of(challenge: &str) -> Option<Url> {
    let (scheme, rest) = challenge.trim().split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }
    Url::parse(parameter_of(rest, "realm")?).ok()
}

/// Returns a parameter of a challenge, with or without quotes. An empty one counts as missing.
pub(crate) fn parameter_of<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let mut rest = challenge;
    loop {
        let (before, after) = rest.split_once('=')?;
        let value;
        (value, rest) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => after.split_once(',').unwrap_or((after, "")),
        };
        if before
            .trim_end()
            .rsplit([' ', '\t', ','])
            .next()?
            .eq_ignore_ascii_case(name)
        {
            return Some(value.trim()).filter(|value| !value.is_empty());
        }
    }
}

/// The scope that a client asks for if the challenge names none.
pub(crate) fn pull_scope(repository: &str) -> String {
    format!("repository:{repository}:pull")
}

/// Whether two hosts are equal or have the same registrable domain, according to the Public Suffix List.
pub fn is_same_domain(one: &Authority, two: &Authority) -> bool {
    registrable_domain(one.host()) == registrable_domain(two.host())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn same_domain(one: &str, two: &str) -> bool {
        let host = |text| Authority::parse(text, Some(443)).unwrap();
        is_same_domain(&host(one), &host(two))
    }

    #[test]
    fn a_realm_is_read_from_a_challenge() {
        let realm = |text| realm_of(text).map(|url| url.to_string());
        assert_eq!(
            realm("Bearer realm=\"https://auth.example/token\",service=\"r\"").as_deref(),
            Some("https://auth.example/token")
        );
        for text in [
            "Basic realm=\"https://a/\"",
            "Bearer",
            "Bearer realm=x",
            "Bearer realm=\"\"",
        ] {
            assert_eq!(realm(text), None, "{text}");
        }
    }

    #[test]
    fn parameters_need_no_quotes_or_lower_case() {
        let challenge = r#"Bearer Realm="https://a/?scope=x,y", service=r.lan ,scope = """#;
        assert_eq!(
            ["realm", "service", "scope"].map(|name| parameter_of(challenge, name)),
            [Some("https://a/?scope=x,y"), Some("r.lan"), None]
        );
    }

    #[test]
    fn hosts_in_one_domain_are_recognized() {
        assert!(same_domain(
            "registry.gitlab.example",
            "auth.gitlab.example"
        ));
        assert!(same_domain("registry.gitlab.example", "gitlab.example"));
        assert!(same_domain("ghcr.io", "ghcr.io"));
        assert!(!same_domain("registry.evil.example", "www.bank.example"));
        assert!(!same_domain("10.0.0.1", "11.0.0.1"));
        assert!(same_domain("registry.a.co.uk", "auth.a.co.uk"));
        assert!(!same_domain("a.co.uk", "b.co.uk"));
        assert!(!same_domain("a.co.uk", "co.uk"));
        assert!(!same_domain("a.github.io", "b.github.io"));
        assert!(!same_domain("a.example.", "b.example."));
        assert!(!same_domain("evil.test", "bank.test"));
    }

    #[test]
    fn foreign_realms_require_a_listed_registry() {
        let tokens = TokenRequests::default();
        let hosts = HostClassifier::new(&["listed.example".parse().unwrap()]);
        let challenge = |realm: &str| {
            let mut headers = HeaderMap::new();
            let value = format!("Bearer realm=\"{realm}\",service=\"r\"");
            headers.insert(WWW_AUTHENTICATE, value.parse().unwrap());
            headers
        };
        let origin = |text: &str| Origin::of_url(&Url::parse(text).unwrap()).unwrap();
        let realm = origin("https://auth.other.example");
        let bank = challenge("https://auth.other.example/token");
        tokens.learn(&hosts, &origin("https://evil.test"), &bank);
        assert!(!tokens.is_realm(&realm, "/token"));
        assert_eq!(hosts.verdict(&realm.authority), None);
        tokens.learn(&hosts, &origin("https://listed.example"), &bank);
        assert!(tokens.is_realm(&realm, "/token") && !tokens.is_realm(&realm, "/other"));
        assert_eq!(hosts.verdict(&realm.authority), Some(IsRegistry::Registry));
    }
}
