//! A share's entry in the record, and the rule for which shares are in effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use dfnode_api::names::{Audience, Confidential};
use dfnode_api::policy::{Blocked, Policy};
use dfnode_record::{Entry, PublicKey, Record, SHARE_PREFIX};
use dfnode_source::share::{Address, Name};
use serde::{Deserialize, Serialize};

use super::job::{Selector, Spec};
use crate::error::printable;

/// The limit on the copies that a user may ask for. An operator can pin a share on more hosts.
pub const MAX_REPLICAS: usize = 32;
/// How many versions a name keeps.
pub(crate) const KEPT_VERSIONS: usize = 3;

/// One version of a file or folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Share {
    /// Its id among the jobs.
    pub(crate) id: u32,
    /// Without its key.
    pub(crate) address: Address,
    pub(crate) is_secret: bool,
    pub(crate) name: Option<Name>,
    pub(crate) owner: Owner,
    /// The user who has shared it, on the asking host.
    pub(crate) uid: u32,
    /// The copies on other hosts.
    pub(crate) replicas: usize,
    pub(crate) files: usize,
    /// In milliseconds since 1970. It grows with each version of a name.
    pub(crate) created: u64,
    /// It does not shrink with later versions, so that a name never goes back by itself.
    pub(crate) expires: u64,
}

/// The user who has first used a name. Of two, the lesser has it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) since: u64,
    pub(crate) host: PublicKey,
    pub(crate) uid: u32,
    pub(crate) host_name: String,
}

impl Owner {
    pub(crate) fn describe(&self) -> String {
        printable(&format!("user {} on {}", self.uid, self.host_name))
    }
}

impl Share {
    /// Whether it is a later version of the same name, or the same user's renewal of a public share without one.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        let what = |it: &Self| (it.owner.host, it.uid, it.address, it.is_secret);
        self.name == earlier.name
            && (self.name.is_some() || !self.is_secret && what(self) == what(earlier))
    }

    /// Keeps a secret share for its owner, who counts only on their own host. `here` is this one.
    pub(crate) fn confidential(self, here: PublicKey) -> Confidential<Self> {
        let audience = match (self.is_secret, self.owner.host == here) {
            (false, _) => Audience::Everybody,
            (true, true) => Audience::Users(vec![self.owner.uid]),
            (true, false) => Audience::OPERATORS,
        };
        Confidential::new(self, audience)
    }

    /// The pin that keeps it. Nothing else of a pin can be asked for without a role.
    pub(crate) fn spec(self) -> Spec {
        let name = self.name.iter().map(|name| name.url().into());
        Spec {
            names: name.chain([self.address.to_string()]).collect(),
            is_pin: true,
            hosts: Selector {
                count: Some(1 + self.replicas.min(MAX_REPLICAS)),
                ..Selector::default()
            },
            created: self.created,
            share: Some(Box::new(self)),
            ..Spec::default()
        }
    }
}

/// All shares whose time has not come, the newest first, even those that their name no longer keeps.
pub(crate) fn unexpired(record: &Record, unix_ms: u64) -> Vec<(&Arc<Entry>, Share)> {
    let own = record.starting_with(SHARE_PREFIX);
    let own = own.filter(|entry| entry.body.parent().is_none());
    let mut all: Vec<_> = own
        .filter_map(|entry| Some((entry, entry.value::<Share>()?)))
        .filter(|(_, share)| unix_ms < share.expires && share.address.key.is_none())
        .collect();
    all.sort_by_key(|(_, share)| std::cmp::Reverse(share.created));
    all
}

/// The shares in effect, the newest first. One whose user has lost a race for its name has none.
pub(crate) fn in_effect(record: &Record, unix_ms: u64) -> Vec<(&Arc<Entry>, Share)> {
    let mut all = unexpired(record, unix_ms);
    let mut names = BTreeMap::<Name, (Owner, usize)>::new();
    for (_, share) in &all {
        if let Some(name) = share.name.clone() {
            let (owner, _) = names
                .entry(name)
                .or_insert_with(|| (share.owner.clone(), 0));
            *owner = share.owner.clone().min(owner.clone());
        }
    }
    all.retain_mut(|(_, share)| {
        match share.name.as_ref().and_then(|name| names.get_mut(name)) {
            Some((owner, count)) if *owner == share.owner => {
                *count += 1;
                return *count <= KEPT_VERSIONS;
            }
            Some(_) | None => share.name = None,
        }
        true
    });
    all
}

/// Fails if an operator has blocked the share's name or address, with or without a last `/`.
pub(crate) fn check_blocks(policy: &Policy, share: &Share) -> Result<(), Blocked> {
    if !policy.has_blocks() {
        return Ok(());
    }
    let address = Address {
        is_folder: false,
        ..share.address
    };
    let urls = share.name.iter().map(Name::url).chain([address.url()]);
    let mut urls = urls.flat_map(|url| format!("{url}/").parse().into_iter().chain([url]));
    urls.try_for_each(|url| policy.check_url(&url))
}

pub(crate) fn describe(entry: &Entry) -> String {
    match entry.value::<Share>() {
        None => "ended a share".to_owned(),
        Some(Share {
            is_secret: true, ..
        }) => "shared something under a secret address".to_owned(),
        Some(Share {
            name: Some(name),
            address,
            ..
        }) => format!("moved the name {name} to {address}"),
        Some(Share { address, .. }) => format!("shared {address}"),
    }
}

#[cfg(test)]
mod tests {
    use dfnode_record::{Draft, SecretKey, Signer as _, shares_of};

    use super::*;

    const HOST: SecretKey = SecretKey::from_bytes([1; 32]);

    /// The shares in effect at the time 50, of versions `(since, created, expires)` of one name.
    fn outcome(versions: &[(u64, u64, u64)]) -> Vec<(u64, bool)> {
        let (mut record, host) = (Record::new([].into()), HOST.public());
        for (slot, (since, created, expires)) in versions.iter().enumerate() {
            let value = format!(
                r#"{{"id":{slot},"address":"dfnode://blake3/{}/","is_secret":false,"name":"a/b","owner":{{"since":{since},"host":"{host}","uid":7,"host_name":"h"}},"uid":7,"replicas":2,"files":1,"created":{created},"expires":{expires}}}"#,
                "ab".repeat(32)
            );
            let draft = Draft {
                key: format!("{}{slot}", shares_of(&host)),
                value: Some(value),
                until: Some(99),
                ..Draft::default()
            };
            assert_eq!(record.apply(0, vec![draft.sign(&HOST)]).refused, []);
        }
        let all = in_effect(&record, 50).into_iter();
        all.map(|(_, it)| (it.created, it.name.is_some())).collect()
    }

    #[test]
    fn a_name_keeps_its_newest_versions() {
        let kept = outcome(&[(1, 4, 60), (1, 1, 60), (1, 2, 60), (1, 3, 60)]);
        assert_eq!(kept, [(4, true), (3, true), (2, true)]);
    }

    #[test]
    fn the_earlier_owner_has_a_name_until_it_expires() {
        assert_eq!(outcome(&[(1, 1, 60), (2, 2, 60)]), [(2, false), (1, true)]);
        assert_eq!(outcome(&[(1, 1, 50), (2, 2, 60)]), [(2, true)]);
    }
}
