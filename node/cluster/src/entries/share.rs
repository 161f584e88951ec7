//! A share's entry in the record, and the rule for which shares are in effect.
//!
//! The entry of a named share lasts 90 days longer than the share. A name's owner is the user with the earliest claim
//! among these entries, and that user's three newest unexpired versions are in effect. The host signs a version even if
//! an operator has moved the name, because an entry that an admin signs again would lose its children. It adds the
//! operator's key as `moved_by`, which release 0.2.0 ignores, and `access revoke --discard` signs an end for each such
//! version. Before a node resolves a name, it pulls the record from the host of the newest version that it knows, for
//! at most a second.
//!
//! A version has the name of an image only if root owns that name, and root or an operator has published the version.
//! Every host checks that itself, because releases up to 0.5.0 let any user publish under any free name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dfnode_api::names::{Audience, Confidential};
use dfnode_api::policy::{Blocked, Policy};
use dfnode_record::{Entry, PublicKey, Record, SHARE_PREFIX, UnsignedEntry, shares_of};
use dfnode_source::share::{DigestAddress, Name, Target, VersionLabel};
use serde::{Deserialize, Serialize};
use url::Url;

use super::job::{HostSelector, Spec};
use crate::error::printable;

/// The limit on the copies that a user may ask for. An operator can pin a share on more hosts.
pub const MAX_REPLICAS: usize = 32;
/// How many versions a name keeps at most.
pub const KEPT_VERSIONS: usize = 3;
/// The longest time for which a share lasts.
pub(crate) const MAX_TTL: Duration = Duration::from_hours(3650 * 24);
/// How long a name stays its owner's after its last version has expired.
const RESERVED_MS: u64 = 90 * 24 * 3_600_000;
/// Is added to the time of a claim that most hosts have not witnessed, so that every release prefers one that they have.
pub(crate) const UNWITNESSED: u64 = 1 << 52;
const ENDED: &str = "ended a share";

/// One version of a file or folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Share {
    /// Its id among the jobs.
    pub(crate) id: u32,
    /// Without its key.
    pub(crate) address: DigestAddress,
    pub(crate) is_secret: bool,
    pub(crate) name: Option<Name>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<VersionLabel>,
    pub(crate) owner: NameOwner,
    /// Whoever has the secret of this key acts for the owner, on any host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner_key: Option<PublicKey>,
    /// The user who has shared it, on the asking host.
    pub(crate) uid: u32,
    /// The key with which an operator has moved another user's name. The host signs the entry, and vouches for this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) moved_by: Option<PublicKey>,
    /// The copies on other hosts.
    pub(crate) replicas: usize,
    /// How many versions its name keeps once this one is acknowledged, if its user has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep: Option<usize>,
    pub(crate) files: usize,
    /// In milliseconds since 1970. It grows with each version of a name.
    pub(crate) created: u64,
    /// It does not shrink with later versions, so that a name never goes back by itself.
    pub(crate) expires: u64,
}

/// The user who first used a name. If two users claim it, the one that sorts first owns it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct NameOwner {
    /// When the user claimed it, perhaps plus [`UNWITNESSED`].
    pub(crate) since: u64,
    pub(crate) host: PublicKey,
    pub(crate) uid: u32,
    pub(crate) host_name: String,
}

impl NameOwner {
    /// Whether both are one user. A host that has lost its record claims a name again, with a later time.
    pub(crate) fn is(&self, other: &Self) -> bool {
        (self.host, self.uid) == (other.host, other.uid)
    }

    pub(crate) fn describe(&self) -> String {
        printable(&format!("user {} on {}", self.uid, self.host_name))
    }
}

impl Share {
    /// Whether it has the name of an image.
    pub(crate) fn is_image(&self) -> bool {
        self.name.as_ref().is_some_and(|it| it.image().is_some())
    }

    /// Whether root owns its name, and root or an operator has published it.
    const fn may_be_image(&self) -> bool {
        self.owner.uid == 0 && (self.uid == 0 || self.moved_by.is_some())
    }

    /// The time until which its entry is needed: that of an expired version reserves the name.
    pub(crate) const fn until(&self) -> u64 {
        match self.name {
            Some(_) => self.expires.saturating_add(RESERVED_MS),
            None => self.expires,
        }
    }

    /// The draft that ends it. Its number outranks this share's `entry`, but no later share under the same key.
    pub(crate) fn end(&self, entry: &Entry) -> UnsignedEntry {
        UnsignedEntry {
            key: entry.body.key.clone(),
            number: entry.body.number + 1,
            until: entry.body.until.map(|until| until.max(self.until())),
            ..UnsignedEntry::default()
        }
    }

    /// Whether it is a later version of the same name, or the same user's renewal of a public share without one.
    pub(crate) fn follows(&self, earlier: &Self) -> bool {
        let what = |it: &Self| (it.owner.host, it.uid, it.address, it.is_secret);
        self.name == earlier.name
            && (self.name.is_some() || !self.is_secret && what(self) == what(earlier))
    }

