//! Roles, and the entries that grant them.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::keys::PublicKey;

/// The beginning of the keys of grants.
pub const GRANT_PREFIX: &str = "access/";

/// The beginning of the keys of shares.
pub const SHARE_PREFIX: &str = "share/";

/// The beginning of the keys that `host` may write without a role, if the entries expire.
pub fn shares_of(host: &PublicKey) -> String {
    format!("{SHARE_PREFIX}{}/", host.digits())
}

/// The beginning of the keys of preheats and pins.
pub const JOB_PREFIX: &str = "job/";

/// The ids of the jobs of preheaters. No pin or share has one, so a preheater cannot replace those.
pub const PREHEATER_IDS: Range<u32> = 10_000_000..100_000_000;

/// Whether a preheater may write an entry with this key and value, if the entry expires.
pub(crate) fn is_for_preheaters(key: &str, value: Option<Map<String, Value>>) -> bool {
    let id = key
        .strip_prefix(JOB_PREFIX)
        .and_then(|id| id.parse::<u32>().ok());
    let is_preheat = |job: Map<String, Value>| {
        let is_off = |flag: &str| job.get(flag).is_none_or(|it| it.as_bool() == Some(false));
        is_off("is_pin") && is_off("is_exported") && !job.contains_key("ends")
    };
    id.is_some_and(|id| PREHEATER_IDS.contains(&id) && key == format!("{JOB_PREFIX}{id}"))
        && value.is_some_and(is_preheat)
}

/// What a key may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Starts preheats, and sees only those.
    Preheater,
    /// Looks at the cluster.
    Viewer,
    /// Writes any entry but grants.
    Operator,
    /// Writes grants. Only a host's own configuration makes an admin, so no chain of grants can form.
    Admin,
}

impl Role {
    /// Whether it may do all that `other` may.
    pub fn includes(self, other: Self) -> bool {
        match self {
            Self::Admin => true,
            Self::Operator => other != Self::Admin,
            Self::Preheater | Self::Viewer => other == self,
        }
    }
}

/// The role of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredGrant", into = "StoredGrant")]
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

/// A grant in the record. Release 2059bc71 reads that of a preheater as an expired one, so it gives the key no right, but
/// can list and revoke it.
#[derive(Serialize, Deserialize)]
struct StoredGrant {
    name: String,
    role: Role,
    expires: Option<u64>,
    is_revoked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    preheater: Option<GrantExpiry>,
}

#[derive(Serialize, Deserialize)]
struct GrantExpiry {
    expires: Option<u64>,
}

impl From<Grant> for StoredGrant {
    fn from(
        Grant {
            name,
            role,
            expires,
            is_revoked,
        }: Grant,
    ) -> Self {
        let (role, expires, preheater) = if role == Role::Preheater {
            (Role::Viewer, Some(0), Some(GrantExpiry { expires }))
        } else {
            (role, expires, None)
        };
        Self {
            name,
            role,
            expires,
            is_revoked,
            preheater,
        }
    }
}

impl From<StoredGrant> for Grant {
    fn from(stored: StoredGrant) -> Self {
        let (role, expires) = match stored.preheater {
            Some(term) => (Role::Preheater, term.expires),
            None => (stored.role, stored.expires),
        };
        Self {
            name: stored.name,
            role,
            expires,
            is_revoked: stored.is_revoked,
        }
    }
}

impl Grant {
    /// The key of the entry that grants a role to `holder`.
    pub fn key(holder: &PublicKey) -> String {
        format!("{GRANT_PREFIX}{}", holder.digits())
    }

    /// The role at a time, in milliseconds since 1970.
    pub fn role_at(&self, unix_ms: u64) -> Option<Role> {
        let is_valid = !self.is_revoked && self.expires.is_none_or(|end| unix_ms < end);
        is_valid.then_some(if self.role == Role::Admin {
            Role::Operator
        } else {
            self.role
        })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Preheater => "preheater",
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        })
    }
}
