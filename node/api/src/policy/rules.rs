//! Rules that name content, and the requests that they cover.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_tracker::Digest;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use url::{Position, Url};

use super::hub_name::HubName;
use super::url_aliases::{self, Server};

/// The limit on the length of a block's rule.
const MAX_RULE_BYTES: usize = 2048;
/// What stays escaped in a rule.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#').add(b'*');

/// A request matches a block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an operator of this cluster has blocked {rule}{}{reason}", if reason.is_empty() { "" } else { ": " })]
pub struct Blocked {
    /// The block's [rule](block_rule).
    pub rule: Arc<str>,
    reason: Arc<str>,
}

/// A set of [rules](block_rule), by their keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rules(BTreeMap<String, Blocked>);

impl Rules {
    /// Adds `rule`, and the rules that `also` name its content.
    pub fn add(&mut self, rule: &str, also: &[String], reason: &str) {
        let blocked = Blocked {
            rule: rule.into(),
            reason: reason.into(),
        };
        for key in also.iter().flat_map(|it| keys_of(it)) {
            self.0.entry(key).or_insert_with(|| blocked.clone());
        }
        self.0
            .extend(keys_of(rule).into_iter().map(|key| (key, blocked.clone())));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn check_url(
        &self,
        url: &Url,
        commit: Option<&str>,
        servers: &[Server],
    ) -> Result<(), Blocked> {
        if self.is_empty() {
            return Ok(());
        }
        for key in url_aliases::of_request(url, commit, servers) {
            self.check(&key)?;
            let mut folders = key.rmatch_indices('/').map(|(at, _)| &key[..=at]);
            folders.try_for_each(|folder| self.check(folder))?;
        }
        // A registry's URL ends with the digest of its content.
        let path = url_aliases::decode(url.path()).to_ascii_lowercase();
        let digest = path.rsplit('/').find(|it| !it.is_empty());
        let digest = digest.and_then(|it| it.parse().ok());
        digest.map_or(Ok(()), |digest| self.check_digest(&digest))
    }

    pub(super) fn check_digest(&self, digest: &Digest) -> Result<(), Blocked> {
        if self.is_empty() {
            return Ok(());
        }
        self.check(&digest.to_string())
    }

    fn check(&self, key: &str) -> Result<(), Blocked> {
        self.0.get(key).cloned().map_or(Ok(()), Err)
    }
}

/// Whether two rules are spellings of each other.
pub fn is_same_rule(one: &str, other: &str) -> bool {
    let keys = keys_of(one);
    keys_of(other).iter().any(|key| keys.contains(key))
}

fn keys_of(rule: &str) -> Vec<String> {
    if rule.contains("://") {
        return rule
            .parse()
            .map_or_else(|_| vec![rule.to_owned()], |url| url_aliases::of_rule(&url));
    }
    let (host, port) = rule.split_at(rule.rfind(':').unwrap_or(rule.len()));
    vec![url_aliases::host(host) + port]
}

/// A URL without login, query and fragment, which may hold secrets.
pub fn plain(url: &Url) -> String {
    // In `dfnode://run@step-1`, the name stands where other URLs have a login.
    let start = if dfnode_source::share::is_share(url) && url.password().is_none() {
        Position::BeforeUsername
    } else {
        Position::BeforeHost
    };
    let rest = &url[start..Position::AfterPath];
    format!("{}://{rest}", url.scheme())
}

/// [`plain`], and the same however the path is escaped.
fn one_spelling(url: &Url) -> String {
    let bytes: Vec<u8> = percent_decode_str(&plain(url)).collect();
    percent_encode(&bytes, ESCAPED).to_string()
}

/// The one spelling of what a user wants to block: a digest, a URL, all URLs below one that ends in `/`, or a host.
///
/// # Errors
/// With a message for the user.
pub fn block_rule(text: &str) -> Result<String, String> {
    const FORMS: &str = "name a URL, a folder's URL that ends in `/`, an image, a digest such as sha256:HEX, or HOST[:PORT]";
    let text = text.trim();
    if text.len() > MAX_RULE_BYTES {
        return Err(format!("a block has at most {MAX_RULE_BYTES} bytes"));
    }
    if text.contains('*') {
        return Err(format!(
            "wildcards cannot be blocked, and a literal `*` in a name is written %2A; {FORMS}"
        ));
    }
    if text.contains("://") {
        let mut url: Url = text.parse().map_err(|error| format!("{error}; {FORMS}"))?;
        if url.path().is_empty() {
            url.set_path("/");
        }
        // An escaped `/` in a hub's revision is no part of the path.
        let has_revision = HubName::of_url(&url).is_some_and(|it| it.revision.contains('/'));
        return Ok(if has_revision {
            plain(&url)
        } else {
            one_spelling(&url)
        });
    }
    // An image with its digest stands for that digest.
    let digest = text.rsplit('@').next().unwrap_or(text);
    if let Ok(digest) = digest.to_ascii_lowercase().parse::<Digest>() {
        return Ok(digest.to_string());
    }
    // This scheme has no default port, so a given one is kept.
    let url = Url::parse(&format!("host://{}", text.to_ascii_lowercase())).ok();
    let url = url.filter(|url| url.has_host() && !text.contains(['@', '?', '#', '/']));
    url.map(|url| url[Position::BeforeHost..Position::AfterPort].to_owned())
        .ok_or_else(|| FORMS.to_owned())
}