    /// Whether it has the content of an `earlier` version, and any label of it.
    pub(crate) fn repeats(&self, earlier: &Self) -> bool {
        self.address == earlier.address && (earlier.label.is_none() || self.label == earlier.label)
    }

    /// Whether `target` may mean it. The key of an address does not count.
    pub(crate) fn matches(&self, target: &Target) -> bool {
        match target {
            Target::Address(address) => self.address.digest == address.digest,
            Target::Name(name) => self.name.as_ref() == Some(name),
            Target::Labelled(name, label) => {
                let is_named = |own: &Name| own == name || own.is_of_same_repository(name);
                self.name.as_ref().is_some_and(is_named) && self.label.as_ref() == Some(label)
            }
        }
    }

    pub(crate) fn labelled_url(&self) -> Option<Url> {
        Some(self.name.as_ref()?.url_with(Some(self.label.as_ref()?)))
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
            names: name
                .chain([self.address.to_string()])
                .chain(self.labelled_url().map(String::from))
                .collect(),
            is_pin: true,
            hosts: HostSelector {
                count: Some(1 + self.replicas.min(MAX_REPLICAS)),
                ..HostSelector::default()
            },
            created: self.created,
            share: Some(Box::new(self)),
            ..Spec::default()
        }
    }
}

/// The shares among `entries`, the newest first.
pub(crate) fn among<'a>(
    entries: impl Iterator<Item = &'a Arc<Entry>>,
) -> Vec<(&'a Arc<Entry>, Share)> {
    let mut all: Vec<_> = entries
        .filter(|entry| entry.body.key.starts_with(SHARE_PREFIX) && entry.body.parent().is_none())
        .filter_map(|entry| Some((entry, entry.value::<Share>()?)))
        .filter(|(_, share)| share.address.key.is_none())
        .collect();
    all.sort_by_key(|(_, share)| std::cmp::Reverse(share.created));
    all
}

/// The shares that have not expired or that reserve a name, the newest first, even those that their name does not keep.
///
/// The entries of release 2059bc71 lapse with their shares, so only the hosts that had them know of those names.
pub(crate) fn remembered(record: &Record, unix_ms: u64) -> Vec<(&Arc<Entry>, Share)> {
    let mut all = among(record.starting_with(SHARE_PREFIX).chain(record.lapsed()));
    all.retain(|(_, share)| unix_ms < share.until());
    all
}

/// The newest version by the owner of a name. It may have expired.
pub(crate) fn claim(record: &Record, unix_ms: u64, name: &Name) -> Option<Share> {
    let mut all = remembered(record, unix_ms);
    all.retain(|(_, share)| share.name.as_ref() == Some(name));
    let has_lapsed = |entry: &Entry| record.get(&entry.body.key).is_none();
    let (_, owner) = all
        .iter()
        .map(|(entry, it)| (has_lapsed(entry), it.owner.clone()))
        .min()?;
    all.retain(|(_, it)| it.owner.is(&owner));
    // Releases up to 0.3.0 do not pass the key on to the next version.
    let owner_key = all.iter().find_map(|(_, it)| it.owner_key);
    let (_, newest) = all.into_iter().next()?;
    Some(Share {
        owner,
        owner_key,
        ..newest
    })
}

/// The newest version by another user who has claimed the name of `share`, if only their clocks say who was first.
pub(crate) fn rival(record: &Record, unix_ms: u64, share: &Share) -> Option<Share> {
    if share.owner.since < UNWITNESSED
        || claim(record, unix_ms, share.name.as_ref()?)?.owner.since < UNWITNESSED
    {
        return None;
    }
    let mut all = remembered(record, unix_ms).into_iter().map(|(_, it)| it);
    all.find(|it| it.name == share.name && unix_ms < it.expires && !it.owner.is(&share.owner))
}

/// The shares in effect, the newest first. If a share's user has lost the race for its name, or may not use that of
/// an image, the share is returned without a name.
pub(crate) fn in_effect(record: &Record, unix_ms: u64) -> Vec<(&Arc<Entry>, Share)> {
    let mut all = among(record.starting_with(SHARE_PREFIX));
    all.retain(|(_, share)| unix_ms < share.until());
    let mut names = BTreeMap::<Name, (NameOwner, usize)>::new();
    for (_, share) in &all {
        if let Some(name) = share.name.clone() {
            let (owner, _) = names
                .entry(name)
                .or_insert_with(|| (share.owner.clone(), 0));
            *owner = share.owner.clone().min(owner.clone());
        }
    }
    all.retain(|(_, share)| unix_ms < share.expires);
    all.retain_mut(|(_, share)| {
        match share.name.as_ref().and_then(|name| names.get_mut(name)) {
            Some((owner, count)) if owner.is(&share.owner) => {
                *count += 1;
                if share.is_image() && !share.may_be_image() {
                    share.name = None;
                }
                return *count <= KEPT_VERSIONS;
            }
            Some(_) | None => share.name = None,
        }
        true
    });
    all
}

