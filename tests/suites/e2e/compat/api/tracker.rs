//! `dfnode_tracker`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Event, EventKind, Member, Now, PeerId, Subject, Zone};
use dfnode_tracker::wire::{
    MAX_MESSAGE_BYTES, PROTOCOL_VERSION, WireError, decode, decode_body, encode, encode_body,
    encoded_len,
};
use dfnode_tracker::{
    AskDigests, Batches, BlameReason, BlockDigest, BlockIndex, BlockSet, Border, Cancel, Config,
    CoordinatorProbe, CoordinatorState, Decline, DeclineReason, Digest, DigestTag, DownloadRequest,
    Extent, Footprint, Freshness, Have, Hello, Holds, Inventory, Layout, Lease, LeaseEnd,
    LeaseReport, LinkState, LocalTracker, MAX_BATCH_DIGESTS, MAX_BLOCK_BYTES, MAX_BLOCKS,
    MAX_BORDER_PEERS, MAX_PEERS_NAMED, MAX_PIECE_BYTES, MAX_VALIDATOR_BYTES, MIN_BLOCK_BYTES,
    MemberChange, Message, Meta, Outcome, Output, PROBATION, ParseDigestError, Part, PeerRef,
    PieceIndex, PieceReport, Progress, ReadDetail, ReadPlan, Register, Registered, Rng, Selector,
    Signature, SignedBatch, SourceFailure, SourceHead, TableCopy, TaskEvent, TaskFailure, TaskId,
    TaskPrefix, TaskView, Tracker, UploadOffer, Validators, Verdict, Verify, VersionId, Violation,
    WaitReason, Want, best_coordinators, verify_signature,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use url::Url;

use super::Stub;

constants! {
    PROTOCOL_VERSION: u8;
    MAX_MESSAGE_BYTES: usize;
    Progress::COMPLETE: u8;
    MAX_BLOCK_BYTES: u32;
    MAX_BLOCKS: u32;
    MAX_PIECE_BYTES: u32;
    MIN_BLOCK_BYTES: u32;
    PROBATION: Duration;
    MAX_BATCH_DIGESTS: usize;
    MAX_BORDER_PEERS: usize;
    MAX_PEERS_NAMED: usize;
    MAX_VALIDATOR_BYTES: usize;
}

aliases! {
    TaskPrefix = [u8; 8];
    Verify = fn(&PeerId, &[u8], &[u8]) -> bool;
    Part = (u64, Option<u64>);
}

structs! {
    Progress { version: VersionId, quarters: u8 }
    BlockDigest([u8; 32])
    BlockIndex(u32)
    DigestTag([u8; 8])
    PieceIndex(u32)
    Selector<'static> {
        url: &'static Url, filter: &'static [String], tag: &'static str,
        headers: &'static [(&'static str, &'static str)], credential: Option<&'static [u8]>,
    }
    Config {
        source_readers: usize, upload_slots: usize, download_slots: usize, leech: bool, zone: Zone, verify: Verify,
    }
    Footprint {
        tasks: usize, tables: usize, leases: usize, registrants: usize, announced: usize, accused: usize,
        waiting: usize,
    }
    TaskView {
        task: TaskId, meta: Option<Meta>, blocks_held: u32, complete: bool, wanted: bool, reads: usize,
        neighbours: usize, givers: usize,
    }
    AskDigests { task: TaskId, version: VersionId, runs: Vec<Range<u32>> }
    Batches { task: TaskId, batches: Vec<SignedBatch> }
    Border { task: TaskId, gateways: Vec<PeerRef>, outside: Vec<PeerRef> }
    Cancel { task: TaskId, version: VersionId, block: BlockIndex }
    CoordinatorProbe { task: TaskId, request: u64 }
    CoordinatorState { task: TaskId, request: u64, table: Option<TableCopy> }
    Decline { task: TaskId, grant: u32, reason: DeclineReason }
    Have { task: TaskId, version: VersionId, runs: Vec<Range<u32>>, length: Option<u64>, wants: bool }
    Hello { task: TaskId, meta: Option<Meta>, holds: Holds, wants: bool, age_ms: u64 }
    Inventory { request: u64, files: Vec<TaskPrefix> }
    Lease { id: u64, extent: Extent }
    LeaseReport {
        task: TaskId, lease: u64, read_to: u32, bytes: u64, meta: Option<Meta>, unspread: u32, end: Option<LeaseEnd>,
    }
    PeerRef { peer: PeerId, addr: Option<SocketAddr> }
    ReadDetail { task: TaskId, lease: u64, done_to: u32, fresh_for_ms: Option<u64> }
    Register {
        task: TaskId, request: u64, meta: Option<Meta>, holds: Holds, nearby: Holds, wants: bool, can_read: bool,
        leases: Vec<Lease>, max_age_ms: u64, validated_ms: u64, stalled: bool, addr: Option<SocketAddr>,
        parts: Vec<Part>,
    }
    Registered { task: TaskId, request: u64, outcome: Outcome }
    SignedBatch { version: VersionId, signer: PeerId, first: BlockIndex, digests: Vec<BlockDigest>, signature: Vec<u8> }
    TableCopy { meta: Option<Meta>, unread: Holds, leases: Vec<(PeerId, Lease, u32)>, validated_ms: u64 }
    UploadOffer { task: TaskId, version: VersionId, grant: u32, suggest: Vec<BlockIndex> }
    Want { task: TaskId, version: VersionId, grant: u32, block: BlockIndex, digest: DigestTag }
    Freshness { age: Duration, lifetime: Option<Duration> }
    Meta {
        version: VersionId, layout: Layout, validators: Validators, digest: Option<Digest>, public: bool, ranges: bool,
        single: bool,
    }
    SourceHead {
        length: Option<u64>, validators: Validators, ranges: bool, digest: Option<Digest>, checksum: Option<Digest>,
        freshness: Freshness, authority: Option<String>, public: bool,
    }
    Validators { etag: Option<String>, last_modified: Option<String> }
    ReadPlan { meta: Meta, run: Range<u32> }
    DownloadRequest {
        can_read: bool, credentialed: bool, named: Option<VersionId>, seen: Option<VersionId>, max_age: Duration,
        part: Option<Part>,
    }
    PieceReport { from: PeerId, task: TaskId, version: VersionId, block: BlockIndex, digest: BlockDigest }
}

