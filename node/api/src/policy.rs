//! What the cluster's operators have decided for this node: blocks, pins, and who may remove files.

use std::collections::{BTreeMap, BTreeSet};

use dfnode_tracker::{Digest, TaskId};
use parking_lot::RwLock;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use url::{Position, Url};

use crate::get::{GetError, GetRequest};

/// The limit on the length of a block's rule.
const MAX_RULE_BYTES: usize = 2048;
/// What stays escaped in a rule.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#').add(b'*');

/// The decisions in effect. The program sets them, and the node and its proxy obey.
#[derive(Debug, Default)]
pub struct Policy(RwLock<Decisions>);

#[derive(Debug, Default)]
struct Decisions {
    removals_need_role: bool,
    /// The reason of each [rule](block_rule).
    blocks: BTreeMap<String, String>,
    pinned: BTreeSet<TaskId>,
}

/// A request matches a block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("an operator of this cluster has blocked {rule}{}{reason}", if reason.is_empty() { "" } else { ": " })]
pub struct Blocked {
    rule: String,
    reason: String,
}

impl From<Blocked> for GetError {
    fn from(blocked: Blocked) -> Self {
        let what = blocked.to_string();
        Self::Cluster { what }
    }
}

impl Policy {
    /// Whether the node ignores removals that any member can announce.
    pub fn removals_need_role(&self) -> bool {
        self.0.read().removals_need_role
    }

    /// Sets [`Self::removals_need_role`].
    pub fn set_removals_need_role(&self, need_role: bool) {
        self.0.write().removals_need_role = need_role;
    }

    /// Whether only a block may remove the task.
    pub fn is_pinned(&self, task: &TaskId) -> bool {
        self.0.read().pinned.contains(task)
    }

    /// Replaces the pinned tasks.
    pub fn set_pinned(&self, tasks: BTreeSet<TaskId>) {
        self.0.write().pinned = tasks;
    }

    /// Replaces the reason of each [rule](block_rule). Returns whether that changed anything.
    pub fn set_blocks(&self, blocks: BTreeMap<String, String>) -> bool {
        let mut decisions = self.0.write();
        std::mem::replace(&mut decisions.blocks, blocks) != decisions.blocks
    }

    /// Whether anything is blocked.
    pub fn has_blocks(&self) -> bool {
        !self.0.read().blocks.is_empty()
    }

    /// Checks a URL against the blocks of itself, its folders and its host.
    ///
    /// # Errors
    /// If one matches.
    pub fn check_url(&self, url: &Url) -> Result<(), Blocked> {
        if !self.has_blocks() {
            return Ok(());
        }
        let (plain, host) = (one_spelling(url), url.host_str().unwrap_or_default());
        let folders = plain.match_indices('/').map(|(at, _)| &plain[..=at]);
        let port = url.port_or_known_default().unwrap_or_default();
        self.check(folders.chain([&plain, host, &format!("{host}:{port}")]))
    }

    /// Checks a digest.
    ///
    /// # Errors
    /// If it is blocked.
    pub fn check_digest(&self, digest: &Digest) -> Result<(), Blocked> {
        if !self.has_blocks() {
            return Ok(());
        }
        self.check([digest.to_string().as_str()].into_iter())
    }

    /// Checks a request's URL and the digests that it names.
    ///
    /// # Errors
    /// If any is blocked.
    pub fn check_request(&self, request: &GetRequest) -> Result<(), Blocked> {
        let named = request.content.iter().map(|content| &content.digest);
        let mut digests = named.chain(&request.digest);
        digests.try_for_each(|digest| self.check_digest(digest))?;
        self.check_url(&request.url)
    }

    fn check<'a>(&self, mut rules: impl Iterator<Item = &'a str>) -> Result<(), Blocked> {
        let decisions = self.0.read();
        let found = rules.find_map(|rule| decisions.blocks.get_key_value(rule));
        found.map_or(Ok(()), |(rule, reason)| {
            let (rule, reason) = (rule.clone(), reason.clone());
            Err(Blocked { rule, reason })
        })
    }
}

