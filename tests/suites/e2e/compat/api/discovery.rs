//! `dfnode_node::discovery`.

use std::error::Error;
use std::fmt::Display;
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use dfnode_node::discovery::remembered::{MAX_REMEMBERED, MEMBERS_FILE};
use dfnode_node::discovery::{
    Candidate, Discovery, DiscoveryConfig, FoundBy, JoinLine, JoinTarget, MdnsConfig,
    ParseTargetError, Search, Tried, read_join_file,
};
use libp2p::PeerId;

constants! {
    MEMBERS_FILE: &str;
    MAX_REMEMBERED: usize;
}

aliases! {
    JoinLine = (usize, Result<JoinTarget, ParseTargetError>);
}

structs! {
    Candidate { addr: SocketAddr, found_by: FoundBy }
    DiscoveryConfig {
        join: Vec<JoinTarget>, join_file: Option<PathBuf>, remembered: Vec<SocketAddr>, mdns: Option<MdnsConfig>,
    }
    MdnsConfig { me: PeerId, advertised: Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync> }
}

enums! {
    FoundBy { Remembered, Join, JoinFile, Mdns }
    Tried { Member, Myself, Failed }
    Search { Dial(Candidate), Ping(Vec<SocketAddr>) }
}

traits! {
    Candidate: [Copy, Eq];
    FoundBy: [Copy, Hash, Ord];
    Tried: [Copy, Eq];
    JoinTarget: [Clone, Display, FromStr<Err = ParseTargetError>, Hash, Ord];
    ParseTargetError: [Clone, Eq, Error];
    Search: [];
    DiscoveryConfig: [Default];
    MdnsConfig: [];
    Discovery: [];
}

functions! {
    fn read_join_file(path: &Path) -> io::Result<Vec<JoinLine>>;
}

methods! {
    impl JoinTarget {
        fn addr(this: &JoinTarget) -> Option<SocketAddr>;
    }
    impl Discovery {
        fn start(config: DiscoveryConfig) -> Discovery;
        async fn next(this: &mut Discovery) -> Search;
        fn tried(this: &mut Discovery, candidate: Candidate, tried: Tried);
        fn set_alone(this: &mut Discovery, alone: bool);
        fn has_targets(this: &Discovery) -> bool;
        fn is_looking_up(this: &Discovery) -> bool;
    }
}