enums! {
    WireError { Length, Version(u8), Body }
    Holds { Nothing, All, Runs(Vec<Range<u32>>), Bits(Vec<u8>) }
    Digest { Sha256([u8; 32]), Md5([u8; 16]), Blake3([u8; 32]) }
    ParseDigestError { Algorithm(String), Hex(String) }
    LinkState { Up, Down }
    MemberChange { Up(Member), Down(PeerId) }
    Violation { BadBatch, NoSuchBlock }
    DeclineReason { Nothing, Full }
    Extent { Probe, Blocks { meta: Meta, run: Range<u32> }, Validate { meta: Meta } }
    LeaseEnd { Done, Failed(SourceFailure), Returned }
    Message {
        Register(Register), Registered(Registered), LeaseReport(LeaseReport), Leave(TaskId),
        CoordinatorProbe(CoordinatorProbe), CoordinatorState(CoordinatorState), Border(Border), ReadDetail(ReadDetail),
        Inventory(Inventory), InventoryNoted(u64), Hello(Hello), Batches(Batches), Have(Have), Offer(UploadOffer),
        Want(Want), Decline(Decline), Room(TaskId), Cancel(Cancel), Refuse(Cancel), Bye(TaskId),
        AskDigests(AskDigests),
    }
    Outcome {
        Welcome { peers: Vec<PeerRef>, meta: Option<Meta>, lease: Option<Lease>, announce: bool, readers: u32 },
        Redirect { coordinator: PeerId }, NotYet, Failed { failure: SourceFailure }, Report, LeaseGone { lease: u64 },
        Busy,
    }
    SourceFailure {
        Refused { status: u16 }, NotFound, Busy { status: u16, retry_after_ms: u64 }, Transient { what: String },
        Final { what: String }, Changed,
    }
    BlameReason { AlteredBytes, FalseDigest, Violation, Accused }
    Output {
        Send { to: PeerId, message: Message }, Connect { peer: PeerRef }, ReadSource { task: TaskId, lease: Lease },
        StopSource { task: TaskId, lease: u64 },
        SendBlock { to: PeerId, task: TaskId, version: VersionId, block: BlockIndex },
        StopSend { to: PeerId, task: TaskId, block: BlockIndex },
        StopReceive { from: PeerId, task: TaskId, block: BlockIndex }, KeepBatch { task: TaskId, batch: SignedBatch },
        Sign { request: u64, bytes: Vec<u8> }, Publish { subject: Subject, kind: EventKind, body: Bytes },
        Withdraw { subject: Subject, kind: EventKind }, Task { task: TaskId, event: TaskEvent },
        Blame { peer: PeerId, reason: BlameReason },
    }
    TaskEvent { Meta(Meta), Restarted, Current, Complete, Failed(TaskFailure), Alone, NotAlone }
    TaskFailure { Source(SourceFailure), WrongDigest, KeepsChanging, NoSource }
    Verdict { Good(VersionId), Useless, Altered }
}

