//! What a download must give, and what it may cost the source.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::cluster::Node;
use crate::files::sha256_of;
use crate::lab::{Finished, Host, Lab};
use crate::servers::origin::Copies;

/// The README's guarantee: at most 1.02 copies, for any number of hosts.
pub const ONE_COPY: f64 = 1.02;

/// The file that a node's host downloads into.
pub fn output(node: &Node<'_>) -> PathBuf {
    node.host().dir().join("got")
}

/// Panics unless `done` succeeded and wrote exactly the bytes with `digest`.
pub fn expect_right(node: &Node<'_>, done: &Finished, digest: &str) {
    let name = node.host().name();
    assert!(done.code == Some(0), "{name}: {done:#?}\n{}", node.log());
    assert_eq!(sha256_of(&output(node)).as_deref(), Some(digest), "{name}");
}

/// Panics when more than `limit` copies of a file of `length` bytes were read.
pub fn expect_copies(copies: Copies, length: usize, limit: f64) {
    let (bytes, allowed) = (as_float(copies.body_bytes), as_float(length as u64) * limit);
    assert!(
        bytes <= allowed,
        "{copies:?} of {length} bytes: more than {limit} copies"
    );
}

#[expect(clippy::cast_precision_loss, reason = "counts of bytes below 2^53")]
pub fn as_float(count: u64) -> f64 {
    count as f64
}

/// The connections to the source's port, one in each line.
pub fn source_connections(lab: &Lab) -> String {
    let mut sockets = lab.source().command("ss");
    let listed = sockets
        .args(["-Htn", "state", "established", "sport = :80"])
        .output()
        .unwrap();
    String::from_utf8_lossy(&listed.stdout).into_owned()
}

/// The hosts that read from the source right now: those with a connection to its port.
pub fn readers(lab: &Lab) -> BTreeSet<String> {
    let text = source_connections(lab);
    let reads = |host: &&Host| {
        text.contains(&format!(" {}:", host.v4())) || text.contains(&format!("[{}]:", host.v6()))
    };
    lab.hosts()
        .iter()
        .filter(reads)
        .map(|host| host.name().to_owned())
        .collect()
}
