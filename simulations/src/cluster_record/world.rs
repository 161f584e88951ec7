//! Hosts that exchange gossip and the record. Links have a delay and a cost for each connection, but no rate.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Config, Gossip, Labels, Member, Now, Output, PeerId};
use dfnode_record::{
    Entry, HashHint, PullReply, PullRequest, Record, SecretKey, Signer as _, Spreader,
    UnsignedEntry,
};

use crate::event_queue::EventQueue;

const ADMIN: SecretKey = SecretKey::from_bytes([1; 32]);
const DELAY: Duration = Duration::from_millis(1);
/// A request's handshake and admission, on a busy host.
const REQUEST_TIME: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The seal, UDP and IPv4.
const PACKET_BYTES: usize = 93;
const STATE_HASH_BYTES: usize = 17;
const HANDSHAKE_BYTES: usize = 7000;
/// How long a daemon of a thousand members takes to notice changes among them.
const ROSTER_DELAY: Duration = Duration::from_millis(250);
const PATIENCE: Duration = Duration::from_mins(1);
const GOSSIP: usize = 0;
const RECORD: usize = 1;

struct Host {
    gossip: Gossip,
    record: Record,
    spreader: Spreader,
    members: Vec<PeerId>,
    is_roster_due: bool,
    wake: Option<Now>,
}

enum Event {
    Wake,
    Roster,
    Datagram(usize, Bytes),
    Sync(usize),
    Hint(usize, HashHint),
    Pull(usize, PullRequest),
    Page(usize, Option<PullReply>),
}

pub(super) struct World {
    now: Now,
    hosts: Vec<Host>,
    numbers: BTreeMap<PeerId, usize>,
    /// `None` ends a run.
    events: EventQueue<Option<(usize, Event)>>,
    /// The hosts below this number reach only each other.
    cut_off: usize,
    sent: [usize; 2],
}

fn entry(key: String, number: u64) -> Arc<Entry> {
    let value = Some(format!(
        r#"{{"rule":"https://files.example/{key}","reason":""}}"#
    ));
    UnsignedEntry {
        key,
        number,
        value,
        ..UnsignedEntry::default()
    }
    .sign(&ADMIN)
}