/// A URL without login, query and fragment, which may hold secrets.
pub fn plain(url: &Url) -> String {
    let rest = &url[Position::BeforeHost..Position::AfterPath];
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
    const FORMS: &str =
        "name a URL, a folder's URL that ends in `/`, a digest such as sha256:HEX, or HOST[:PORT]";
    let text = text.trim();
    if text.len() > MAX_RULE_BYTES {
        return Err(format!("a block has at most {MAX_RULE_BYTES} bytes"));
    }
    if text.contains('*') {
        return Err(format!(
            "a block is no pattern, and a `*` in a name is written %2A; {FORMS}"
        ));
    }
    if text.contains("://") {
        let mut url: Url = text.parse().map_err(|error| format!("{error}; {FORMS}"))?;
        if url.path().is_empty() {
            url.set_path("/");
        }
        return Ok(one_spelling(&url));
    }
    // An image with its digest stands for that digest.
    let digest = text.rsplit('@').next().unwrap_or(text);
    if let Ok(digest) = digest.to_ascii_lowercase().parse::<Digest>() {
        return Ok(digest.to_string());
    }
    if text.contains('/') {
        return Err(
            "to block an image, name its digest, as in NAME@sha256:HEX, or its repository, as in https://HOST/v2/NAME/"
                .to_owned(),
        );
    }
    // This scheme has no default port, so a given one is kept.
    let url = Url::parse(&format!("host://{}", text.to_ascii_lowercase())).ok();
    let url = url.filter(|url| url.has_host() && !text.contains(['@', '?', '#']));
    url.map(|url| url[Position::BeforeHost..Position::AfterPort].to_owned())
        .ok_or_else(|| FORMS.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(rule: &str, url: &str) -> bool {
        let policy = Policy::default();
        policy.set_blocks([(block_rule(rule).unwrap(), String::new())].into());
        policy.check_url(&url.parse().unwrap()).is_err()
    }

    #[test]
    fn a_rule_covers_its_file_folder_or_host() {
        for (rule, url, expected) in [
            ("https://H:443/a?x=1", "https://me:pw@h/a?y#z", true),
            ("https://h/a", "https://h/a/b", false),
            ("https://h/a", "https://h/ab", false),
            ("https://h/a", "https://h/%61", true),
            ("https://h/%61/", "https://h/a%2fb", true),
            ("https://h/ä%2A", "https://h/%c3%a4*", true),
            ("https://h/a", "https://h/%2561", false),
            ("https://h/a/", "https://h/a/b/c", true),
            ("https://h/a/", "https://h/ab", false),
            ("https://h", "https://h/a", true),
            ("https://h", "https://hh/a", false),
            ("s3://bucket", "s3://bucket/key?endpoint=x", true),
            ("H", "http://h:8080/a", true),
            ("h:80", "http://h/a", true),
            ("h:80", "https://h/a", false),
            ("[::1]:81", "http://[::1]:81/a", true),
        ] {
            assert_eq!(blocks(rule, url), expected, "{rule} {url}");
        }
    }

    #[test]
    fn a_digest_is_refused_under_any_url() {
        let digest = Digest::Sha256([0xab; 32]);
        let rule = block_rule(&format!("r.example/app@{digest}")).unwrap();
        let policy = Policy::default();
        assert!(policy.set_blocks([(rule, "leaked".to_owned())].into()));
        let mut request = GetRequest::new("http://h/f".parse().unwrap());
        assert_eq!(policy.check_request(&request), Ok(()));
        request.digest = Some(digest.clone());
        assert_eq!(
            policy.check_request(&request).unwrap_err().to_string(),
            format!("an operator of this cluster has blocked {digest}: leaked")
        );
    }

    #[test]
    fn unclear_rules_are_refused() {
        for text in [
            "",
            "team/app:1",
            "sha256:abc",
            "a b",
            "http://",
            "me@h",
            "http://h/*.bin",
            "*.example",
        ] {
            assert!(block_rule(text).is_err(), "{text}");
        }
    }
}
