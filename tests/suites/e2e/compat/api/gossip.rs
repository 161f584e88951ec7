//! `dfnode_gossip`.

use std::error::Error;
use std::fmt::Display;
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::{Add, Sub};
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{
    Config, Event, EventKind, Footprint, Gossip, InvalidZone, Labels, MAX_ADDRS, MAX_BACKLOG,
    MAX_BODY_BYTES, MAX_DATAGRAM_BYTES, MAX_ITEM_BYTES, MAX_MEMBERS, MAX_SLOTS,
    MAX_SLOTS_PER_ORIGIN, MAX_SLOTS_PER_SUBJECT, MAX_SYNC_BYTES, MAX_ZONE_BYTES, Member, Now,
    Output, ParsePeerIdError, PeerId, PublishError, SignRequestId, Subject, Violation, Zone,
    datagram_sender,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

constants! {
    MAX_BACKLOG: usize;
    MAX_BODY_BYTES: usize;
    MAX_ZONE_BYTES: usize;
    MAX_ADDRS: usize;
    MAX_SLOTS: usize;
    MAX_SLOTS_PER_ORIGIN: usize;
    MAX_SLOTS_PER_SUBJECT: usize;
    MAX_DATAGRAM_BYTES: usize;
    MAX_ITEM_BYTES: usize;
    MAX_SYNC_BYTES: usize;
    MAX_MEMBERS: usize;
}

structs! {
    Config {
        probe_period: Duration, probe_rtt: Duration, gossip_period: Duration, sync_period: Duration,
        reconnect_period: Duration, keep_slots_of_down: Duration, remember_down: Duration, keep_tombstones: Duration,
        publish_per_second: u32, publish_burst: u32, coalesce: Duration,
    }
    Event { origin: PeerId, subject: Subject, kind: EventKind, clock: u64, body: Bytes }
    Footprint { slots: usize, gone: usize, down: usize, waiting: usize }
    Labels { zone: Zone, weight: u8, leech: bool }
    Member { peer: PeerId, addrs: Vec<SocketAddr>, generation: u64, labels: Labels }
    ParsePeerIdError {}
}

enums! {
    PublishError { BodyTooLarge { length: usize }, TooManySlots, TooManyUnsigned, Left }
    Violation {
        Malformed(&'static str), TooLarge { length: usize, limit: usize }, UnknownVersion(u8), UnexpectedKind(u8),
        SenderMismatch, BadSignature, TooManyMembers,
    }
    EventKind { DownloadStart, Progress, Length, FileRemove, Recover, Isolate }
    InvalidZone { TooLong, Control }
    Output {
        Datagram { to: Member, bytes: Bytes }, Up(Member), Changed(Member), Down(PeerId), Event(Event),
        Removed { origin: PeerId, subject: Subject, kind: EventKind }, SyncWith(Member),
        Sign { request: SignRequestId, bytes: Vec<u8> }, Renewed(Member),
    }
}

traits! {
    Config: [Clone, Default, Eq];
    PublishError: [Copy, Eq, Error];
    Violation: [Copy, Eq, Error];
    Event: [Clone, Eq];
    EventKind: [Copy, Hash, Ord];
    Subject: [Copy, Display, From<PeerId>, Hash, Ord];
    Footprint: [Copy, Default, Eq];
    Gossip: [];
    InvalidZone: [Copy, Eq, Error];
    Labels: [Copy, Default, DeserializeOwned, Hash, Ord, Serialize];
    Zone: [Copy, Default, DeserializeOwned, Display, Hash, Ord, Serialize];
    Member: [Clone, DeserializeOwned, Hash, Ord, Serialize];
    Now: [Add<Duration, Output = Now>, Copy, Default, Hash, Ord, Sub<Output = Duration>];
    Output: [Clone, Eq];
    SignRequestId: [Copy, Hash, Ord];
    ParsePeerIdError: [Copy, Eq, Error];
    PeerId: [Copy, DeserializeOwned, Display, FromStr<Err = ParsePeerIdError>, Hash, Ord, Serialize];
}

functions! {
    fn datagram_sender(bytes: &[u8]) -> Result<PeerId, Violation>;
}

methods! {
    impl EventKind {
        const fn is_signed(this: EventKind) -> bool;
    }
    impl Subject {
        const fn from_bytes(bytes: [u8; 32]) -> Subject;
        const fn as_bytes(this: &Subject) -> &[u8; 32];
    }
    impl Gossip {
        fn footprint(this: &Gossip) -> Footprint;
        fn sync_open(this: &mut Gossip, now: Now) -> Vec<u8>;
        fn state_hash(this: &Gossip) -> [u8; 16];
        fn state_hash_matched(this: &mut Gossip, from: PeerId);
        fn sync_answer(this: &mut Gossip, now: Now, from: PeerId, open: &[u8]) -> Result<Vec<u8>, Violation>;
        fn sync_finish(this: &mut Gossip, now: Now, from: PeerId, answer: &[u8]) -> Result<Vec<u8>, Violation>;
        fn sync_close(this: &mut Gossip, now: Now, from: PeerId, last: &[u8]) -> Result<(), Violation>;
        fn new(config: Config, me: Member, seed: u64, now: Now) -> Gossip;
        fn me(this: &Gossip) -> &Member;
        fn members(this: &Gossip) -> impl Iterator<Item = &Member>;
        fn member<'s>(this: &'s Gossip, peer: &PeerId) -> Option<&'s Member>;
        fn events<'a>(this: &'a Gossip, subject: &Subject) -> impl Iterator<Item = &'a Event> + use<'a>;
        fn synced(this: &Gossip) -> bool;
        fn poll_output(this: &mut Gossip) -> Option<Output>;
        fn poll_timeout(this: &Gossip) -> Option<Now>;
        fn handle_timeout(this: &mut Gossip, now: Now);
        fn handle_datagram(this: &mut Gossip, now: Now, from: PeerId, bytes: &[u8]) -> Result<(), Violation>;
        fn set_addrs(this: &mut Gossip, now: Now, addrs: Vec<SocketAddr>);
        fn publish(
            this: &mut Gossip, now: Now, subject: Subject, kind: EventKind, body: Bytes,
        ) -> Result<(), PublishError>;
        fn handle_signature(this: &mut Gossip, now: Now, request: SignRequestId, signature: [u8; 64]);
        fn withdraw(this: &mut Gossip, now: Now, subject: Subject, kind: EventKind);
        fn leave(this: &mut Gossip, now: Now);
    }
    impl Zone {
        fn try_new(name: &str) -> Result<Zone, InvalidZone>;
        fn as_str(this: &Zone) -> &str;
        const fn is_empty(this: &Zone) -> bool;
    }
    impl Member {
        fn renewed(this: &Member) -> Member;
        fn is_reachable(this: &Member) -> bool;
    }
    impl Now {
        const fn from_micros(micros: u64) -> Now;
        const fn as_micros(this: Now) -> u64;
        const fn saturating_since(this: Now, earlier: Now) -> Duration;
    }
    impl PeerId {
        const fn from_bytes(bytes: [u8; 32]) -> PeerId;
        const fn as_bytes(this: &PeerId) -> &[u8; 32];
        fn short(this: &PeerId) -> String;
    }
}
