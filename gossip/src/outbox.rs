//! Holds local writes while they wait for a signature, the coalescing delay and the rate limit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::slots::Key;
use crate::wire::Unsigned;
use crate::{Config, Now, SignRequestId};

/// Maximum number of writes waiting for a signature.
const MAX_UNSIGNED: usize = 256;

#[derive(Debug)]
pub(crate) struct Outbox {
    unsigned: BTreeMap<SignRequestId, Unsigned>,
    requests: u64,
    /// Slots to gossip, each with its earliest send time.
    pending: BTreeMap<Key, Now>,
    by_due: BTreeSet<(Now, Key)>,
    coalesce: Duration,
    rate: TokenBucket,
}

impl Outbox {
    pub(crate) fn new(config: &Config, now: Now) -> Self {
        Self {
            unsigned: BTreeMap::new(),
            requests: 0,
            pending: BTreeMap::new(),
            by_due: BTreeSet::new(),
            coalesce: config.coalesce,
            rate: TokenBucket::new(config.publish_per_second, config.publish_burst, now),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.unsigned.len() + self.pending.len()
    }

    pub(crate) fn takes_unsigned(&self) -> bool {
        self.unsigned.len() < MAX_UNSIGNED
    }

    pub(crate) fn await_signature(&mut self, write: Unsigned) -> SignRequestId {
        let request = SignRequestId(self.requests);
        self.requests += 1;
        self.unsigned.insert(request, write);
        request
    }

    pub(crate) fn take_unsigned(&mut self, request: SignRequestId) -> Option<Unsigned> {
        self.unsigned.remove(&request)
    }

    /// Drops the writes of a slot that still wait for their signature.
    pub(crate) fn forget_unsigned(&mut self, key: &Key) {
        self.unsigned.retain(|_, write| Key::of(write) != *key);
    }

    /// Queues a slot. An already queued slot keeps its position and is sent with its newest content.
    pub(crate) fn add(&mut self, now: Now, key: Key) {
        if !self.pending.contains_key(&key) {
            let due = now + self.coalesce;
            self.by_due.insert((due, key));
            self.pending.insert(key, due);
        }
    }

    /// The next slot that may be spread now.
    pub(crate) fn pop_due(&mut self, now: Now) -> Option<Key> {
        let (due, _) = self.by_due.first()?;
        if *due > now || !self.rate.take(now) {
            return None;
        }
        let (_, key) = self.by_due.pop_first()?;
        self.pending.remove(&key);
        Some(key)
    }

    /// Drops the queued slots. Called when no other member is left.
    pub(crate) fn clear(&mut self) {
        self.pending.clear();
        self.by_due.clear();
    }

    pub(crate) fn poll_timeout(&self) -> Option<Now> {
        let (due, _) = self.by_due.first()?;
        Some((*due).max(self.rate.ready()))
    }
}

/// A token bucket, kept as the moment at which it will be full again.
#[derive(Debug)]
struct TokenBucket {
    per_token: Duration,
    /// How far in the future `full` may be for a token to be available.
    slack: Duration,
    full: Now,
}

impl TokenBucket {
    fn new(per_second: u32, burst: u32, now: Now) -> Self {
        let per_token = Duration::from_secs(1) / per_second.max(1);
        let slack = per_token * burst.saturating_sub(1);
        Self {
            per_token,
            slack,
            full: now,
        }
    }

    fn take(&mut self, now: Now) -> bool {
        if self.full > now + self.slack {
            return false;
        }
        self.full = self.full.max(now) + self.per_token;
        true
    }

    /// When the next token can be taken.
    fn ready(&self) -> Now {
        let slack = u64::try_from(self.slack.as_micros()).unwrap_or(u64::MAX);
        Now::from_micros(self.full.as_micros().saturating_sub(slack))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_applies_after_a_burst() {
        let mut now = Now::from_micros(0);
        let mut rate = TokenBucket::new(5, 20, now);
        let burst = (0..100).filter(|_| rate.take(now)).count();
        assert_eq!(burst, 20);
        let mut taken = 0;
        for _ in 0..10_000 {
            now = now + Duration::from_millis(1);
            taken += u32::from(rate.take(now));
        }
        assert_eq!(taken, 50);
        assert!(!rate.take(now) || rate.ready() > now);
        assert!(rate.take(rate.ready()));
    }
}
