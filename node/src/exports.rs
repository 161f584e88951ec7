//! The public modules whose code lies in the internal crates.
//!
//! Items are listed by name, because the internal crates offer more than the library promises.

/// The clock and system randomness.
pub mod ambient {
    pub use dfnode_base::ambient::{Clock, random_bytes, seed, unix_millis};
}

/// The cluster key: a shared secret that grants membership.
pub mod cluster_key {
    pub use dfnode_transport::cluster_key::{
        ClusterKeys, KEY_FILE, KEY_VARIABLE, KeyError, KeyLookup, KeyOrigin, ParseKeyError,
        SYSTEM_KEY_FILE, Token,
    };
}

/// Finds addresses of members in the configuration, in the last run's member list, and by mDNS.
pub mod discovery {
    pub use dfnode_transport::discovery::{
        Candidate, Discovery, DiscoveryConfig, FoundBy, JoinLine, JoinTarget, MdnsConfig,
        ParseTargetError, Search, Tried, read_join_file,
    };

    /// Saves how to find the cluster, so that a restarted node can rejoin without `--join` or mDNS.
    pub mod remembered {
        pub use dfnode_transport::discovery::remembered::{
            MAX_REMEMBERED, MEMBERS_FILE, load, save,
        };
    }
}

/// Disk errors.
pub mod disk {
    pub use dfnode_base::disk::is_full;
}

/// Creates folders with an exact mode, regardless of the umask.
pub mod folder {
    pub use dfnode_base::folder::{make, make_trusted};
}

/// Requests to a node, and the events of a download.
pub mod get {
    pub use dfnode_api::get::{
        Auth, ByteStream, BytesView, CacheFile, Caller, Claim, ContentName, Download,
        DownloadSender, Fetch, GetError, GetEvent, GetProgress, GetRequest, GetSummary, Gone,
        HeaderRole, NO_VALIDATOR, PeerView, RemoveError, RemoveOutcome, RemoveRequest, Retry, Role,
        SourcePolicy, SourceWait, Started, Status, StreamError, TaskName, TaskView, WaitReason,
        WaitReasonCell, check_header_count,
    };
}

/// The node's identity: a persistent ed25519 key.
pub mod identity {
    pub use dfnode_transport::identity::{
        Identity, IdentityError, KEY_FILE, libp2p_peer_of, peer_of,
    };
}

/// Byte counts and rate limiting.
pub mod limits {
    pub use dfnode_base::limits::{ByteRate, ByteSize, Limiter, ParseBytesError, TokenBucket};
}

/// The registry behind `/metrics`.
pub mod metrics {
    pub use dfnode_base::metrics::{Label, Metric, Metrics};
}

/// Short texts that members keep for each other, so that they outlast a source's outage.
pub mod notes {
    pub use dfnode_store::notes::{Found, MAX_NOTE_BYTES, Note, Reach};
}

/// Outgoing HTTP connections to sources and registries, for the node and its proxy.
pub mod outbound {
    pub use dfnode_http::{
        Allowlist, Body, BodyError, ConnectionLogins, DialConfig, DialError, Dialer, DirectRule,
        HostPattern, HttpClient, HttpError, HttpProxy, OWN_CA_NAME, OWN_CA_NAME as OWN_AUTHORITY,
        ParseDirectError, ParseHostError, Routes, Stream, TlsError, TlsTrust, TrustError,
        UnusableProxy, Via, basic, copy, keep_alive, trusting,
    };

    /// DNS lookups through the system resolver.
    pub mod lookup {
        pub use dfnode_base::dns::{LookupError, Names, time_limit};
    }

    /// HTTP origins: scheme, host and port.
    pub mod origin {
        pub use dfnode_http::origin::{Authority, Origin, Scheme};
    }
}

/// Nodes of another cluster, which a node asks for bytes before it reads a source.
pub mod parent {
    pub use dfnode_source::parent::{ParentConfig, ParentUrl, is_about_a_parent};
}

/// The user that the packages' systemd service runs as.
pub mod service_user {
    pub use dfnode_base::service_user::owner_of;
}

/// Reads from sources, one extent at a time.
pub mod source {
    pub use dfnode_credentials::NodeKey;
    pub use dfnode_http::{in_ascii, leave_origin};
    #[doc(hidden)]
    pub use dfnode_source::{normalize, pack::is_in_store};
    // The first release has these here.
    pub use dfnode_http::{OWN_CA_NAME as OWN_AUTHORITY, TrustError, trusting};
    pub use dfnode_source::{
        Confirmed, HeadAt, Held, Patience, ReadRequest, Redacted, Source, SourceConfig,
        SourceEvent, SourceRead, SourceRequest, SourceSetupError, UnknownScheme, check_scheme,
        held, is_credentialed, known_schemes, named_version, settles_in, validated_version, varies,
        varies as is_chosen,
    };
}

/// The crash-safe block cache on disk.
pub mod store {
    pub use dfnode_store::{
        About, MAX_FRESH_TIME, OpenError, Opened, Pin, Progress, PutError, ReadError, ReserveError,
        SpaceWatch, SpaceWatch as PlaceWatch, SpaceWatch as RoomWatch, Store, StoreConfig,
        StoreEvent, StoreStats, StoredTask, TaskSummary, WORTH_BYTES, WriteFailure, disk_bytes,
    };
    #[doc(hidden)]
    pub use dfnode_store::{
        ClientWriteGuard, DEFAULT_SHARE_SPACE, LocatedVersion, LocationKind, Portion,
        ProtectedFrom, SpaceLimits, UnsavedHold, version_id,
    };
}

/// Decodes the text files that users write, on any system and with any editor.
pub mod text {
    pub use dfnode_base::text_encoding::{EncodingError, decode, read, read_bytes};
}

/// The transport between nodes. One port carries QUIC links and sealed packets over UDP, and blocks over TCP.
pub mod transport {
    pub use dfnode_transport::{
        Arrival, BindError, BlockHeader, BlockPermit, BlockPermit as Room, Close, ConnectError,
        DEFAULT_PORT, Incoming, Link, MAX_PACKET_BODY_BYTES, PacketKind, PathProbe, Reach,
        SEAL_BYTES, SendBlockError, SendMessageError, SyncAnswer, SyncError, SyncReply, TlsError,
        Transport, TransportConfig, Visit, is_lost,
    };
}

/// Checks that no untrusted user can have planted a file.
pub mod trusted_path {
    pub use dfnode_base::trusted_path::{check, open, writable_key};
}

/// Computes whole-file digests during the download.
pub mod whole_digest {
    pub use dfnode_store::whole_digest::{
        Algorithm, DigestError, Hasher, WholeDigest, of_file, of_task,
    };
}
