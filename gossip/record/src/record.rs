//! The entries of one node, and the rule for which are valid.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::budget::BudgetCategory;
use crate::entry::{Entry, first_word};
use crate::keys::PublicKey;
use crate::roles::{GRANT_PREFIX, Grant, Role, is_for_preheaters, shares_of};

/// The limit on the entries that are set aside for one reason, by [`Entry::size`].
const MAX_ASIDE_BYTES: usize = 96 * 1024 * 1024;
/// The limit on the entries of a page. Escaped as JSON, they fit a member's reply.
const MAX_PAGE_BYTES: usize = 120 * 1024;
/// The number of parts that are compared between two records.
const BUCKETS: usize = 256;

/// A hash of all valid entries.
pub type Hash = [u8; 16];

/// The newest valid entry of each key.
#[derive(Debug, Clone)]
pub struct Record {
    admins: BTreeSet<PublicKey>,
    entries: BTreeMap<String, StoredEntry>,
    /// Entries that were valid and may be again, with why they are not. They have no effect, and are not replicated.
    aside: BTreeMap<String, (Arc<Entry>, Refusal)>,
    /// For each bucket, the XOR of its entries' hashes.
    digest: Vec<u64>,
    /// The size of the entries under each budget.
    bytes: [usize; BudgetCategory::ALL.len()],
    /// The span of time in which no entry lapses or returns, so that `expire` has nothing to do.
    steady: Range<u64>,
}

#[derive(Debug, Clone)]
struct StoredEntry {
    entry: Arc<Entry>,
    hash: u64,
    bucket: usize,
}

/// Why an entry is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Refusal {
    /// It exceeds a limit.
    #[error("the entry is too long or malformed")]
    Malformed,
    /// Its author did not sign it.
    #[error("the signature is wrong")]
    Forged,
    /// Its author has no sufficient role, or had none at its time.
    #[error("the key lacks the role")]
    NoRole,
    /// Its author's key is revoked.
    #[error("the key is revoked")]
    Revoked,
    /// No valid entry delegates it to its author.
    #[error("the entry belongs to nothing that its author may write")]
    Orphan,
    /// It has expired, or the record has it or a newer one.
    #[error("the entry is outdated")]
    Outdated,
    /// The entries with earlier keys take all the capacity of its budget.
    #[error("the cluster's record has too many entries of this kind")]
    Full,
}

/// The outcome of [`Record::apply`].
#[derive(Debug, Default)]
pub struct Applied {
    /// The entries that are new.
    pub accepted: Vec<Arc<Entry>>,
    /// The others.
    pub refused: Vec<(Arc<Entry>, Refusal)>,
}

/// Asks for the entries of the buckets that differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    digest: Vec<u64>,
    /// The last key of the previous page.
    after: Option<String>,
}

/// The reply to a [`PullRequest`], in the order of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullReply {
    /// The entries.
    pub entries: Vec<Arc<Entry>>,
    pub(crate) has_more: bool,
    /// The sender's hash.
    pub(crate) hash: Hash,
}

impl Record {
    /// Creates an empty record. Without `admins`, every key that is not revoked may write.
    pub fn new(admins: BTreeSet<PublicKey>) -> Self {
        Self {
            admins,
            entries: BTreeMap::new(),
            aside: BTreeMap::new(),
            digest: vec![0; BUCKETS],
            bytes: [0; BudgetCategory::ALL.len()],
            steady: 0..u64::MAX,
        }
    }

    /// Adds entries that this node has verified before, as [`Self::stored`] listed them.
    pub fn restore(&mut self, unix_ms: u64, entries: Vec<Arc<Entry>>) {
        self.review(unix_ms, entries);
    }

    /// Like [`Self::restore`], for the entries of a damaged file.
    pub fn recover(&mut self, unix_ms: u64, mut entries: Vec<Arc<Entry>>) {
        entries.retain(|entry| entry.is_well_formed() && entry.is_genuine());
        self.review(unix_ms, entries);
    }

