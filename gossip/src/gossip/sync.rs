//! Push/pull anti-entropy: repairs missed events and membership updates, and implements joining.
//!
//! The initiator calls [`sync_open`](Gossip::sync_open), the acceptor [`sync_answer`](Gossip::sync_answer), the
//! initiator [`sync_finish`](Gossip::sync_finish) and the acceptor [`sync_close`](Gossip::sync_close). Each call takes
//! the message returned by the previous one.
//!
//! Only buckets whose hashes differ are sent. The acceptor gossips what it learns, because that is new to the cluster.
//! The initiator does not.

use super::Gossip;
use crate::roster::bucket;
use crate::wire::{
    BucketSet, MemberState, Payload, PayloadBuilder, Record, SyncFinish, SyncRequest, SyncResponse,
    split_aged_items, split_records,
};
use crate::{Member, Now, PeerId, Violation};

impl Gossip {
    /// Returns the initiator's first push/pull message.
    #[expect(unused_variables, reason = "every input method takes the time")]
    pub fn sync_open(&mut self, now: Now) -> Vec<u8> {
        let open = SyncRequest {
            me: self.me().clone(),
            members: self.roster.digest_with(self.me()),
            events: *self.slots.digest(),
        };
        open.to_bytes()
    }

    /// Returns a 16-byte hash of our state. Members with equal hashes have nothing to exchange.
    ///
    /// The hash fits in a datagram, so idle members can compare state without connecting.
    pub fn state_hash(&self) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new();
        for hash in self
            .roster
            .digest_with(self.me())
            .iter()
            .chain(self.slots.digest())
        {
            hasher.update(&hash.to_le_bytes());
        }
        let mut state_hash = [0; 16];
        state_hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        state_hash
    }

    /// Records that a member's state hash equals ours, which makes a push/pull unnecessary.
    pub fn state_hash_matched(&mut self, from: PeerId) {
        self.schedule.in_contact_with(from);
    }

    /// The name of [`Self::state_hash`] in the first release.
    pub fn glance(&self) -> [u8; 16] {
        self.state_hash()
    }

    /// The name of [`Self::state_hash_matched`] in the first release.
    pub fn saw_the_same(&mut self, from: PeerId) {
        self.state_hash_matched(from);
    }

    /// Answers a push/pull that `from` opened.
    ///
    /// # Errors
    ///
    /// If the message is invalid. Nothing changes in that case.
    pub fn sync_answer(
        &mut self,
        now: Now,
        from: PeerId,
        open: &[u8],
    ) -> Result<Vec<u8>, Violation> {
        let open = SyncRequest::read(open)?;
        self.check_partner(from, &open.me)?;
        let members_differ =
            BucketSet::differing(&self.roster.digest_with(self.me()), &open.members);
        let events_differ = BucketSet::differing(self.slots.digest(), &open.events);
        let load = self.load(now, members_differ, events_differ);
        self.schedule.in_contact_with(from);
        self.swim.apply(now, vec![alive(open.me)], true);
        self.settle(now);
        let answer = SyncResponse {
            me: self.me().clone(),
            members_differ,
            events_differ,
            load,
        };
        Ok(answer.to_bytes())
    }

    /// Applies the response from `from` and returns the final message.
    ///
    /// # Errors
    ///
    /// If the response is invalid. Its valid parts are still applied.
    pub fn sync_finish(
        &mut self,
        now: Now,
        from: PeerId,
        answer: &[u8],
    ) -> Result<Vec<u8>, Violation> {
        let answer = SyncResponse::read(answer)?;
        self.check_partner(from, &answer.me)?;
        let load = self.load(now, answer.members_differ, answer.events_differ);
        self.apply_payload(now, answer.me, &answer.load, false)?;
        // If the response declared us dead, this carries our renewed record.
        let last = SyncFinish {
            me: self.me().clone(),
            load,
        };
        Ok(last.to_bytes())
    }

    /// Applies the final message from `from`.
    ///
    /// # Errors
    ///
    /// If the message is invalid. Its valid parts are still applied.
    pub fn sync_close(&mut self, now: Now, from: PeerId, last: &[u8]) -> Result<(), Violation> {
        let last = SyncFinish::read(last)?;
        self.check_partner(from, &last.me)?;
        self.apply_payload(now, last.me, &last.load, true)
    }

    fn check_partner(&self, from: PeerId, partner: &Member) -> Result<(), Violation> {
        if partner.peer == from && from != self.me().peer {
            Ok(())
        } else {
            Err(Violation::SenderMismatch)
        }
    }

    /// Packs our contents of the buckets that differ.
    fn load(&self, now: Now, members_differ: BucketSet, events_differ: BucketSet) -> Payload {
        let mut packer = PayloadBuilder::default();
        let is_due = |record: &Record| members_differ.contains(bucket(&record.member.peer));
        self.swim
            .known()
            .filter(is_due)
            .for_each(|record| packer.add_member(&record));
        for (age, raw) in self.slots.in_buckets(now, events_differ) {
            packer.add_item(age, raw);
        }
        packer.finish()
    }

    fn apply_payload(
        &mut self,
        now: Now,
        partner: Member,
        load: &Payload,
        relay: bool,
    ) -> Result<(), Violation> {
        let from = partner.peer;
        let learnt = self.learnt;
        let mut verdict = Ok(());
        let mut records = vec![alive(partner)];
        for record in split_records(&load.members) {
            let taken = record.map(|record| records.push(record));
            verdict = verdict.and(taken);
        }
        self.schedule.in_contact_with(from);
        self.swim.apply(now, records, relay);
        self.settle(now);
        for aged in split_aged_items(&load.items) {
            let taken = aged.and_then(|aged| self.apply_item(now, aged.item, aged.age, relay));
            verdict = verdict.and(taken);
        }
        self.schedule
            .done(now, from, load.more, self.learnt != learnt);
        self.settle(now);
        verdict
    }
}

