//! Content-addressed files that several authorities serve.

use std::time::Duration;

use super::cluster::Cluster;
use crate::file::ids::{BlockIndex, Digest, VersionId};

const DIGEST: Digest = Digest::Sha256([7; 32]);
const OURS: &str = "https://ours.example:443";
const THEIRS: &str = "https://theirs.example:443";

#[test]
fn versions_are_read_only_from_their_own_authority() {
    let mut cluster = Cluster::new(6);
    let ranks = cluster.by_rank();
    let (first, stranger, friend) = (ranks[3], ranks[4], ranks[5]);
    let (ours, theirs) = (
        VersionId::of_content(&DIGEST, OURS),
        VersionId::of_content(&DIGEST, THEIRS),
    );
    cluster.want_named(first, Some(ours));
    cluster.head_of(first, Some((DIGEST, OURS)));
    assert_eq!(cluster.version(first), ours);
    cluster.want_named(stranger, Some(theirs));
    cluster.want_named(friend, Some(ours));
    cluster.read_block(first, BlockIndex(0));
    cluster.pass(Duration::from_secs(1));
    // The first reader dies, so another node must read the rest.
    cluster.dead.insert(first);
    cluster.down(first);
    cluster.pass(Duration::from_secs(5));
    // The stranger downloads the version, so that its caller can get it after the content proof.
    assert_eq!(cluster.version(stranger), ours);
    let readers: Vec<usize> = cluster.reads().iter().map(|(_, node, _)| *node).collect();
    assert!(
        readers.contains(&friend) && !readers.contains(&stranger),
        "{readers:?}, friend {friend}, stranger {stranger}"
    );
    assert_eq!(cluster.failure(stranger), None);
}
