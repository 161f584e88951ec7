//! Grants and revokes roles.

use std::sync::Arc;

use dfnode_base::ambient::{random_bytes, unix_millis};
use dfnode_record::{Entry, GRANT_PREFIX, Grant, PublicKey, Role, SecretKey, Signer as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::command_author::Actor;
use crate::entries::block::Block;
use crate::entries::grant::grants;
use crate::entries::share::remembered;
use crate::entries::{describe, draft, is_worth_adopting, resigned};
use crate::error::{Error, printable};
use crate::record::RecordStore;

const MAX_NAME_BYTES: usize = 64;

/// Gives a role to a person's key, or makes a token with it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantRole {
    /// Who gets it.
    pub name: String,
    /// `preheater`, `viewer` or `operator`.
    #[schemars(with = "String")]
    pub role: Role,
    /// The person's public key. Without one, the reply has a new token.
    #[schemars(with = "Option<String>")]
    pub public_key: Option<PublicKey>,
    /// After how many seconds the role ends.
    pub seconds: Option<u64>,
}

/// The reply to a grant.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Granted {
    /// The new token. No node keeps it.
    #[schemars(with = "Option<String>")]
    pub token: Option<SecretKey>,
    /// What a key that gets a lower role had created. It is in the admin's name now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Whether the key is an `admin-key` of this host, and so keeps all rights.
    #[serde(default)]
    pub stays_admin: bool,
}

/// Ends a role.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeRole {
    /// The name under which it was granted.
    pub name: String,
    /// Whether to drop the key's pins, blocks and settings too, instead of keeping them in the admin's name.
    #[serde(default)]
    pub discard: bool,
}

/// Signs again what has no effect on this host because its signer is unknown, as after a change of the admin keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Adopt {}

/// What an admin has signed again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Resigned {
    /// Each entry, as the audit log has it.
    pub entries: Vec<String>,
    /// What has ended with a discarded key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discarded: Vec<String>,
}

/// Lists this host's admin keys and the cluster's grants.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRoles {}

/// A key with a role.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeyView {
    /// Who has it.
    pub name: String,
    /// `preheater`, `viewer`, `operator` or `admin`.
    pub role: String,
    /// `valid`, `expired` or `revoked`.
    pub state: String,
    /// When the role ends, in milliseconds since 1970.
    pub expires_unix_ms: Option<u64>,
    /// The public key.
    pub public_key: String,
}

pub(crate) async fn grant(
    record: Arc<RecordStore>,
    actor: Actor,
    request: GrantRole,
) -> Result<Granted, Error> {
    let GrantRole {
        name,
        role,
        public_key,
        seconds,
    } = request;
    let invalid = |what: &str| Err(Error::Invalid(what.to_owned()));
    let is_allowed = |it: char| it.is_alphanumeric() || ".-_@".contains(it);
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.chars().all(is_allowed) {
        return invalid("a name has 1 to 64 letters, digits and `.-_@`");
    }
    if role == Role::Admin {
        return invalid(
            "the role admin cannot be granted; add the key as `admin-key` to the configuration of every host",
        );
    }
    if seconds == Some(0) {
        return invalid("the role would end at once; give a longer time, or none");
    }
    let token = SecretKey::from_bytes(random_bytes());
    let holder = public_key.unwrap_or_else(|| token.public());
    let expires = seconds.map(|it| unix_millis().saturating_add(it.saturating_mul(1000)));
    let mut drafts = {
        let record = record.lock();
        if record.grant_of(&holder).is_some_and(|it| it.is_revoked) {
            return invalid(
                "that key is revoked for good; make another with `dfnode access new-key`",
            );
        }
        if let Some(known) = record.grant_of(&holder).filter(|it| it.name != name) {
            let known = printable(&known.name);
            return invalid(&format!(
                "that key belongs to {known}; give that name to change its role"
            ));
        }
        if grants(&record).any(|(other, it)| other != holder && it.name == name && !it.is_revoked) {
            return invalid("another key has that name; revoke it first, or choose another name");
        }
        // If the key loses rights, its entries would lose their effect, so they are signed again.
        let keeps_rights = role.includes(
            record
                .grant_of(&holder)
                .map_or(Role::Operator, |it| it.role),
        );
        let is_lowered = |entry: &&Arc<Entry>| entry.author == holder && !keeps_rights;
        resigned(record.starting_with("").filter(is_lowered))
    };
    drafts.push(draft(
        Grant::key(&holder),
        Some(&Grant {
            name,
            role,
            expires,
            is_revoked: false,
        }),
    )?);
    let mut entries = actor.write(&record, drafts).await?;
    entries.retain(|entry| !entry.body.key.starts_with(GRANT_PREFIX));
    Ok(Granted {
        kept: Resigned::of(&entries).entries,
        token: public_key.is_none().then_some(token),
        stays_admin: record.lock().admins().contains(&holder),
    })
}

