//! Records the credentials, local users and authorities that are authorized for a task.

use std::collections::BTreeSet;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_http::AUTHORIZATION_TTL;
use dfnode_tracker::{Meta, VersionId};

use super::CredentialHash;
use crate::get::ContentName;

/// Maximum number of authorized credentials per task.
/// Beyond it one is dropped, and the source must authorize it again.
const MAX_AUTHORIZED_CREDENTIALS: usize = 1024;
/// Maximum number of authorities per task.
const MAX_AUTHORITIES: usize = 64;
/// Maximum number of local users per private task.
const MAX_OWNERS: usize = 64;

/// The authorizations for one task.
#[derive(Default)]
pub(super) struct Authorizations {
    /// The credential that names this private task. Callers with exactly this credential need no further check.
    pub(super) owner: Option<CredentialHash>,
    /// When the source last gave a version to a credential, oldest first. Most tasks have one, for which a B-tree
    /// would allocate eleven slots.
    granted: Vec<(VersionId, CredentialHash, Now)>,
    users: Option<BTreeSet<u32>>,
    authorities: BTreeSet<String>,
}

impl Authorizations {
    /// Records that the source gave `version` to a local user with this credential.
    pub(super) fn grant(
        &mut self,
        now: Now,
        version: VersionId,
        credential: CredentialHash,
        uid: u32,
    ) {
        if credential.is_secret() {
            self.add_user(uid);
        }
        self.granted
            .retain(|one| (one.0, one.1) != (version, credential));
        if self.granted.len() >= MAX_AUTHORIZED_CREDENTIALS {
            self.granted
                .retain(|(.., at)| now - *at < AUTHORIZATION_TTL);
            if self.granted.len() >= MAX_AUTHORIZED_CREDENTIALS {
                self.granted.remove(0);
            }
        }
        self.granted.push((version, credential, now));
    }

    /// The credentials to which the source gave `version`, and when.
    pub(super) fn grants_of(&self, version: VersionId) -> Vec<(CredentialHash, Now)> {
        let own = self.granted.iter().filter(|one| one.0 == version);
        own.map(|one| (one.1, one.2)).collect()
    }

    /// Takes over the `grants` and `users` of a pack for its file. Nothing changes if the file has grants of its own.
    pub(super) fn inherit(
        &mut self,
        version: VersionId,
        grants: Vec<(CredentialHash, Now)>,
        users: Vec<u32>,
    ) {
        if self.granted.is_empty() {
            let grants = grants.into_iter();
            self.granted = grants.map(|(who, at)| (version, who, at)).collect();
        }
        for uid in users {
            self.add_user(uid);
        }
    }

    /// Drops the grants that `meta` makes needless. Returns whether anything is left to remember.
    pub(super) fn trim(&mut self, meta: Option<&Meta>) -> bool {
        let public = meta.filter(|meta| meta.public).map(|meta| meta.version);
        self.granted
            .retain(|(version, credential, _)| credential.is_some() || Some(*version) != public);
        self.granted.shrink_to_fit();
        let Self {
            owner,
            granted,
            users,
            authorities,
        } = self;
        owner.is_some() || !granted.is_empty() || users.is_some() || !authorities.is_empty()
    }

    /// Revokes every authorization for the secrets in `credential`.
    pub(super) fn revoke(&mut self, credential: CredentialHash) {
        let secrets = credential.without_choice();
        self.granted
            .retain(|(_, granted, _)| granted.without_choice() != secrets);
    }

    /// Whether the source gave `version` to `credential` within `age`.
    pub(super) fn is_granted(
        &self,
        now: Now,
        version: VersionId,
        credential: CredentialHash,
        age: Duration,
    ) -> bool {
        self.granted
            .iter()
            .any(|one| (one.0, one.1) == (version, credential) && now - one.2 < age)
    }

    pub(super) const fn has_grants(&self) -> bool {
        !self.granted.is_empty()
    }

    /// Records that the task was requested with credentials, which hides it from other users unless it is public.
    pub(super) fn mark_credentialed(&mut self) {
        self.users.get_or_insert_default();
    }

    /// Records a local user whose credentials the source accepted.
    pub(super) fn add_user(&mut self, uid: u32) {
        if let Some(users) = &mut self.users {
            if users.len() >= MAX_OWNERS && !users.contains(&uid) {
                users.pop_first();
            }
            users.insert(uid);
        }
    }

    /// The local users whose credentials the source accepted, or `None` if no caller has sent credentials.
    pub(super) const fn users(&self) -> Option<&BTreeSet<u32>> {
        self.users.as_ref()
    }

    /// Whether the authority in `content` supplied `version` or has proved that it holds the same bytes.
    pub(super) fn is_held_by(&self, version: VersionId, content: &ContentName) -> bool {
        content.version() == version || self.authorities.contains(&content.authority)
    }

    /// Records that `authority` holds the cached bytes.
    pub(super) fn add_authority(&mut self, authority: &str) {
        if self.authorities.len() >= MAX_AUTHORITIES {
            self.authorities.pop_first();
        }
        self.authorities.insert(authority.to_owned());
    }

    /// The authorities recorded as holding the cached bytes.
    pub(super) const fn authorities(&self) -> &BTreeSet<String> {
        &self.authorities
    }

    /// Forgets the authorities. Their proofs do not apply to another version.
    pub(super) fn clear_authorities(&mut self) {
        self.authorities.clear();
    }
}
