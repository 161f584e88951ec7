//! Single files of packs, in a cache that has no room for a second copy of them.

use std::fs;

use dfnode_tests::wait::wait_until;

use super::SOURCE_REFUSED;
use super::folder::{FILES, Folder, URL, get_as, name, url_of};
use crate::fixture::Cluster;

/// The folder fits, with room for a few more of its files.
const TIGHT: &str = "cache-size = '2600K'";

#[test]
fn a_full_disk_serves_its_packs() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    a.fill_disk(true);
    folder.store.switch_off();
    assert_eq!(b.get(&url_of(3)), folder.content(3));
    folder.get(a, None, "again");
    a.fill_disk(false);
    assert!(a.has(URL));
}

#[test]
fn reading_evicts_no_pack() {
    let cluster = Cluster::start(&[TIGHT]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    folder.store.switch_off();
    folder.get(a, None, "again");
    a.stop();
    a.start();
    assert!(a.has(URL));
    folder.get(a, None, "restarted");
    let said = a.ok(&["rm", URL]);
    assert!(said.contains(&format!("{FILES} files")), "{said}");
    assert_eq!(a.tasks(), 0);
}

#[test]
fn rm_of_one_file_needs_no_room() {
    let cluster = Cluster::start(&[TIGHT]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    let said = a.ok(&["rm", &url_of(105)]);
    assert!(said.contains("1 file"), "{said}");
    a.stop();
    a.start();
    let lost = (0..FILES).filter(|it| !a.has(&url_of(*it)));
    assert_eq!(lost.collect::<Vec<_>>(), [105]);
    assert!(!folder.is_on_disk(a, 105));
}

#[test]
fn rm_on_a_full_disk_loses_no_neighbour() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    a.fill_disk(true);
    let file = url_of(105);
    for name in [&file, &format!("{URL}2/")] {
        let done = a.run(&["rm", name]);
        assert!(
            done.code != Some(0) && done.stderr.contains("free a few MiB"),
            "{done:#?}"
        );
    }
    let done = b.run(&["rm", "--cluster", &file]);
    assert!(format!("{done:?}").contains("free a few MiB"), "{done:#?}");
    a.stop();
    a.fill_disk(false);
    a.start();
    folder.store.take_counts();
    folder.get(a, None, "again");
    // The host may have caught up on the cluster's removal.
    assert!(folder.store.take_counts().files <= 1);
    a.fill_disk(true);
    a.ok(&["rm", URL]);
    assert_eq!(a.tasks(), 0);
}

#[test]
fn a_block_needs_no_room() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    a.fill_disk(true);
    b.run(&["block", &url_of(105)]);
    wait_until("the removal", || !folder.is_on_disk(a, 105));
}

#[test]
fn a_kill_during_rm_loses_no_neighbour() {
    for is_pack_gone in [false, true] {
        let cluster = Cluster::start(&[TIGHT]);
        let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        folder.get(a, None, "out");
        a.stop();
        a.start();
        let files = || fs::read_dir(a.data().join("cache")).unwrap().count();
        let (packs, before) = (a.packs(), files());
        let _removal = a.spawn(&["rm", &url_of(105)]);
        // A pause between two looks would miss the moment.
        wait_until("the removal", || {
            (0..10_000).any(|_| a.packs() < packs || !is_pack_gone && files() > before + 40)
        });
        a.kill();
        a.start();
        let lost = (0..FILES).step_by(4).filter(|it| !a.has(&url_of(*it)));
        assert_eq!(lost.collect::<Vec<_>>(), [0_usize; 0]);
    }
}

#[test]
fn a_pin_takes_the_room_of_its_packs() {
    let cluster = Cluster::start(&[TIGHT]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    folder.store.take_counts();
    a.ok(&["pin", URL, "--hosts=1", "--wait"]);
    assert_eq!(folder.store.take_counts().files, 0);
    assert_eq!((a.packs(), a.tasks()), (0, FILES as u64));
}

#[test]
fn a_pin_on_a_full_disk_dissolves_no_pack() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    let packs = a.packs();
    a.fill_disk(true);
    assert_ne!(a.run(&["pin", URL, "--hosts=1", "--wait"]).code, Some(0));
    a.fill_disk(false);
    assert_eq!(a.packs(), packs);
    assert!(a.has(URL));
}

#[test]
fn a_refusal_takes_no_file_from_other_readers() {
    let cluster = Cluster::start(&[TIGHT]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &["ann", "eve"]));
    for user in ["ann", "eve"] {
        folder.get(a, Some(user), user);
    }
    a.fill_disk(true);
    folder
        .store
        .set_readers(&format!("data/set/{}", name(5)), &["ann"]);
    let get =
        |user, flags: &[&str]| get_as(a, Some(user), &[&[&*url_of(5), "-o", "-"], flags].concat());
    wait_until("the refusal", || {
        get("eve", &["--max-age", "0"]).code == SOURCE_REFUSED
    });
    wait_until("the file's return to its pack", || {
        a.tasks() == a.packs() as u64
    });
    folder.store.fail_with(503);
    assert_ne!(get("eve", &["--timeout", "3s"]).code, Some(0));
    get("ann", &["--max-age", "0"]).expect_success("get");
}

#[test]
fn a_pack_does_not_undo_a_refusal() {
    for readers in [&[][..], &["ann"]] {
        let cluster = Cluster::start(&[""]);
        let ([a], folder) = (cluster.each(), Folder::new(&cluster, readers));
        let (user, url) = (readers.first().copied(), url_of(5));
        let get = |flags: &[&str]| get_as(a, user, &[&[&*url, "-o", "-"], flags].concat());
        folder.get(a, user, "out");
        a.fill_disk(true);
        get(&[]).expect_success("get");
        let key = format!("data/set/{}", name(5));
        folder.store.set_readers(&key, &["bob"]);
        let refused = || get(&["--max-age", "0"]).code == SOURCE_REFUSED;
        wait_until("the refusal", refused);
        folder.store.fail_with(503);
        let done = get(&["--timeout", "3s"]);
        assert!(done.code != Some(0) && done.stdout.is_empty(), "{done:#?}");
    }
}