    /// All entries that a node must keep on disk.
    pub fn stored(&self) -> impl Iterator<Item = &Arc<Entry>> {
        let aside = self.aside.values().map(|(entry, _)| entry);
        self.starting_with("").chain(aside)
    }

    /// The keys of the admins.
    pub const fn admins(&self) -> &BTreeSet<PublicKey> {
        &self.admins
    }

    /// Replaces the admins, which may make entries dormant or valid again.
    pub fn set_admins(&mut self, unix_ms: u64, admins: BTreeSet<PublicKey>) {
        if std::mem::replace(&mut self.admins, admins) != self.admins {
            self.review(unix_ms, Vec::new());
        }
    }

    /// Sets aside the entries whose time is over, and brings them back if the clock goes back. Returns whether there may
    /// have been any.
    pub fn expire(&mut self, unix_ms: u64) -> bool {
        let is_due = !self.steady.contains(&unix_ms);
        if is_due {
            self.review(unix_ms, Vec::new());
        }
        is_due
    }

    /// Forgets those of the [lapsed](Self::lapsed) entries that `is_over` confirms, with their children.
    pub fn forget(&mut self, unix_ms: u64, is_over: impl Fn(&Entry) -> bool) {
        let before = self.aside.len();
        self.aside
            .retain(|_, (entry, why)| *why != Refusal::Outdated || !is_over(entry));
        if self.aside.len() < before {
            self.review(unix_ms, Vec::new());
        }
    }

    /// The bytes that the entries of a budget take.
    pub const fn used(&self, budget: BudgetCategory) -> usize {
        self.bytes[budget as usize]
    }

    /// Checks that this host may write `entries`. What exists can always be changed or ended.
    ///
    /// # Errors
    /// With the budget whose limit they would exceed.
    pub fn check_room(&self, entries: &[Arc<Entry>]) -> Result<(), BudgetCategory> {
        let mut bytes = self.bytes;
        for entry in entries.iter().filter(|entry| entry.body.value.is_some()) {
            let (key, budget) = (&entry.body.key, BudgetCategory::of(&entry.body.key));
            if self.get(key).is_none_or(|old| old.body.value.is_none()) {
                bytes[budget as usize] += entry.size();
                if bytes[budget as usize] > budget.limit() {
                    return Err(budget);
                }
            }
        }
        Ok(())
    }

    /// Takes those of `entries` that are genuine, allowed and newer.
    pub fn apply(&mut self, unix_ms: u64, mut entries: Vec<Arc<Entry>>) -> Applied {
        entries.sort_by(|one, other| one.body.key.cmp(&other.body.key));
        let (mut applied, mut needs_review) = (Applied::default(), false);
        for entry in entries {
            if let Err(refusal) = self.check(unix_ms, &entry) {
                applied.refused.push((entry, refusal));
                continue;
            }
            let key = &entry.body.key;
            let delegate = self.get(key).and_then(|old| delegate_of(old));
            needs_review |= is_grant(key)
                || delegate.is_some() && delegate != delegate_of(&entry)
                || self.aside.contains_key(key)
                || self.is_full(key);
            self.insert(Arc::clone(&entry));
            needs_review |= self.is_full(key);
            applied.accepted.push(entry);
        }
        if needs_review {
            self.review(unix_ms, Vec::new());
            let is_surplus = |entry: &mut Arc<Entry>| {
                matches!(self.aside.get(&entry.body.key), Some((_, Refusal::Full)))
            };
            let surplus = applied.accepted.extract_if(.., is_surplus);
            applied
                .refused
                .extend(surplus.map(|it| (it, Refusal::Full)));
        }
        applied
    }

    /// The entry of a key, which may be a deletion.
    pub fn get(&self, key: &str) -> Option<&Arc<Entry>> {
        self.entries.get(key).map(|held| &held.entry)
    }

    /// The entries whose keys begin with `prefix`, in order.
    pub fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<Entry>> {
        let later = self
            .entries
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        later
            .take_while(move |(key, _)| key.starts_with(prefix))
            .map(|(_, held)| &held.entry)
    }

