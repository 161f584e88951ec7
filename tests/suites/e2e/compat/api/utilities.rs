//! The small modules of `dfnode_node`.

use std::error::Error;
use std::fmt::Display;
use std::fs::File;
use std::hash::Hash;
use std::io::{self, ErrorKind, Read};
use std::num::NonZeroU64;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use dfnode_gossip::Now;
use dfnode_node::ambient::{Clock, random_bytes, seed, unix_millis};
use dfnode_node::disk::is_full;
use dfnode_node::folder::{make, make_trusted};
use dfnode_node::limits::{ByteRate, ByteSize, Limiter, ParseBytesError, TokenBucket};
use dfnode_node::service_user::owner_of;
use dfnode_node::store::{Progress, Store, WriteFailure};
use dfnode_node::text::{EncodingError, decode, read, read_bytes};
use dfnode_node::trusted_path::{check, open};
use dfnode_node::whole_digest::{Algorithm, DigestError, Hasher, WholeDigest, of_file, of_task};
use dfnode_tracker::{Digest, Meta, TaskId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

structs! {
    Clock {}
    ByteSize(u64)
}

enums! {
    ParseBytesError { Number(String), Unit(String), TooLarge(String), Zero }
    EncodingError { Unsupported(&'static str), Legacy(usize) }
    Algorithm { Sha256, Md5, Blake3 }
    DigestError { Gone, Write(WriteFailure), Read(io::Error) }
}

traits! {
    Clock: [Copy];
    ByteRate: [
        Copy, DeserializeOwned, Display, FromStr<Err = ParseBytesError>, Hash, Into<String>, Ord, Serialize,
        TryFrom<String, Error = ParseBytesError>,
    ];
    ByteSize: [
        Copy, DeserializeOwned, Display, FromStr<Err = ParseBytesError>, Hash, Into<String>, Ord, Serialize,
        TryFrom<String, Error = ParseBytesError>,
    ];
    ParseBytesError: [Clone, Eq, Error];
    TokenBucket: [Clone];
    Limiter: [Clone, Default];
    EncodingError: [Copy, Eq, Error];
    Algorithm: [Copy, Ord];
    DigestError: [Error, From<WriteFailure>, From<io::Error>];
    Hasher: [Clone];
    WholeDigest: [];
}

functions! {
    fn unix_millis() -> u64;
    fn random_bytes() -> [u8; 8];
    fn seed() -> u64;
    const fn is_full(error: ErrorKind) -> bool;
    fn make(folder: &Path, mode: u32) -> io::Result<()>;
    fn make_trusted(folder: &Path, mode: u32) -> io::Result<()>;
    fn owner_of(folder: &Path) -> Option<u32>;
    fn read(file: impl Read, limit: u64) -> io::Result<String>;
    fn read_bytes(file: impl Read, limit: u64) -> io::Result<Vec<u8>>;
    fn decode(bytes: &[u8]) -> Result<String, EncodingError>;
    fn check(path: &Path) -> io::Result<()>;
    fn open(path: &Path) -> io::Result<File>;
    async fn of_task(store: &Store, task: TaskId, meta: &Meta, wanted: &[Digest]) -> Result<Vec<Digest>, DigestError>;
    async fn of_file(file: File, length: u64, algorithms: &[Algorithm]) -> Result<Vec<Digest>, DigestError>;
}

methods! {
    impl Clock {
        fn now() -> Now;
        fn instant(at: Now) -> Instant;
    }
    impl ByteRate {
        const fn per_sec(bytes: NonZeroU64) -> ByteRate;
        const fn get(this: ByteRate) -> u64;
    }
    impl TokenBucket {
        fn new(rate: ByteRate) -> TokenBucket;
        const fn burst_bytes(this: &TokenBucket) -> u64;
        fn take(this: &mut TokenBucket, now: Now, bytes: u64) -> Now;
    }
    impl Limiter {
        const fn unlimited() -> Limiter;
        fn new(rate: ByteRate) -> Limiter;
        fn of(rate: Option<ByteRate>) -> Limiter;
        fn is_unlimited(this: &Limiter) -> bool;
        async fn take(this: &Limiter, bytes: u64);
        fn claim(this: &Limiter, bytes: u64) -> Duration;
    }
    impl Algorithm {
        const fn of(digest: &Digest) -> Algorithm;
    }
    impl Hasher {
        fn new(algorithms: &[Algorithm]) -> Hasher;
        fn update(this: &mut Hasher, bytes: &[u8]);
        fn finish(this: Hasher) -> Vec<Digest>;
    }
    impl WholeDigest {
        fn follow(file: File, progress: Receiver<Progress>, algorithms: &[Algorithm]) -> WholeDigest;
        async fn finish(this: WholeDigest) -> Result<Vec<Digest>, DigestError>;
    }
}