variants! {
    WaitReason { Lease, Validation, Source, Peers, Room, Limit, Unknown }
}

traits! {
    WireError: [Copy, Eq, Error];
    BlockSet: [Clone, Default, FromIterator<BlockIndex>];
    Progress: [Copy, DeserializeOwned, Eq, Serialize];
    Holds: [Clone, DeserializeOwned, Eq, Serialize];
    BlockDigest: [Copy, DeserializeOwned, Hash, Ord, Serialize];
    BlockIndex: [Copy, DeserializeOwned, Display, Hash, Ord, Serialize];
    Digest: [Clone, DeserializeOwned, Display, FromStr<Err = ParseDigestError>, Hash, Ord, Serialize];
    DigestTag: [Copy, DeserializeOwned, Eq, Serialize];
    ParseDigestError: [Clone, Eq, Error];
    PieceIndex: [Copy, DeserializeOwned, Hash, Ord, Serialize];
    Selector<'static>: [Clone];
    TaskId: [Copy, DeserializeOwned, Display, Hash, Ord, Serialize];
    VersionId: [Copy, DeserializeOwned, Display, Hash, Ord, Serialize];
    Layout: [Copy, DeserializeOwned, Eq, Hash, Serialize];
    Config: [Clone, Default];
    Footprint: [Copy, Default, Eq];
    LinkState: [Copy, Eq];
    LocalTracker: [Tracker];
    MemberChange: [Clone, Eq];
    TaskView: [Clone];
    Violation: [Copy, Eq, Error];
    AskDigests: [Clone, DeserializeOwned, Eq, Serialize];
    Batches: [Clone, DeserializeOwned, Eq, Serialize];
    Border: [Clone, DeserializeOwned, Eq, Serialize];
    Cancel: [Clone, DeserializeOwned, Eq, Serialize];
    CoordinatorProbe: [Clone, DeserializeOwned, Eq, Serialize];
    CoordinatorState: [Clone, DeserializeOwned, Eq, Serialize];
    Decline: [Clone, DeserializeOwned, Eq, Serialize];
    DeclineReason: [Copy, DeserializeOwned, Eq, Serialize];
    Extent: [Clone, DeserializeOwned, Eq, Serialize];
    Have: [Clone, DeserializeOwned, Eq, Serialize];
    Hello: [Clone, DeserializeOwned, Eq, Serialize];
    Inventory: [Clone, DeserializeOwned, Eq, Serialize];
    Lease: [Clone, DeserializeOwned, Eq, Serialize];
    LeaseEnd: [Clone, DeserializeOwned, Eq, Serialize];
    LeaseReport: [Clone, DeserializeOwned, Eq, Serialize];
    Message: [Clone, Eq];
    Outcome: [Clone, DeserializeOwned, Eq, Serialize];
    PeerRef: [Clone, DeserializeOwned, Eq, Serialize];
    ReadDetail: [Clone, DeserializeOwned, Eq, Serialize];
    Register: [Clone, DeserializeOwned, Eq, Serialize];
    Registered: [Clone, DeserializeOwned, Eq, Serialize];
    SignedBatch: [Clone, DeserializeOwned, Eq, Serialize];
    TableCopy: [Clone, DeserializeOwned, Eq, Serialize];
    UploadOffer: [Clone, DeserializeOwned, Eq, Serialize];
    Want: [Clone, DeserializeOwned, Eq, Serialize];
    Freshness: [Copy, Default, Eq];
    Meta: [Clone, DeserializeOwned, Eq, Serialize];
    SourceFailure: [Clone, DeserializeOwned, Eq, Error, Serialize];
    SourceHead: [Clone, Default, Eq];
    Validators: [Clone, Default, DeserializeOwned, Eq, Serialize];
    BlameReason: [Copy, Eq];
    Output: [Clone, Eq];
    ReadPlan: [Clone, Eq];
    TaskEvent: [Clone, Eq];
    TaskFailure: [Clone, Eq, Error];
    Verdict: [Copy, Eq];
    Rng: [];
    DownloadRequest: [Copy, Eq];
    PieceReport: [Copy, Eq];
    WaitReason: [Copy, DeserializeOwned, Display, Eq, Serialize];
}

