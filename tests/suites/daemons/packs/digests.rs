//! Blocks of the digests of packed files.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use dfnode_tests::files::sha256;
use dfnode_tests::wait::wait_until;

use super::folder::{FILES, Folder, get_as, name, url_of};
use crate::fixture::{Cluster, Node};

fn block(node: &Node, content: &[u8]) {
    node.ok(&["block", &format!("sha256:{}", sha256(content))]);
}

/// The files that have the digests of packs, and when each was written.
fn saved_digests(node: &Node) -> BTreeMap<PathBuf, SystemTime> {
    let files = fs::read_dir(node.data().join("packs")).unwrap().flatten();
    let files = files.filter(|it| it.path().extension().is_some_and(|it| it == "sha256"));
    files
        .map(|it| (it.path(), it.metadata().unwrap().modified().unwrap()))
        .collect()
}

#[test]
fn a_digest_is_found_after_its_pack_is_dissolved() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    for number in [5, 6] {
        assert!(folder.is_on_disk(a, number));
        block(a, folder.content(number));
        wait_until("the removal", || !folder.is_on_disk(a, number));
        assert!(!a.has(&url_of(number)) && a.has(&url_of(7)));
    }
}

#[test]
fn a_pack_is_hashed_once_unless_its_digests_are_damaged() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    block(a, b"one");
    let saved = saved_digests(a);
    assert_eq!(saved.len() as u64, a.tasks());
    a.stop();
    a.start();
    block(a, b"another");
    assert_eq!(saved_digests(a), saved);
    block(a, folder.content(FILES - 1));
    wait_until("the removal", || !folder.is_on_disk(a, FILES - 1));
    for path in saved_digests(a).keys() {
        fs::write(path, vec![0; fs::read(path).unwrap().len()]).unwrap();
    }
    block(a, folder.content(0));
    wait_until("the removal", || !folder.is_on_disk(a, 0));
}

#[test]
fn a_blocked_old_version_goes_alone() {
    for (is_old_unpacked, is_new_packed) in [(false, false), (false, true), (true, true)] {
        let cluster = Cluster::start(&[""]);
        let ([a], mut folder) = (cluster.each(), Folder::new(&cluster, &[]));
        folder.get(a, None, "out");
        let old = folder.content(5).to_vec();
        if is_old_unpacked {
            assert_eq!(a.get(&url_of(5)), old);
        }
        folder.put(&name(5), &[]);
        if is_new_packed {
            folder.get(a, None, "again");
        } else {
            get_as(a, None, &[&url_of(5), "-o", "one", "--max-age", "0"]).expect_success("get");
        }
        let new = folder.files.insert(name(5), old.clone()).unwrap();
        assert!(folder.is_on_disk(a, 5));
        block(a, &old);
        wait_until("the removal", || !folder.is_on_disk(a, 5));
        folder.files.insert(name(5), new);
        folder.store.take_counts();
        folder.get(a, None, "last");
        let sent = folder.store.take_counts().files;
        assert_eq!(sent, 0, "{is_old_unpacked} {is_new_packed}");
    }
}
