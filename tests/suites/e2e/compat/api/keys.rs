//! `dfnode_node::cluster_key` and `dfnode_node::identity`.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use dfnode_gossip::PeerId;
use dfnode_node::cluster_key::{
    ClusterKeys, KEY_FILE, KEY_VARIABLE, KeyError, KeyLookup, KeyOrigin, ParseKeyError,
    SYSTEM_KEY_FILE, Token,
};
use dfnode_node::identity::{Identity, IdentityError, libp2p_peer_of, peer_of};
use libp2p::identity::Keypair;

constants! {
    KEY_FILE: &str;
    KEY_VARIABLE: &str;
    SYSTEM_KEY_FILE: &str;
    dfnode_node::identity::KEY_FILE: &str;
}

structs! {
    KeyLookup { file: Option<PathBuf>, variable: Option<String>, data: PathBuf, system: PathBuf }
}

enums! {
    ParseKeyError { Empty, Malformed, TooMany }
    KeyOrigin { File(PathBuf), Variable, Created(PathBuf) }
    KeyError {
        File { path: PathBuf, source: io::Error }, Content { path: PathBuf, source: ParseKeyError },
        Variable(ParseKeyError),
    }
    IdentityError {
        File { path: PathBuf, source: io::Error }, NotPrivate { path: PathBuf, mode: u32 }, Damaged { path: PathBuf },
    }
}

traits! {
    Token: [Clone, Display, Eq, FromStr<Err = ParseKeyError>];
    ParseKeyError: [Copy, Eq, Error];
    ClusterKeys: [Clone, Eq, FromStr<Err = ParseKeyError>];
    KeyLookup: [Clone];
    KeyOrigin: [Clone, Eq];
    KeyError: [Error];
    Identity: [Clone];
    IdentityError: [Error];
}

functions! {
    fn peer_of(peer: &libp2p::PeerId) -> Option<PeerId>;
    fn libp2p_peer_of(peer: &PeerId) -> Option<libp2p::PeerId>;
}

methods! {
    impl Token {
        fn generate() -> Token;
    }
    impl ClusterKeys {
        const fn new(current: Token) -> ClusterKeys;
        fn with_previous(this: ClusterKeys, previous: Token) -> ClusterKeys;
        fn open() -> ClusterKeys;
        const fn is_open(this: &ClusterKeys) -> bool;
        const fn current(this: &ClusterKeys) -> &Token;
        fn accepted(this: &ClusterKeys) -> impl Iterator<Item = &Token>;
    }
    impl KeyLookup {
        fn remember(this: &KeyLookup, keys: &ClusterKeys) -> io::Result<()>;
        fn new(file: Option<PathBuf>, data: &Path) -> KeyLookup;
        fn find(this: &KeyLookup) -> Result<Option<(ClusterKeys, KeyOrigin)>, KeyError>;
        fn find_or_create(this: &KeyLookup) -> Result<(ClusterKeys, KeyOrigin), KeyError>;
    }
    impl Identity {
        fn generate() -> Identity;
        fn from_secret(secret: [u8; 32]) -> Identity;
        fn load_or_create(data: &Path) -> Result<Identity, IdentityError>;
        const fn peer(this: &Identity) -> PeerId;
        const fn keypair(this: &Identity) -> &Keypair;
        fn sign(this: &Identity, bytes: &[u8]) -> [u8; 64];
    }
}