functions! {
    fn encode_body(value: &u8) -> Vec<u8>;
    fn decode_body(bytes: &[u8]) -> Result<u8, WireError>;
    fn encode(message: &Message) -> Vec<u8>;
    fn decode(bytes: &[u8]) -> Result<Option<Message>, WireError>;
    fn encoded_len(message: &Message) -> usize;
    fn verify_signature(signer: &PeerId, bytes: &[u8], signature: &[u8]) -> bool;
    fn best_coordinators(task: &TaskId, members: impl Iterator<Item = PeerId>, count: usize) -> Vec<PeerId>;
}

methods! {
    impl BlockSet {
        const fn new() -> BlockSet;
        fn all(end: u32) -> BlockSet;
        fn insert(this: &mut BlockSet, block: BlockIndex) -> bool;
        fn insert_run(this: &mut BlockSet, run: Range<u32>);
        fn remove_run(this: &mut BlockSet, run: Range<u32>);
        fn unite(this: &mut BlockSet, other: &BlockSet);
        fn subtract(this: &mut BlockSet, other: &BlockSet);
        fn remove(this: &mut BlockSet, block: BlockIndex) -> bool;
        fn contains(this: &BlockSet, block: BlockIndex) -> bool;
        const fn len(this: &BlockSet) -> u32;
        const fn is_empty(this: &BlockSet) -> bool;
        fn iter(this: &BlockSet) -> impl Iterator<Item = BlockIndex> + '_;
        fn minus<'a>(this: &'a BlockSet, other: &'a BlockSet) -> impl Iterator<Item = BlockIndex> + 'a;
        fn has_beyond(this: &BlockSet, other: &BlockSet) -> bool;
        fn first_absent(this: &BlockSet, from: u32) -> BlockIndex;
        fn runs(this: &BlockSet) -> Vec<Range<u32>>;
        fn from_runs(runs: &[Range<u32>], limit: u32) -> Option<BlockSet>;
    }
    impl Progress {
        fn encode(this: &Progress) -> Bytes;
        fn decode(body: &[u8]) -> Option<Progress>;
    }
    impl Holds {
        fn pack(set: &BlockSet, blocks: Option<u32>) -> Holds;
        fn unpack(this: &Holds, blocks: Option<u32>) -> Option<BlockSet>;
    }
    impl BlockDigest {
        fn of(bytes: &[u8]) -> BlockDigest;
        const fn tag(this: &BlockDigest) -> DigestTag;
    }
    impl TaskId {
        const fn from_bytes(bytes: [u8; 32]) -> TaskId;
        const fn as_bytes(this: &TaskId) -> &[u8; 32];
        fn prefix(this: &TaskId) -> TaskPrefix;
        fn of_url(selector: &Selector<'_>) -> TaskId;
        fn of_digest(digest: &Digest) -> TaskId;
        fn short(this: &TaskId) -> String;
    }
    impl VersionId {
        const fn from_bytes(bytes: [u8; 32]) -> VersionId;
        fn derive(kind: &str, value: &[u8]) -> VersionId;
        fn of_content(digest: &Digest, authority: &str) -> VersionId;
        const fn as_bytes(this: &VersionId) -> &[u8; 32];
    }
    impl Layout {
        fn of_length(length: u64) -> Option<Layout>;
        const fn of_stream() -> Layout;
        const fn ended_at(this: Layout, length: u64) -> Layout;
        fn is_sound(this: &Layout) -> bool;
        const fn length(this: &Layout) -> Option<u64>;
        const fn piece_bytes(this: &Layout) -> u32;
        const fn block_bytes(this: &Layout) -> u32;
        const fn blocks_per_piece(this: &Layout) -> u32;
        fn blocks(this: &Layout) -> Option<u32>;
        fn pieces(this: &Layout) -> Option<u32>;
        const fn piece_of(this: &Layout, block: BlockIndex) -> PieceIndex;
        fn blocks_of(this: &Layout, piece: PieceIndex) -> Range<u32>;
        fn range_of(this: &Layout, block: BlockIndex) -> Range<u64>;
        fn range_of_run(this: &Layout, run: &Range<u32>) -> Range<u64>;
        fn block_at(this: &Layout, offset: u64) -> Option<BlockIndex>;
    }
    impl LocalTracker {
        fn handle_message(this: &mut LocalTracker, now: Now, from: PeerId, message: Message) -> Result<(), Violation>;
        fn footprint(this: &LocalTracker) -> Footprint;
        fn handle_source_head(
            this: &mut LocalTracker, now: Now, id: &TaskId, lease: u64, head: &SourceHead,
        ) -> Option<ReadPlan>;
        fn handle_source_unchanged(this: &mut LocalTracker, now: Now, id: &TaskId, lease: u64, freshness: Freshness);
        fn handle_source_bytes(this: &mut LocalTracker, now: Now, id: &TaskId, lease: u64, bytes: u64);
        fn handle_source_block(
            this: &mut LocalTracker, now: Now, id: &TaskId, lease: u64, block: BlockIndex, digest: BlockDigest,
        ) -> Verdict;
        fn handle_source_end(
            this: &mut LocalTracker, now: Now, id: &TaskId, lease: u64, end: Result<Option<u64>, SourceFailure>,
        );
        fn handle_flow(this: &mut LocalTracker, now: Now, from: &PeerId, id: &TaskId, block: BlockIndex);
        fn handle_taken(this: &mut LocalTracker, now: Now, by: &PeerId);
        fn handle_block_lost(this: &mut LocalTracker, now: Now, from: PeerId, id: &TaskId, block: BlockIndex);
        fn handle_send_broken_off(this: &mut LocalTracker, now: Now, to: PeerId, id: &TaskId, block: BlockIndex);
        fn handle_block_sent(this: &mut LocalTracker, now: Now, to: PeerId, id: &TaskId, block: BlockIndex, done: bool);
        fn handle_block_damaged(this: &mut LocalTracker, now: Now, id: &TaskId, block: BlockIndex);
        fn handle_wrong_digest(this: &mut LocalTracker, now: Now, id: &TaskId);
        fn handle_signature(this: &mut LocalTracker, now: Now, request: u64, signature: [u8; 64]);
        fn set_isolated(this: &mut LocalTracker, now: Now, peer: PeerId, reason: Option<BlameReason>);
        fn new(config: &Config, me: PeerId, seed: u64) -> LocalTracker;
        fn set_ready(this: &mut LocalTracker, now: Now);
        fn handle_member(this: &mut LocalTracker, now: Now, change: &MemberChange);
        fn handle_event(this: &mut LocalTracker, now: Now, event: &Event);
        fn handle_removed(this: &mut LocalTracker, origin: &PeerId, subject: &Subject, kind: EventKind);
        fn handle_link(this: &mut LocalTracker, now: Now, peer: PeerId, state: LinkState);
        fn restore(
            this: &mut LocalTracker, now: Now, id: TaskId, meta: Meta, have: BlockSet, batches: Vec<SignedBatch>,
        );
        fn forget(this: &mut LocalTracker, now: Now, id: &TaskId);
        fn handle_timeout(this: &mut LocalTracker, now: Now);
        fn poll_timeout(this: &LocalTracker) -> Option<Now>;
        fn poll_output(this: &mut LocalTracker) -> Option<Output>;
        fn task(this: &LocalTracker, id: &TaskId) -> Option<TaskView>;
        fn neighbours(this: &LocalTracker, id: &TaskId) -> usize;
        fn wait_reason(this: &LocalTracker, id: &TaskId) -> Option<WaitReason>;
        fn tasks(this: &LocalTracker) -> impl Iterator<Item = TaskView> + '_;
        fn signer(this: &LocalTracker, id: &TaskId, block: BlockIndex) -> Option<PeerId>;
        fn digest(this: &LocalTracker, id: &TaskId, block: BlockIndex) -> Option<BlockDigest>;
        fn isolated(this: &LocalTracker) -> &BTreeMap<PeerId, BlameReason>;
        const fn uploads(this: &LocalTracker) -> usize;
        const fn downloads(this: &LocalTracker) -> usize;
        fn acting_coordinators(this: &LocalTracker) -> usize;
    }
    impl Message {
        const fn name(this: &Message) -> &'static str;
        const fn task(this: &Message) -> Option<TaskId>;
        const fn needs_link(this: &Message) -> bool;
    }
    impl SignedBatch {
        fn signing_bytes(task: &TaskId, version: &VersionId, first: BlockIndex, digests: &[BlockDigest]) -> Vec<u8>;
        fn run(this: &SignedBatch) -> Range<u32>;
    }
    impl Meta {
        fn of(head: &SourceHead, nonce: [u8; 32]) -> Option<Meta>;
        fn is_sound(this: &Meta) -> bool;
    }
    impl SourceHead {
        fn named(this: &SourceHead) -> Option<VersionId>;
    }
    impl Validators {
        const fn are_strong(this: &Validators) -> bool;
    }
    impl BlameReason {
        const fn as_str(this: BlameReason) -> &'static str;
    }
    impl Rng {
        const fn new(seed: u64) -> Rng;
        const fn draw(this: &mut Rng) -> u64;
        const fn below(this: &mut Rng, end: u64) -> u64;
        fn index(this: &mut Rng, length: usize) -> usize;
        fn choose(this: &mut Rng, among: &[u8]) -> Option<u8>;
        fn choose_index(this: &mut Rng, among: &[u8]) -> Option<usize>;
        fn pick<'a>(this: &mut Rng, among: &'a [u8]) -> &'a u8;
        const fn share(this: &mut Rng) -> f64;
        fn between(this: &mut Rng, least: u64, most: u64) -> u64;
    }
    impl Signature {
        fn of(url: &Url) -> Signature;
        const fn is_there(this: &Signature) -> bool;
        fn has(this: &Signature, parameter: &str) -> bool;
    }
}

// The only type without `Debug`.
const _: fn(Signature) -> Box<dyn Send + Sync + Unpin> = |this| Box::new(this);

impl Tracker for Stub {
    fn register(&mut self, _: Now, _: TaskId, _: DownloadRequest) {
        unreachable!()
    }

    fn report_piece(&mut self, _: Now, _: PieceReport) -> Verdict {
        unreachable!()
    }

    fn service_down(&mut self, _: Now, _: &TaskId) {
        unreachable!()
    }

    fn report_error(&mut self, _: Now, _: PeerId, _: BlameReason) {
        unreachable!()
    }
}

const _: Option<&dyn Tracker> = None;