impl World {
    /// The hosts know each other and have one record.
    pub(super) fn new(count: usize, entries: usize, seed: u64) -> Self {
        let (now, mut record) = (Now::from_micros(1), Record::new([ADMIN.public()].into()));
        record.restore(
            0,
            (0..entries)
                .map(|number| entry(format!("block/{number}"), 1))
                .collect(),
        );
        let host = |number: usize| {
            let seed = seed << 32 | number as u64;
            let [.., high, low] = number.to_be_bytes();
            let me = Member {
                peer: PeerId::from_bytes(*blake3::hash(&seed.to_le_bytes()).as_bytes()),
                addrs: vec![([10, 1, high, low], 65_000).into()],
                generation: 1_700_000_000_000,
                labels: Labels::default(),
            };
            let mut gossip = Gossip::new(Config::default(), me, seed, now);
            let _fits = gossip.set_card(
                now,
                format!(r#"{{"n":"host-{number}","s":1700000000000}}"#).into(),
            );
            let spreader = Spreader::new(now, &record, seed);
            Host {
                gossip,
                record: record.clone(),
                spreader,
                members: Vec::new(),
                is_roster_due: false,
                wake: None,
            }
        };
        let hosts: Vec<_> = (0..count).map(host).collect();
        let numbers = hosts
            .iter()
            .map(|host| host.gossip.me().peer)
            .zip(0..)
            .collect();
        let mut world = Self {
            now,
            hosts,
            numbers,
            events: EventQueue::default(),
            cut_off: 0,
            sent: [0; 2],
        };
        let pairs = (1..count)
            .map(|other| (0, other))
            .chain((1..count).map(|other| (other, 0)));
        // Without the last message, no join is gossiped to all members.
        pairs.for_each(|(from, to)| drop(world.ask(from, to)));
        world
    }

    pub(super) const fn cut_off(&mut self, count: usize) {
        self.cut_off = count;
    }

    pub(super) fn write(&mut self, number: usize, key: &str) {
        let host = &mut self.hosts[number];
        host.record.apply(0, vec![entry(key.to_owned(), 2)]);
        host.spreader.handle_record(self.now, &host.record);
        self.drain(number);
    }

    pub(super) fn time_until_all_have(&mut self, keys: &[&str]) -> Option<Duration> {
        let start = self.now;
        while !self
            .hosts
            .iter()
            .all(|host| keys.iter().all(|key| host.record.get(key).is_some()))
        {
            if self.now - start > PATIENCE {
                return None;
            }
            self.run(Duration::from_millis(50));
        }
        Some(self.now - start)
    }

    /// The bytes that a host sends during `work`, for gossip and for the record.
    #[expect(clippy::cast_precision_loss, reason = "a measurement")]
    pub(super) fn traffic(&mut self, work: impl FnOnce(&mut Self)) -> [f64; 2] {
        self.sent = [0; 2];
        work(self);
        self.sent
            .map(|bytes| bytes as f64 / self.hosts.len() as f64)
    }

    pub(super) fn run(&mut self, span: Duration) {
        self.events.put((self.now + span).as_micros(), None);
        while let Some((at, due)) = self.events.take() {
            self.now = Now::from_micros(at);
            let Some((number, event)) = due else { return };
            self.handle(number, event);
            self.drain(number);
        }
    }

    fn peer(&self, number: usize) -> PeerId {
        self.hosts[number].gossip.me().peer
    }

    const fn reaches(&self, one: usize, other: usize) -> bool {
        (one < self.cut_off) == (other < self.cut_off)
    }

    fn post(&mut self, delay: Duration, number: usize, event: Event) {
        self.events
            .put((self.now + delay).as_micros(), Some((number, event)));
    }

    fn handle(&mut self, number: usize, event: Event) {
        let now = self.now;
        let sender = match &event {
            Event::Wake | Event::Roster | Event::Sync(_) => number,
            Event::Datagram(from, _)
            | Event::Hint(from, _)
            | Event::Pull(from, _)
            | Event::Page(from, _) => *from,
        };
        let (peer, host) = (self.peer(sender), &mut self.hosts[number]);
        match event {
            Event::Wake if host.wake.take_if(|wake| *wake <= now).is_some() => {
                host.gossip.handle_timeout(now);
                host.spreader.handle_timeout(now, &host.members);
            }
            Event::Wake => {}
            Event::Roster => {
                let before = std::mem::replace(
                    &mut host.members,
                    host.gossip.members().map(|it| it.peer).collect(),
                );
                if host
                    .members
                    .iter()
                    .any(|peer| before.binary_search(peer).is_err())
                {
                    host.spreader.handle_new_members(now);
                }
                host.is_roster_due = false;
            }
            Event::Datagram(_, bytes) => drop(host.gossip.handle_datagram(now, peer, &bytes)),
            Event::Sync(with) => self.sync(number, with),
            Event::Hint(_, hint) => host.spreader.handle_hint(now, &host.record, peer, hint),
            Event::Pull(from, pull) => {
                let page = host.record.page(&pull);
                let length = |text: serde_json::Result<String>| text.map_or(0, |text| text.len());
                self.sent[RECORD] += HANDSHAKE_BYTES
                    + length(serde_json::to_string(&pull))
                    + length(serde_json::to_string(&page));
                self.post(DELAY, from, Event::Page(number, Some(page)));
            }
            Event::Page(_, page) => {
                host.record.apply(
                    0,
                    page.iter().flat_map(|page| page.entries.clone()).collect(),
                );
                host.spreader
                    .handle_page(now, &host.record, peer, page.as_ref());
            }
        }
    }

    /// Compares state hashes, as the driver does, and runs a push/pull if they differ.
    fn sync(&mut self, from: usize, to: usize) {
        let (asking, asked) = (self.peer(from), self.peer(to));
        self.sent[GOSSIP] += 2 * (PACKET_BYTES + STATE_HASH_BYTES);
        if self.hosts[from].gossip.state_hash() == self.hosts[to].gossip.state_hash() {
            self.hosts[from].gossip.state_hash_matched(asked);
            return self.hosts[to].gossip.state_hash_matched(asking);
        }
        if let Some(last) = self.ask(from, to) {
            self.sent[GOSSIP] += HANDSHAKE_BYTES + last.len();
            let _honest = self.hosts[to].gossip.sync_close(self.now, asking, &last);
            self.drain(to);
        }
    }

    /// Runs a push/pull up to its last message, which it returns.
    fn ask(&mut self, from: usize, to: usize) -> Option<Vec<u8>> {
        let (now, asking, asked) = (self.now, self.peer(from), self.peer(to));
        let open = self.hosts[from].gossip.sync_open(now);
        let answer = self.hosts[to].gossip.sync_answer(now, asking, &open).ok()?;
        let last = self.hosts[from]
            .gossip
            .sync_finish(now, asked, &answer)
            .ok();
        self.sent[GOSSIP] += open.len() + answer.len();
        self.drain(to);
        self.drain(from);
        last
    }

    fn drain(&mut self, number: usize) {
        while let Some(output) = self.hosts[number].gossip.poll_output() {
            match output {
                Output::Datagram { to, bytes } => {
                    self.sent[GOSSIP] += PACKET_BYTES + bytes.len();
                    self.send(number, to.peer, Event::Datagram(number, bytes));
                }
                Output::SyncWith(member) if self.reaches(number, self.numbers[&member.peer]) => {
                    self.post(
                        REQUEST_TIME,
                        number,
                        Event::Sync(self.numbers[&member.peer]),
                    );
                }
                Output::Up(_) | Output::Down(_) => {
                    if !std::mem::replace(&mut self.hosts[number].is_roster_due, true) {
                        self.post(ROSTER_DELAY, number, Event::Roster);
                    }
                }
                Output::SyncWith(_)
                | Output::Changed(_)
                | Output::Event(_)
                | Output::Removed { .. }
                | Output::Sign { .. }
                | Output::Renewed(_) => {}
            }
        }
        while let Some(output) = self.hosts[number].spreader.poll_output() {
            match output {
                dfnode_record::Output::Hint(to, hint) => {
                    self.sent[RECORD] += PACKET_BYTES + 1 + hint.encode().len();
                    self.send(number, to, Event::Hint(number, hint));
                }
                dfnode_record::Output::Pull(from, pull) => match self.numbers[&from] {
                    from if self.reaches(number, from) => {
                        self.post(REQUEST_TIME, from, Event::Pull(number, pull));
                    }
                    from => self.post(CONNECT_TIMEOUT, number, Event::Page(from, None)),
                },
            }
        }
        let host = &mut self.hosts[number];
        let due = host
            .gossip
            .poll_timeout()
            .into_iter()
            .fold(host.spreader.poll_timeout(), Ord::min)
            .max(self.now);
        if host.wake.is_none_or(|wake| due < wake) {
            host.wake = Some(due);
            self.events
                .put(due.as_micros(), Some((number, Event::Wake)));
        }
    }

    fn send(&mut self, from: usize, to: PeerId, packet: Event) {
        if self.reaches(from, self.numbers[&to]) {
            self.post(DELAY, self.numbers[&to], packet);
        }
    }
}