pub(crate) async fn revoke(
    record: Arc<RecordStore>,
    actor: Actor,
    request: RevokeRole,
) -> Result<Resigned, Error> {
    let (mut drafts, mut revocations, mut discarded) = (Vec::new(), Vec::new(), Vec::new());
    {
        let record = record.lock();
        for (holder, grant) in
            grants(&record).filter(|(_, it)| it.name == request.name && !it.is_revoked)
        {
            if record.admins().contains(&holder) {
                return Err(Error::Invalid(
                    "that key is also an admin key, and would go on working; remove it from `admin-key` on every host, and then revoke it".to_owned(),
                ));
            }
            let own = record.starting_with("").filter(|it| it.author == holder);
            if request.discard {
                discarded.extend(own.filter(|it| is_in_effect(it)).map(|it| describe(it)));
                // When this key moved a share's name, a host signed the entry. Revoking the key alone would leave that
                // entry in effect.
                for (entry, share) in remembered(&record, unix_millis()) {
                    if share.moved_by == Some(holder) {
                        drafts.push(share.end(entry));
                        discarded.push(describe(entry));
                    }
                }
            } else {
                drafts.extend(resigned(own));
            }
            revocations.push(draft(
                Grant::key(&holder),
                Some(&Grant {
                    is_revoked: true,
                    ..grant
                }),
            )?);
        }
    }
    if revocations.is_empty() {
        let name = printable(&request.name);
        return Err(Error::NotFound(format!(
            "no key has the name {name}, or it is revoked already; `dfnode access list` shows them"
        )));
    }
    drafts.extend(revocations);
    let mut entries = actor.write(&record, drafts).await?;
    entries.retain(|entry| !request.discard && !entry.body.key.starts_with(GRANT_PREFIX));
    Ok(Resigned {
        discarded,
        ..Resigned::of(&entries)
    })
}

/// Whether an entry is a job, block or setting, and not the end of one.
fn is_in_effect(entry: &Entry) -> bool {
    let is_unblock = entry.value::<Block>().is_some_and(|it| it.reason.is_none());
    is_worth_adopting(entry) && entry.body.value.is_some() && !is_unblock
}

pub(crate) async fn adopt(
    record: Arc<RecordStore>,
    actor: Actor,
    _: Adopt,
) -> Result<Resigned, Error> {
    let drafts = {
        let mut next = dfnode_record::Record::clone(&record.lock());
        // Hosts without an admin key accept any signer, so signing ahead leaves no time in which a block is off.
        if let Some(key) = actor.key().filter(|_| next.admins().is_empty()) {
            next.set_admins(unix_millis(), [key.public()].into());
        }
        resigned(next.dormant())
    };
    Ok(Resigned::of(&actor.write(&record, drafts).await?))
}

impl Resigned {
    fn of(entries: &[Arc<Entry>]) -> Self {
        Self {
            entries: entries.iter().map(|entry| describe(entry)).collect(),
            discarded: Vec::new(),
        }
    }
}

pub(crate) async fn list(
    record: Arc<RecordStore>,
    _: Actor,
    _: ListRoles,
) -> Result<Vec<KeyView>, Error> {
    let record = record.lock();
    let admins = record.admins().iter().map(|key| KeyView {
        name: crate::record::audit::name_of(&record, key),
        role: Role::Admin.to_string(),
        state: "valid".to_owned(),
        expires_unix_ms: None,
        public_key: key.to_string(),
    });
    let mut granted: Vec<_> = grants(&record).collect();
    granted.sort_by(|one, other| one.1.name.cmp(&other.1.name));
    let granted = granted.into_iter().map(|(key, grant)| KeyView {
        state: match grant.role_at(unix_millis()) {
            Some(_) => "valid",
            None if grant.is_revoked => "revoked",
            None => "expired",
        }
        .to_owned(),
        name: printable(&grant.name),
        role: grant.role.to_string(),
        expires_unix_ms: grant.expires,
        public_key: key.to_string(),
    });
    Ok(admins.chain(granted).collect())
}