/// Fails if an operator has blocked the share's name, label or address, with or without a last `/`, or its image's digest.
pub(crate) fn check_blocks(policy: &Policy, share: &Share) -> Result<(), Blocked> {
    if !policy.has_blocks() {
        return Ok(());
    }
    let label = share.label.as_ref().filter(|_| share.is_image());
    if let Some(Ok(digest)) = label.map(|it| it.digest().parse()) {
        policy.check_digest(&digest)?;
    }
    let address = DigestAddress {
        is_folder: false,
        ..share.address
    };
    let urls = share.name.iter().map(Name::url).chain([address.url()]);
    let urls = urls.chain(share.labelled_url());
    let mut urls = urls.flat_map(|url| format!("{url}/").parse().into_iter().chain([url]));
    urls.try_for_each(|url| policy.check_url(&url))
}

/// The block of the shares that a pin or preheat names, which may have ended since. A job does not say which files
/// belong to which share, so all of them must be blocked.
pub(crate) fn block_of_named(policy: &Policy, spec: &Spec) -> Option<Blocked> {
    if spec.share.is_some() || !policy.has_blocks() {
        return None;
    }
    let urls = spec.names.iter().filter_map(|name| name.parse().ok());
    let mut block = None;
    for url in urls.filter(dfnode_source::share::is_share) {
        let mut allowed = policy.check_url(&url);
        if let Ok(Target::Labelled(name, label)) = url.as_str().parse() {
            allowed = allowed.and_then(|()| policy.check_url(&name.url()));
            if let (Some(_), Ok(digest)) = (name.image(), label.digest().parse()) {
                allowed = allowed.and_then(|()| policy.check_digest(&digest));
            }
        }
        block = Some(allowed.err()?);
    }
    block
}

/// Whether a line of [`describe`] is one that any user can cause.
pub(crate) fn needs_no_role(what: &str) -> bool {
    what == ENDED || what.starts_with("shared ") || what.starts_with("moved the name ")
}

pub(crate) fn describe(entry: &Entry) -> String {
    match entry.value::<Share>() {
        None if entry.body.key.starts_with(&shares_of(&entry.author)) => ENDED.to_owned(),
        None => format!("{ENDED} of another host"),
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
    use dfnode_record::{SecretKey, Signer as _};

    use super::*;

    const HOST: SecretKey = SecretKey::from_bytes([1; 32]);

    /// The shares in effect at a time, of versions `(since, created, expires)` of one name. The last digit of `since` is
    /// the user.
    fn outcome(now: u64, versions: &[(u64, u64, u64)]) -> Vec<(u64, bool)> {
        let (mut record, host) = (Record::new([].into()), HOST.public());
        for (slot, (since, created, expires)) in versions.iter().enumerate() {
            let value = format!(
                r#"{{"id":{slot},"address":"dfnode://blake3/{}/","is_secret":false,"name":"a/b","owner":{{"since":{since},"host":"{host}","uid":{},"host_name":"h"}},"uid":7,"replicas":2,"files":1,"created":{created},"expires":{expires}}}"#,
                "ab".repeat(32),
                since % 10
            );
            let draft = UnsignedEntry {
                key: format!("{}{slot}", shares_of(&host)),
                value: Some(value),
                until: Some(99),
                ..UnsignedEntry::default()
            };
            assert_eq!(record.apply(0, vec![draft.sign(&HOST)]).refused, []);
        }
        let all = in_effect(&record, now).into_iter();
        all.map(|(_, it)| (it.created, it.name.is_some())).collect()
    }

    #[test]
    fn a_name_keeps_its_newest_versions() {
        let kept = outcome(50, &[(1, 4, 60), (1, 1, 60), (1, 2, 60), (1, 3, 60)]);
        assert_eq!(kept, [(4, true), (3, true), (2, true)]);
    }

    #[test]
    fn the_earlier_owner_keeps_a_name_90_days() {
        assert_eq!(
            outcome(50, &[(1, 1, 60), (2, 2, 60)]),
            [(2, false), (1, true)]
        );
        let lapsed = [(1, 1, 50), (2, 2, u64::MAX)];
        assert_eq!(outcome(RESERVED_MS + 49, &lapsed), [(2, false)]);
        assert_eq!(outcome(RESERVED_MS + 50, &lapsed), [(2, true)]);
    }

    #[test]
    fn a_restored_owner_still_moves_the_name() {
        assert_eq!(
            outcome(50, &[(1, 1, 60), (11, 11, 60)]),
            [(11, true), (1, true)]
        );
    }
}
