//! A crowd passes a small file down a tree.

use std::time::Duration;

use bytes::Bytes;

use super::cluster::{Cluster, task};
use crate::small_files::{FileMessage, WHOLE_FILE};
use crate::{BlockDigest, BlockIndex, LinkState, Message, Output, Tracker as _};

const HOSTS: u8 = 20;
const CONTENT: [u8; 1000] = [7; 1000];

struct Crowd {
    cluster: Cluster,
    /// Who has asked whom.
    asks: Vec<(usize, usize)>,
}

impl Crowd {
    /// All hosts are linked and want the file, of which host 0 has the head.
    fn waiting() -> Self {
        let mut cluster = Cluster::new(HOSTS);
        cluster.file_bytes = CONTENT.len() as u64;
        for node in 0..HOSTS.into() {
            for other in (0..HOSTS.into()).filter(|other| *other != node) {
                let (now, peer) = (cluster.now, cluster.peer(other));
                cluster.nodes[node].handle_link(now, peer, LinkState::Up);
                cluster.nodes[node].handle_file_message(now, peer, FileMessage::Supported);
            }
            cluster.want(node);
        }
        cluster.head(0);
        let asks = Vec::new();
        let mut crowd = Self { cluster, asks };
        crowd.deliver();
        crowd
    }

    fn deliver(&mut self) {
        let cluster = &mut self.cluster;
        for from in 0..HOSTS.into() {
            while let Some((to, message)) = cluster.nodes[from].poll_file_message() {
                let (now, peer, to) = (cluster.now, cluster.peer(from), cluster.number(&to));
                cluster.nodes[to].handle_file_message(now, peer, message);
                if matches!(message, FileMessage::Ask(..)) {
                    self.asks.push((from, to));
                }
            }
        }
        cluster.settle();
    }

    /// Ends the read, and carries every whole file that is sent.
    fn finish(&mut self) {
        let cluster = &mut self.cluster;
        let (now, lease) = (cluster.now, cluster.reads()[0].2.id);
        let digest = BlockDigest::of(&CONTENT);
        cluster.nodes[0].handle_source_block(now, &task(), lease, BlockIndex(0), digest);
        cluster.end_read(0);
        let mut next = 0;
        while let Some((_, from, output)) = cluster.done.get(next) {
            next += 1;
            if let Output::SendBlock {
                to,
                version,
                block: WHOLE_FILE,
                ..
            } = *output
            {
                let (_, trailer) = cluster.nodes[*from].file_trailer(&task(), version).unwrap();
                let payload = Bytes::from([&CONTENT[..], &trailer].concat());
                let (from, to) = (cluster.peer(*from), cluster.number(&to));
                cluster.nodes[to].handle_file(now, from, (task(), version), &payload);
                cluster.settle();
            }
        }
    }

    fn takers_of(&self, node: usize) -> Vec<usize> {
        let asks = self.asks.iter().filter(|(_, to)| *to == node);
        asks.map(|(from, _)| *from).collect()
    }

    fn has_greeted(&self, node: usize) -> bool {
        let mut sent = self.cluster.sent.iter();
        sent.any(|(_, from, _, message)| *from == node && matches!(message, Message::Hello(_)))
    }
}

#[test]
fn a_crowd_waits_for_a_slow_read_and_shares_the_uploads() {
    let mut crowd = Crowd::waiting();
    crowd.cluster.pass(Duration::from_secs(2));
    crowd.deliver();
    crowd.finish();
    for node in 0..HOSTS.into() {
        assert_eq!(crowd.cluster.completions(node), 1, "{node}");
        assert!(crowd.takers_of(node).len() <= 3, "{:?}", crowd.asks);
        assert!(!crowd.has_greeted(node), "{node}");
    }
}

#[test]
fn a_supplier_that_leaves_tells_its_takers() {
    let mut crowd = Crowd::waiting();
    let mut relays = 1..HOSTS.into();
    let relay = relays.find(|it| !crowd.takers_of(*it).is_empty()).unwrap();
    crowd.cluster.nodes[relay].service_down(crowd.cluster.now, &task());
    crowd.deliver();
    assert!(
        crowd
            .takers_of(relay)
            .iter()
            .all(|it| crowd.has_greeted(*it))
    );
}
