//! `dfnode_gossip` and `dfnode_tracker`.

use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Gossip, Member, Now, PeerId, PublishError, Rival};
use dfnode_tracker::source_retries::{
    INITIAL_BACKOFF, MAX_DOUBLINGS, MAX_FAILURES, MAX_RETRY_AFTER, MIN_RETRY_TIME, NO_BYTE_TIMEOUT,
};
use dfnode_tracker::wire::{
    WireError, decode_confirmation, decode_file_message, decode_priority, decode_rate_limit,
    encode_confirmation, encode_file_message, encode_priority, encode_rate_limit,
};
use dfnode_tracker::{
    BlockIndex, Confirmation, DownloadRequest, FileMessage, Freshness, LocalTracker,
    MAX_SMALL_FILE_BYTES, Message, Meta, Need, Priority, RateLimit, Ruling, SourceHead, TaskId,
    VersionId, WHOLE_FILE,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

constants! {
    MAX_SMALL_FILE_BYTES: u64;
    WHOLE_FILE: BlockIndex;
    INITIAL_BACKOFF: Duration;
    MAX_DOUBLINGS: u32;
    MAX_FAILURES: u32;
    MAX_RETRY_AFTER: Duration;
    MIN_RETRY_TIME: Duration;
    NO_BYTE_TIMEOUT: Duration;
}

fields! {
    Rival { member: Member, is_ahead: bool }
}

enums! {
    FileMessage { Supported, Ask(TaskId, VersionId), Decline(TaskId), Cancel(TaskId) }
}

variants! {
    Ruling { Wait, Confirmed, Unconfirmed, Unshared }
}

traits! {
    Rival: [Clone, Eq];
    Confirmation: [Copy, DeserializeOwned, Eq, Serialize];
    FileMessage: [Copy, DeserializeOwned, Eq, Serialize];
    Need: [Copy, Eq];
    Priority: [Copy, DeserializeOwned, Eq, Serialize];
    RateLimit: [Copy, DeserializeOwned, Eq, Serialize];
    Ruling: [Copy, Eq];
}

functions! {
    fn decode_confirmation(bytes: &[u8]) -> Result<Option<Confirmation>, WireError>;
    fn decode_file_message(bytes: &[u8]) -> Result<Option<FileMessage>, WireError>;
    fn decode_priority(bytes: &[u8]) -> Result<Option<Priority>, WireError>;
    fn decode_rate_limit(bytes: &[u8]) -> Result<Option<RateLimit>, WireError>;
    fn encode_confirmation(confirmation: &Confirmation) -> Vec<u8>;
    fn encode_file_message(message: &FileMessage) -> Vec<u8>;
    fn encode_priority(priority: &Priority) -> Vec<u8>;
    fn encode_rate_limit(limit: &RateLimit) -> Vec<u8>;
}

methods! {
    impl Gossip {
        fn set_card(this: &mut Gossip, now: Now, body: Bytes) -> Result<(), PublishError>;
        fn card(this: &Gossip, peer: &PeerId) -> Option<Bytes>;
        const fn take_card_news(this: &mut Gossip) -> bool;
        fn take_rival(this: &mut Gossip) -> Option<Rival>;
    }
    impl LocalTracker {
        fn claim(this: &mut LocalTracker, now: Now, id: TaskId) -> bool;
        fn poll_claim(this: &mut LocalTracker) -> Option<(TaskId, Option<u64>)>;
        fn end_claim(this: &mut LocalTracker, now: Now, id: &TaskId);
        fn ruling(this: &LocalTracker, id: &TaskId, need: Need) -> (Ruling, Option<VersionId>);
        fn confirmation(this: &LocalTracker, now: Now, to: &PeerId, message: &Message) -> Option<Confirmation>;
        fn handle_confirmation(this: &mut LocalTracker, now: Now, confirmation: &Confirmation);
        fn handle_earlier_reply(
            this: &mut LocalTracker, now: Now, id: &TaskId, lease: u64, freshness: Freshness, asked: Now,
        );
        fn confirmation_age(this: &LocalTracker, now: Now, id: &TaskId) -> Option<Duration>;
        fn may_precede(this: &LocalTracker, now: Now, id: &TaskId, other: VersionId, age: Duration) -> bool;
        fn stop_reading(this: &mut LocalTracker, now: Now, id: &TaskId);
        fn restore_confirmation(this: &mut LocalTracker, now: Now, id: TaskId, version: VersionId, age: Duration);
        fn read_ahead_limit(this: &LocalTracker, id: &TaskId, lease: u64) -> u64;
        fn poll_host_check(this: &mut LocalTracker) -> Option<PeerId>;
        fn handle_host_up(this: &mut LocalTracker, peer: &PeerId);
        fn set_background(this: &mut LocalTracker, now: Now, id: &TaskId, is_background: bool);
        fn priority(this: &LocalTracker, message: &Message) -> Option<Priority>;
        fn handle_priority(this: &mut LocalTracker, from: PeerId, priority: Priority);
        fn read_limits(this: &LocalTracker, now: Now) -> Vec<((TaskId, u64), u64)>;
        fn set_limit(this: &mut LocalTracker, now: Now, id: &TaskId, rate: Option<u64>, is_reached: bool);
        const fn set_many_reads(this: &mut LocalTracker, has_many: bool);
        fn rate_limit(this: &LocalTracker, message: &Message) -> Option<RateLimit>;
        fn handle_rate_limit(this: &mut LocalTracker, now: Now, from: PeerId, limit: &RateLimit);
        fn handle_file_message(this: &mut LocalTracker, now: Now, from: PeerId, message: FileMessage);
        fn poll_file_message(this: &mut LocalTracker) -> Option<(PeerId, FileMessage)>;
        fn file_trailer(this: &LocalTracker, id: &TaskId, version: VersionId) -> Option<(u32, Vec<u8>)>;
        fn handle_file(
            this: &mut LocalTracker, now: Now, from: PeerId, id_version: (TaskId, VersionId), payload: &Bytes,
        ) -> Vec<(BlockIndex, Bytes)>;
        fn register_since(this: &mut LocalTracker, now: Now, id: TaskId, wish: DownloadRequest, came: Now);
    }
    impl Meta {
        fn is_from_url_of(this: &Meta, head: &SourceHead) -> bool;
    }
    impl Need {
        fn new(came: Now, max_age: Duration) -> Need;
    }
    impl Priority {
        const fn needs_link(this: &Priority) -> bool;
    }
}