fn alive(member: Member) -> Record {
    Record {
        member,
        incarnation: 0,
        state: MemberState::Alive,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Unsigned;
    use crate::{Config, EventKind, Labels, Subject};

    /// Number of origins and of events per origin: about 5 MB in total.
    const ORIGINS: u8 = 40;
    const EACH: u32 = 1000;

    fn node(number: u8) -> Gossip {
        let me = Member {
            peer: PeerId::from_bytes([number; 32]),
            addrs: vec!["10.0.0.1:65000".parse().unwrap()],
            generation: 1000,
            labels: Labels::default(),
        };
        Gossip::new(
            Config::default(),
            me,
            u64::from(number),
            Now::from_micros(0),
        )
    }

    #[test]
    fn large_state_syncs_in_a_few_rounds() {
        let now = Now::from_micros(1);
        let (mut knows, mut late) = (node(1), node(2));
        for origin in 100..100 + ORIGINS {
            for number in 0..EACH {
                let write = Unsigned {
                    origin: PeerId::from_bytes([origin; 32]),
                    subject: Subject::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes()),
                    kind: EventKind::Progress.into(),
                    clock: 2000,
                    content: Some(bytes::Bytes::from_static(&[7; 60])),
                };
                knows
                    .slots
                    .write(now, write.finish(), std::time::Duration::ZERO);
            }
        }
        let all = knows.slots.len();
        let mut rounds = 0;
        while late.slots.digest() != knows.slots.digest() {
            rounds += 1;
            assert!(
                rounds <= 4,
                "{} of {all} after {rounds} rounds",
                late.slots.len()
            );
            let open = late.sync_open(now);
            let answer = knows
                .sync_answer(now, PeerId::from_bytes([2; 32]), &open)
                .unwrap();
            assert!(answer.len() <= crate::MAX_SYNC_BYTES);
            let last = late
                .sync_finish(now, PeerId::from_bytes([1; 32]), &answer)
                .unwrap();
            knows
                .sync_close(now, PeerId::from_bytes([2; 32]), &last)
                .unwrap();
        }
        assert!(rounds > 1, "{all} items fit into one message");
    }
}
