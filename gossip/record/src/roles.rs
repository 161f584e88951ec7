//! Roles, and the entries that grant them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::keys::PublicKey;

/// The beginning of the keys of grants.
pub const GRANT_PREFIX: &str = "access/";

/// The beginning of the keys of shares.
pub const SHARE_PREFIX: &str = "share/";

/// The beginning of the keys that `host` may write without a role, if the entries expire.
pub fn shares_of(host: &PublicKey) -> String {
    format!("{SHARE_PREFIX}{}/", host.digits())
}

/// What a key may do. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Looks at the cluster.
    Viewer,
    /// Writes any entry but grants.
    Operator,
    /// Writes grants. Only a host's own configuration makes an admin, so no chain of grants can form.
    Admin,
}

/// The role of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Who has the key.
    pub name: String,
    /// Its role, at most that of an operator.
    pub role: Role,
    /// When the role ends, in milliseconds since 1970. Entries from before stay valid.
    pub expires: Option<u64>,
    /// Whether all entries of the key are void.
    pub is_revoked: bool,
}

impl Grant {
    /// The key of the entry that grants a role to `holder`.
    pub fn key(holder: &PublicKey) -> String {
        format!("{GRANT_PREFIX}{}", holder.digits())
    }

    /// The role at a time, in milliseconds since 1970.
    pub fn role_at(&self, unix_ms: u64) -> Option<Role> {
        let is_valid = !self.is_revoked && self.expires.is_none_or(|end| unix_ms < end);
        is_valid.then_some(self.role.min(Role::Operator))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}
