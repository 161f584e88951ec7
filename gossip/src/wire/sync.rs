//! The three messages of a push/pull.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::digest::{BucketSet, Digest, EVENT_BUCKETS, MEMBER_BUCKETS, pack, unpack};
use super::record::check_member;
use super::{
    Frame, LONG_FRAME, Record, SHORT_FRAME, decode, encode, long_frame, split_long, split_short,
};
use crate::{MAX_ITEM_BYTES, MAX_SYNC_BYTES, Member, Violation};

const KIND_OPEN: u8 = 0x10;
const KIND_ANSWER: u8 = 0x11;
const KIND_LAST: u8 = 0x12;

/// A generous bound on a message's size without members and events.
const OVERHEAD: usize = 1024;
/// Maximum length of member records in a message.
const MAX_MEMBERS_BYTES: usize = MAX_SYNC_BYTES * 3 / 4;

/// The initiator's first message: its digests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SyncRequest {
    pub(crate) me: Member,
    pub(crate) members: Digest<MEMBER_BUCKETS>,
    pub(crate) events: Digest<EVENT_BUCKETS>,
}

/// The acceptor's response: which buckets differ, and its contents of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncResponse {
    pub(crate) me: Member,
    pub(crate) members_differ: BucketSet,
    pub(crate) events_differ: BucketSet,
    pub(crate) load: Payload,
}

/// The initiator's last message: its contents of the buckets that differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncFinish {
    pub(crate) me: Member,
    pub(crate) load: Payload,
}

/// The members and events in a message. Both stay encoded, so that a sender cannot amplify our memory use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Payload {
    /// [`Record`]s one after the other.
    pub(crate) members: Bytes,
    /// Age in seconds (4 bytes, big-endian) and item, one after the other.
    pub(crate) items: Bytes,
    /// Whether the message was truncated and another push/pull is needed.
    pub(crate) more: bool,
}

#[derive(Serialize, Deserialize)]
struct SyncRequestBody {
    me: Member,
    members: Bytes,
    events: Bytes,
}

impl SyncRequest {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let body = SyncRequestBody {
            me: self.me.clone(),
            members: pack(&self.members),
            events: pack(&self.events),
        };
        long_frame(KIND_OPEN, &encode(&body))
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Self, Violation> {
        let SyncRequestBody {
            me,
            members,
            events,
        } = read_message(bytes, KIND_OPEN, "sync open")?;
        check_member(&me)?;
        Ok(Self {
            me,
            members: unpack(&members)?,
            events: unpack(&events)?,
        })
    }
}

impl SyncResponse {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        long_frame(KIND_ANSWER, &encode(self))
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Self, Violation> {
        let answer: Self = read_message(bytes, KIND_ANSWER, "sync answer")?;
        check_member(&answer.me)?;
        Ok(answer)
    }
}

impl SyncFinish {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        long_frame(KIND_LAST, &encode(self))
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Self, Violation> {
        let last: Self = read_message(bytes, KIND_LAST, "sync last")?;
        check_member(&last.me)?;
        Ok(last)
    }
}

fn read_message<T: DeserializeOwned>(
    bytes: &[u8],
    due: u8,
    what: &'static str,
) -> Result<T, Violation> {
    if bytes.len() > MAX_SYNC_BYTES {
        return Err(Violation::TooLarge {
            length: bytes.len(),
            limit: MAX_SYNC_BYTES,
        });
    }
    let Frame { kind, body, rest } = split_long(bytes, what)?;
    if kind != due {
        return Err(Violation::UnexpectedKind(kind));
    }
    if !rest.is_empty() {
        return Err(Violation::Malformed(what));
    }
    decode::<_, MAX_SYNC_BYTES>(body, what)
}

/// An event item and how long ago it was written, as far as the sender knows.
pub(crate) struct AgedItem<'a> {
    pub(crate) age: Duration,
    pub(crate) item: &'a [u8],
}

/// Fills a [`Payload`] up to the size of a message.
#[derive(Default)]
pub(crate) struct PayloadBuilder {
    members: Vec<u8>,
    items: Vec<u8>,
    more: bool,
}

impl PayloadBuilder {
    pub(crate) fn add_member(&mut self, record: &Record) {
        let bytes = record.to_bytes();
        if self.members.len() + bytes.len() > MAX_MEMBERS_BYTES {
            self.more = true;
        } else {
            self.members.extend(bytes);
        }
    }

    pub(crate) fn add_item(&mut self, age: Duration, item: &[u8]) {
        let age = u32::try_from(age.as_secs())
            .unwrap_or(u32::MAX)
            .to_be_bytes();
        let room = MAX_SYNC_BYTES - LONG_FRAME - OVERHEAD - self.members.len();
        if self.items.len() + age.len() + item.len() > room {
            self.more = true;
        } else {
            self.items.extend(age);
            self.items.extend(item);
        }
    }

    pub(crate) fn finish(self) -> Payload {
        Payload {
            members: self.members.into(),
            items: self.items.into(),
            more: self.more,
        }
    }
}

/// Iterates over packed member records. Ends with an error at the first invalid one.
pub(crate) fn split_records(mut bytes: &[u8]) -> impl Iterator<Item = Result<Record, Violation>> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        match Record::from_front(bytes) {
            Ok((record, used)) => {
                bytes = &bytes[used..];
                Some(Ok(record))
            }
            Err(violation) => {
                bytes = &[];
                Some(Err(violation))
            }
        }
    })
}

/// Iterates over packed items. Ends with an error at the first malformed frame.
pub(crate) fn split_aged_items(
    mut bytes: &[u8],
) -> impl Iterator<Item = Result<AgedItem<'_>, Violation>> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        match split_aged_item(bytes) {
            Ok((item, rest)) => {
                bytes = rest;
                Some(Ok(item))
            }
            Err(violation) => {
                bytes = &[];
                Some(Err(violation))
            }
        }
    })
}

fn split_aged_item(bytes: &[u8]) -> Result<(AgedItem<'_>, &[u8]), Violation> {
    let (age, tail) = bytes
        .split_first_chunk::<4>()
        .ok_or(Violation::Malformed("age"))?;
    let rest = split_short(tail, "event")?.rest;
    let item = &tail[..tail.len() - rest.len()];
    let age = Duration::from_secs(u64::from(u32::from_be_bytes(*age)));
    Ok((AgedItem { age, item }, rest))
}

const _: () = assert!(MAX_MEMBERS_BYTES + OVERHEAD + SHORT_FRAME + MAX_ITEM_BYTES < MAX_SYNC_BYTES);