    /// The entries that an admin can sign again, to make them valid.
    pub fn dormant(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.aside_for(Refusal::NoRole)
    }

    /// The entries whose time is over by this host's clock, which may be wrong.
    pub fn lapsed(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.aside_for(Refusal::Outdated)
    }

    /// The newest stored entry of a key, whether it is valid or not.
    pub fn newest(&self, key: &str) -> Option<&Arc<Entry>> {
        let aside = self.aside.get(key).map(|(entry, _)| entry);
        aside.or_else(|| self.get(key))
    }

    /// The number for the next entry of a key.
    pub fn next_number(&self, unix_ms: u64, key: &str) -> u64 {
        self.newest(key)
            .map_or(unix_ms, |entry| unix_ms.max(entry.body.number + 1))
    }

    /// The grant of a key, even if it has ended.
    pub fn grant_of(&self, holder: &PublicKey) -> Option<Grant> {
        self.get(&Grant::key(holder))?.value()
    }

    /// The role of a key at a time.
    pub fn role_of(&self, unix_ms: u64, holder: &PublicKey) -> Option<Role> {
        if self.admins.contains(holder) {
            return Some(Role::Admin);
        }
        self.grant_of(holder)?.role_at(unix_ms)
    }

    /// Equal records have equal hashes.
    pub fn hash(&self) -> Hash {
        let bytes: Vec<u8> = self
            .digest
            .iter()
            .flat_map(|word| word.to_le_bytes())
            .collect();
        let hash = blake3::hash(&bytes);
        std::array::from_fn(|index| hash.as_bytes()[index])
    }

    /// The request for what another record has after this key.
    pub fn pull(&self, after: Option<String>) -> PullRequest {
        let digest = self.digest.clone();
        PullRequest { digest, after }
    }

    /// Answers a member's request.
    pub fn page(&self, pull: &PullRequest) -> PullReply {
        let start = pull
            .after
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let differs =
            |held: &&StoredEntry| pull.digest.get(held.bucket) != Some(&self.digest[held.bucket]);
        let later = self.entries.range::<str, _>((start, Bound::Unbounded));
        let mut later = later.map(|(_, held)| held).filter(differs).peekable();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while let Some(held) = later.next_if(|held| bytes + held.entry.size() <= MAX_PAGE_BYTES) {
            bytes += held.entry.size();
            entries.push(Arc::clone(&held.entry));
        }
        PullReply {
            entries,
            has_more: later.peek().is_some(),
            hash: self.hash(),
        }
    }

    fn aside_for(&self, reason: Refusal) -> impl Iterator<Item = &Arc<Entry>> {
        let aside = self.aside.values();
        aside.filter_map(move |(entry, why)| (*why == reason).then_some(entry))
    }

    fn is_full(&self, key: &str) -> bool {
        let budget = BudgetCategory::of(key);
        self.used(budget) >= budget.capacity()
    }

    fn check(&self, unix_ms: u64, entry: &Entry) -> Result<(), Refusal> {
        if !entry.is_well_formed() {
            return Err(Refusal::Malformed);
        }
        let key = &entry.body.key;
        let old = self.entries.get(key);
        if old.is_some_and(|old| {
            (old.entry.body.number, old.hash) >= (entry.body.number, entry.hash())
        }) {
            return Err(Refusal::Outdated);
        }
        // This comes first, so that no refusal blames a key for what it did not sign.
        if !entry.is_genuine() {
            return Err(Refusal::Forged);
        }
        self.judge(unix_ms, entry)
    }

