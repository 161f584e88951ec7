//! The packs of 0.5.0, in its data folder and in a mixed cluster.

use dfnode_tests::releases::{FIFTH, Released, SIXTH};

use super::folder::{FILES, Folder, URL, get_as, name, url_of};
use crate::fixture::Cluster;
use crate::mixed;

const SETTINGS: &str = "drain-timeout = '0s'";

fn start(released: &Released) -> Cluster {
    let cluster = Cluster::prepare(&[SETTINGS]);
    cluster.nodes[0].start_release(released.program());
    cluster
}

#[test]
fn public_packs_outlast_an_upgrade_and_an_outage() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = start(&released);
    let ([node], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(node, None, "before");
    let packs = node.packs();
    folder.store.fail_with(503);
    node.upgrade();
    assert!(packs > 0 && node.packs() == packs && node.has(URL));
    assert_eq!(node.get(&url_of(3)), folder.content(3));
    folder.get(node, None, "after");
}

#[test]
fn private_packs_outlast_an_upgrade_and_stay_private() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    let cluster = start(&released);
    let ([node], mut folder) = (cluster.each(), Folder::new(&cluster, &["ann", "bob"]));
    folder.put(&name(150), &["ann"]);
    folder.get(node, Some("ann"), "before");
    assert!(node.packs() > 0);
    node.upgrade();
    folder.store.take_counts();
    folder.get(node, Some("ann"), "after");
    assert_eq!(folder.store.take_counts().files, 0);
    get_as(node, Some("bob"), &[URL, "-o", "bobs"]);
    assert_eq!(folder.missing(node, "bobs"), [name(150)]);
    get_as(node, None, &[URL, "-o", "anybodys"]);
    assert_eq!(folder.missing(node, "anybodys").len(), FILES);
}

#[test]
fn packs_travel_to_and_from_the_sixth_release() {
    let Some(released) = Released::find(SIXTH) else {
        return;
    };
    for order in [[0, 1], [1, 0]] {
        let cluster = mixed::start(&released, SETTINGS);
        let folder = Folder::new(&cluster, &[]);
        for node in order.map(|it| &cluster.nodes[it]) {
            folder.get(node, None, "out");
            assert!(node.packs() > 0);
        }
        assert_eq!(folder.store.take_counts().files, FILES);
    }
}

#[test]
fn a_folder_that_a_release_has_pinned_costs_no_second_copy() {
    for released in [FIFTH, SIXTH].into_iter().filter_map(Released::find) {
        let cluster = mixed::start(&released, SETTINGS);
        let ([new, old], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        old.ok(&["pin", URL, "--hosts", old.name(), "--wait"]);
        folder.store.take_counts();
        folder.get(new, None, "out");
        assert_eq!(folder.store.take_counts().files, 0);
    }
}

#[test]
fn a_release_follows_a_preheat_that_reads_packs() {
    for released in [FIFTH, SIXTH].into_iter().filter_map(Released::find) {
        let cluster = mixed::start(&released, SETTINGS);
        let ([new, old], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        new.ok(&["preheat", URL, "--wait"]);
        assert!(old.has(URL) && new.has(URL));
        folder.get(old, None, "out");
        assert_eq!(folder.store.take_counts().files, FILES);
    }
}
