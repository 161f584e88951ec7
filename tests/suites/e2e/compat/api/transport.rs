//! `dfnode_node::transport`.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use dfnode_gossip::{Now, PeerId};
use dfnode_node::cluster_key::ClusterKeys;
use dfnode_node::identity::Identity;
use dfnode_node::transport::{
    Arrival, BindError, BlockHeader, Close, ConnectError, DEFAULT_PORT, Incoming, Link,
    MAX_PACKET_BODY_BYTES, PacketKind, PathProbe, Reach, Room, SEAL_BYTES, SendBlockError,
    SendMessageError, SyncAnswer, SyncError, SyncReply, TlsError, Transport, TransportConfig,
    Visit, is_lost,
};
use dfnode_tracker::{BlockDigest, BlockIndex, TaskId, VersionId};
use serde::Serialize;
use serde::de::DeserializeOwned;

constants! {
    MAX_PACKET_BODY_BYTES: usize;
    SEAL_BYTES: usize;
    DEFAULT_PORT: u16;
}

structs! {
    BlockHeader { task: TaskId, version: VersionId, block: BlockIndex, length: u32 }
    PathProbe { peer: Option<PeerId>, addr: SocketAddr, udp: Reach, tcp: Reach }
    Visit {
        path: PathProbe, is_heard: bool, same_key: Option<bool>, clock_ahead_ms: Option<i64>, onward: Vec<PathProbe>,
    }
    TransportConfig {
        listen: SocketAddr, identity: Identity, keys: ClusterKeys, allow: Option<BTreeSet<PeerId>>,
        advertise: Vec<SocketAddr>,
    }
}

fields! {
    SyncAnswer { answer: Bytes }
}

enums! {
    Arrival {
        Packet { kind: PacketKind, from: PeerId, addr: SocketAddr, bytes: Bytes }, LinkUp(Link),
        LinkDown { peer: PeerId }, Message { from: PeerId, bytes: Bytes }, Flow { from: PeerId, header: BlockHeader },
        Block { from: PeerId, header: BlockHeader, body: Bytes, digest: BlockDigest, room: Room },
        Compressed { from: PeerId, header: BlockHeader, frame: Bytes, room: Room },
        Sync { from: PeerId, open: Bytes, reply: SyncReply },
    }
    SendBlockError { Stopped, Closed, WrongLength }
    Close {
        Shutdown, WrongClusterKey, Refused, Duplicate, Replaced, Overflow, Violation, Silent, Busy, NotAdmitted,
        Myself, Unwanted,
    }
    SendMessageError { Closed, Overflow, TooLong(usize) }
    ConnectError {
        WrongClusterKey(SocketAddr), Refused(SocketAddr), Unwanted(PeerId),
        OtherPeer { addr: SocketAddr, found: PeerId }, Myself(SocketAddr), NotDfnode(SocketAddr),
        PublicAddress(SocketAddr), Unreachable(SocketAddr), NoAddress, TooManyLinks, Shutdown,
    }
    Reach { Answered, Other, Refused, Silent }
    PacketKind { Gossip, Tracker, Glance, Address }
    SyncError { Ended, TimedOut, TooLong }
    BindError { Listen { addr: SocketAddr, source: io::Error }, PublicAddress(SocketAddr), Tls(TlsError) }
}

traits! {
    Arrival: [];
    Incoming: [];
    Room: [];
    BlockHeader: [Copy, Eq];
    SendBlockError: [Copy, Eq, Error];
    Close: [Copy, Eq];
    SendMessageError: [Copy, Eq, Error];
    ConnectError: [Clone, Eq, Error];
    Link: [Clone];
    PathProbe: [Copy, DeserializeOwned, Eq, Serialize];
    Reach: [Copy, DeserializeOwned, Ord, Serialize];
    Visit: [Clone, DeserializeOwned, Eq, Serialize];
    PacketKind: [Copy, Eq];
    SyncAnswer: [];
    SyncError: [Copy, Eq, Error];
    SyncReply: [];
    TlsError: [Error];
    TransportConfig: [Clone];
    BindError: [Error, From<TlsError>];
    Transport: [Clone];
}

functions! {
    fn is_lost(from: Option<IpAddr>, to: SocketAddr) -> bool;
}

methods! {
    impl Incoming {
        async fn recv(this: &mut Incoming) -> Option<Arrival>;
        fn try_recv(this: &mut Incoming) -> Option<Arrival>;
    }
    impl Link {
        fn peer(this: &Link) -> PeerId;
        fn remote(this: &Link) -> SocketAddr;
        fn local_ip(this: &Link) -> Option<IpAddr>;
        fn rtt(this: &Link) -> Duration;
        fn is_closed(this: &Link) -> bool;
        fn try_send(this: &Link, message: Bytes) -> Result<(), SendMessageError>;
        async fn send_block(this: &Link, header: BlockHeader, body: Bytes) -> Result<(), SendBlockError>;
        async fn sync(this: &Link, open: Vec<u8>) -> Result<SyncAnswer, SyncError>;
    }
    impl PathProbe {
        fn is_open(this: &PathProbe) -> bool;
    }
    impl SyncAnswer {
        async fn finish(this: SyncAnswer, last: Vec<u8>) -> Result<(), SyncError>;
    }
    impl SyncReply {
        async fn answer(this: SyncReply, answer: Vec<u8>) -> Result<Bytes, SyncError>;
    }
    impl Transport {
        async fn bind(config: TransportConfig) -> Result<(Transport, Incoming), BindError>;
        fn me(this: &Transport) -> PeerId;
        fn local_addr(this: &Transport) -> SocketAddr;
        fn advertised(this: &Transport) -> Vec<SocketAddr>;
        fn send_packet(
            this: &Transport, kind: PacketKind, to: impl IntoIterator<Item = SocketAddr>, body: &[u8],
        ) -> bool;
        async fn connect(this: &Transport, addrs: &[SocketAddr], expect: Option<PeerId>) -> Result<Link, ConnectError>;
        fn link(this: &Transport, peer: &PeerId) -> Option<Link>;
        fn links(this: &Transport) -> Vec<Link>;
        fn close(this: &Transport, peer: &PeerId, why: Close);
        fn refuse(this: &Transport, peer: PeerId, until: Now);
        fn stop_receive(this: &Transport, peer: &PeerId, task: &TaskId, block: BlockIndex);
        fn places_of(this: &Transport, peer: &PeerId) -> [Option<SocketAddr>; 2];
        fn elsewhere(this: &Transport, peer: &PeerId) -> Option<SocketAddr>;
        fn has_way(this: &Transport, to: SocketAddr) -> bool;
        fn set_told_addrs(this: &Transport, peer: &PeerId, addrs: &[SocketAddr]);
        async fn shutdown(this: &Transport);
    }
}
