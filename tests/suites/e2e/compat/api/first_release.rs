//! The names that 1520573 has and ef1c14e lacks.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use dfnode_gossip::{Gossip, PeerId};
use dfnode_node::discovery::remembered::{load, save};
use dfnode_node::source::{OWN_AUTHORITY, TrustError, trusting};
use dfnode_tracker::{LocalTracker, TaskId, best_homes};
use rustls::ClientConfig;

constants! {
    OWN_AUTHORITY: &str;
}

aliases! {
    dfnode_tracker::Arrival = dfnode_tracker::Verdict;
    dfnode_tracker::Grant = dfnode_tracker::UploadOffer;
    dfnode_tracker::HomeProbe = dfnode_tracker::CoordinatorProbe;
    dfnode_tracker::HomeState = dfnode_tracker::CoordinatorState;
    dfnode_tracker::Wish = dfnode_tracker::DownloadRequest;
    TrustError = dfnode_node::outbound::TrustError;
    dfnode_proxy::Patience = dfnode_proxy::Timeouts;
}

functions! {
    fn best_homes(task: &TaskId, members: impl Iterator<Item = PeerId>, count: usize) -> Vec<PeerId>;
    fn trusting<'a>(pems: impl IntoIterator<Item = &'a [u8]>) -> Result<ClientConfig, TrustError>;
    fn load(data: &Path) -> Vec<SocketAddr>;
    fn save(data: &Path, addrs: &[SocketAddr]) -> io::Result<()>;
}

methods! {
    impl Gossip {
        fn glance(this: &Gossip) -> [u8; 16];
        fn saw_the_same(this: &mut Gossip, from: PeerId);
    }
    impl LocalTracker {
        fn acting_homes(this: &LocalTracker) -> usize;
    }
}

#[test]
fn saved_members_are_loaded_in_order() {
    let data = tempfile::tempdir().unwrap();
    assert_eq!(load(data.path()), []);
    let addrs = [3, 1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    save(data.path(), &addrs).unwrap();
    assert_eq!(load(data.path()), addrs);
}