    /// The rule. It depends only on the admins and on entries whose keys sort earlier.
    fn judge(&self, unix_ms: u64, entry: &Entry) -> Result<(), Refusal> {
        let Entry { body, author, .. } = entry;
        if body.until.is_some_and(|until| until <= unix_ms) {
            return Err(Refusal::Outdated);
        }
        if let Some(parent) = body.parent() {
            let delegate = self.get(parent).and_then(|parent| delegate_of(parent));
            let is_delegated = delegate == Some(*author) && !is_grant(parent);
            return is_delegated.then_some(()).ok_or(Refusal::Orphan);
        }
        let is_open = self.admins.is_empty();
        if self.admins.contains(author) || is_grant(&body.key) && is_open {
            return Ok(());
        }
        if is_grant(&body.key) {
            return Err(Refusal::NoRole);
        }
        match self.grant_of(author) {
            Some(grant) if grant.is_revoked => Err(Refusal::Revoked),
            Some(grant) if grant.role_at(body.number) == Some(Role::Operator) => Ok(()),
            Some(grant)
                if grant.role_at(body.number) == Some(Role::Preheater)
                    && body.until.is_some()
                    && is_for_preheaters(&body.key, entry.value()) =>
            {
                Ok(())
            }
            None if is_open => Ok(()),
            _ if body.until.is_some() && body.key.starts_with(&shares_of(author)) => Ok(()),
            Some(_) | None => Err(Refusal::NoRole),
        }
    }

    fn insert(&mut self, entry: Arc<Entry>) {
        let key = entry.body.key.clone();
        let bucket = usize::from(first_word(&blake3::hash(key.as_bytes())).to_le_bytes()[0]);
        let (hash, bytes) = (
            entry.hash(),
            &mut self.bytes[BudgetCategory::of(&key) as usize],
        );
        self.steady.end = self.steady.end.min(entry.body.until.unwrap_or(u64::MAX));
        self.digest[bucket] ^= hash;
        *bytes += entry.size();
        if let Some(old) = self.entries.insert(
            key,
            StoredEntry {
                entry,
                hash,
                bucket,
            },
        ) {
            self.digest[bucket] ^= old.hash;
            *bytes -= old.entry.size();
        }
    }

    /// Judges all entries again, and `candidates` with them.
    fn review(&mut self, unix_ms: u64, mut candidates: Vec<Arc<Entry>>) {
        candidates.extend(self.stored().cloned());
        let rank = |entry: &Entry| Reverse((entry.body.number, entry.hash()));
        candidates.sort_by(|a, b| {
            a.body
                .key
                .cmp(&b.body.key)
                .then_with(|| rank(a).cmp(&rank(b)))
        });
        *self = Self::new(std::mem::take(&mut self.admins));
        let mut aside_bytes = BTreeMap::<Refusal, usize>::new();
        for entry in candidates {
            let key = &entry.body.key;
            if self.entries.contains_key(key) {
                continue;
            }
            let why = match self.judge(unix_ms, &entry) {
                // Only earlier keys count, so all hosts leave out the same entries.
                Ok(()) if self.is_full(key) => Some(Refusal::Full),
                Ok(()) => {
                    self.insert(entry);
                    continue;
                }
                Err(Refusal::Orphan) => {
                    let parent = entry.body.parent().and_then(|it| self.aside.get(it));
                    parent.map(|(_, why)| *why)
                }
                Err(why @ (Refusal::NoRole | Refusal::Outdated)) => Some(why),
                Err(_) => None,
            };
            let Some(why) = why.filter(|_| !self.aside.contains_key(key)) else {
                continue;
            };
            let bytes = aside_bytes.entry(why).or_default();
            if *bytes < MAX_ASIDE_BYTES {
                *bytes += entry.size();
                match entry.body.until.unwrap_or(u64::MAX) {
                    until if until <= unix_ms => self.steady.start = self.steady.start.max(until),
                    until => self.steady.end = self.steady.end.min(until),
                }
                self.aside.insert(key.clone(), (entry, why));
            }
        }
    }
}

fn is_grant(key: &str) -> bool {
    key.starts_with(GRANT_PREFIX)
}

fn delegate_of(entry: &Entry) -> Option<PublicKey> {
    entry.body.delegate.filter(|_| entry.body.value.is_some())
}
