//! What the cluster's operators have decided for this node: blocks, and who may remove files.

mod hub_name;
mod rules;
#[cfg(test)]
mod tests;
mod url_aliases;

use dfnode_tracker::Digest;
use parking_lot::RwLock;
use url::Url;

pub use self::rules::{Blocked, Rules, block_rule, is_same_rule, plain};
pub use self::url_aliases::{Server, web_urls};
use crate::get::{Fetch, GetError, GetRequest};

/// The decisions in effect. The program sets them, and the node and its proxy obey.
#[derive(Debug, Default)]
pub struct Policy(RwLock<OperatorRules>);

#[derive(Debug, Default)]
struct OperatorRules {
    removals_need_role: bool,
    blocks: Rules,
    servers: Vec<Server>,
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

    /// Replaces the blocks. Returns whether that changed anything.
    pub fn set_blocks(&self, blocks: Rules) -> bool {
        let mut decisions = self.0.write();
        std::mem::replace(&mut decisions.blocks, blocks) != decisions.blocks
    }

    /// Whether anything is blocked.
    pub fn has_blocks(&self) -> bool {
        !self.0.read().blocks.is_empty()
    }

    /// Replaces the self-hosted stores and hubs, whose web URLs are further names of their content.
    pub fn set_servers(&self, servers: Vec<Server>) {
        self.0.write().servers = servers;
    }

    /// Another policy for the same servers, which blocks what `rule` covers.
    #[must_use]
    pub fn with_only(&self, rule: &str) -> Self {
        let mut decisions = OperatorRules::default();
        decisions.servers.clone_from(&self.0.read().servers);
        decisions.blocks.add(rule, &[], "");
        Self(RwLock::new(decisions))
    }

    /// Checks every spelling of a URL against the blocks of itself, its folders and its server.
    ///
    /// # Errors
    /// If one matches.
    pub fn check_url(&self, url: &Url) -> Result<(), Blocked> {
        self.check_commit(url, None)
    }

    /// Like [`Self::check_url`], for a URL whose revision a hub may have resolved to `commit`.
    ///
    /// # Errors
    /// If a block matches.
    pub fn check_commit(&self, url: &Url, commit: Option<&str>) -> Result<(), Blocked> {
        let decisions = self.0.read();
        decisions.blocks.check_url(url, commit, &decisions.servers)
    }

    /// Checks a digest.
    ///
    /// # Errors
    /// If it is blocked.
    pub fn check_digest(&self, digest: &Digest) -> Result<(), Blocked> {
        self.0.read().blocks.check_digest(digest)
    }

    /// Like [`Self::check_request`], and checks each file of a pack too.
    ///
    /// # Errors
    /// If any is blocked.
    pub fn check_fetch(&self, request: &Fetch) -> Result<(), Blocked> {
        if let Some(pack) = request.pack().filter(|_| self.has_blocks()) {
            let mut urls = pack.files.iter().map(|file| file.url(&pack.folder));
            urls.try_for_each(|url| self.check_url(&url))?;
        }
        self.check_request(request)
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
}
