//! The proxy's configuration.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use dfnode_content::upstream::ClientConfig;
use dfnode_node::outbound::HostPattern;
use regex::Regex;
use serde::{Deserialize, Serialize};
use url::Url;

/// The TCP port of the proxy.
pub const PROXY_PORT: u16 = 65001;
/// Docker's default registry.
const DOCKER_HUB: &str = "https://registry-1.docker.io";
/// Default connection limit: enough for hundreds of pulls with tens of layers each.
const MAX_CONNECTIONS: usize = 4096;
/// Maximum length of a rule.
const MAX_RULE_BYTES: usize = 4096;

/// The proxy's configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Where to listen. Default: port 65001 of the loopback address.
    pub listen: SocketAddr,
    /// The node's data directory, which holds the certificate authority.
    pub data: PathBuf,
    /// Additional hosts to intercept as registries. Default: none.
    pub registries: Vec<HostPattern>,
    /// URLs to share besides blobs. For https, rules apply only to intercepted hosts. Default: none.
    pub rules: Vec<Rule>,
    /// Whether to fetch the whole blob even if the client requests a range or disconnects. Default: no.
    pub prefetch: bool,
    /// The registry for mirror requests that name none, such as docker's. Default: Docker Hub.
    pub mirror_upstream: Url,
    /// Additional trust roots for upstreams, in PEM. The system's roots are trusted too, except dfnode's own CAs.
    pub cacert: Vec<Vec<u8>>,
    /// Maximum number of concurrent client connections and tunnels. Default: 4096.
    pub max_connections: usize,
    /// Timeouts.
    pub timeouts: Timeouts,
}

/// The proxy's timeouts. Users cannot set them; tests shorten them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// How long a client waits for the response to another's equal request, before it sends its own. Default: 10 s.
    ///
    /// Shorter than clients' own timeouts, but long enough for a busy registry.
    pub response: Duration,
    /// How long the node may deliver nothing before the proxy fails over to the upstream. Default: 6 s.
    ///
    /// A node that is behind gets longer.
    pub node: Duration,
    /// Timeout for a client's next request head, which closes idle connections. Default: 5 min.
    pub head: Duration,
    /// Interval and timeout of HTTP/2 pings. Default: 30 s.
    pub ping: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            response: Duration::from_secs(10),
            node: Duration::from_secs(6),
            head: Duration::from_mins(5),
            ping: Duration::from_secs(30),
        }
    }
}

impl Config {
    /// Returns the defaults for a node with this data directory.
    ///
    /// # Panics
    /// Never: the default upstream is a URL.
    pub fn new(data: PathBuf) -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, PROXY_PORT)),
            data,
            registries: Vec::new(),
            rules: Vec::new(),
            prefetch: false,
            mirror_upstream: Url::parse(DOCKER_HUB).expect("a URL"),
            cacert: Vec::new(),
            max_connections: MAX_CONNECTIONS,
            timeouts: Timeouts::default(),
        }
    }

    /// The settings for requests to upstreams, which preheats use too.
    #[doc(hidden)]
    pub fn client(&self) -> ClientConfig {
        ClientConfig {
            own: self.listen,
            mirror_upstream: self.mirror_upstream.clone(),
            cacert: self.cacert.clone(),
            registries: self.registries.clone(),
            prefetch: self.prefetch,
            turn_timeout: self.timeouts.response,
            stall_timeout: self.timeouts.node,
        }
    }
}

/// A regular expression that matches URLs to share.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rule(Regex);

/// Why a rule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseRuleError {
    /// The text is not a regular expression.
    #[error("`{0}` is not a valid regular expression")]
    Regex(String),
    /// The text exceeds the length limit.
    #[error("a rule may have at most {MAX_RULE_BYTES} bytes")]
    TooLong,
}

impl Rule {
    /// Whether the rule matches `url`, which must have no user info.
    pub(crate) fn matches(&self, url: &Url) -> bool {
        self.0.is_match(url.as_str())
    }
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl FromStr for Rule {
    type Err = ParseRuleError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > MAX_RULE_BYTES {
            return Err(ParseRuleError::TooLong);
        }
        Regex::new(text)
            .map(Self)
            .map_err(|_| ParseRuleError::Regex(text.to_owned()))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}

impl TryFrom<String> for Rule {
    type Error = ParseRuleError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Rule> for String {
    fn from(rule: Rule) -> Self {
        rule.to_string()
    }
}
