//! Packs without room in the cache, with blocked or withdrawn files, and beside a released node.

use std::thread;

use dfnode_tests::files::sha256;
use dfnode_tests::releases::{FIFTH, Released};
use dfnode_tests::wait::wait_until;

use super::SOURCE_REFUSED;
use super::folder::{FILES, Folder, URL, get_as, name, url_of};
use crate::fixture::{Cluster, Node};
use crate::mixed;

/// With these flags, a folder's files come one by one.
const WITHOUT_PACKS: &[&str] = &["--files-at-once", "8"];

/// The sum of the series whose names begin like this.
fn metric(node: &Node, name: &str) -> u64 {
    let (_, page) = node.api("/metrics", &[]);
    let series = page.lines().filter(|it| it.starts_with(name));
    let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    series.map(value).sum()
}

fn from_source(node: &Node) -> u64 {
    metric(node, "dfnode_received_source_bytes")
}

/// Has one host get the folder alone, and then two together. The source must send none of them more than one copy.
fn get_without_room(cluster: &Cluster, readers: &[&str]) {
    let ([a, b, c], folder) = (cluster.each(), Folder::new(cluster, readers));
    let user = readers.first().copied();
    folder.get(a, user, "out");
    assert_eq!(folder.store.take_counts().files, FILES);
    thread::scope(|scope| {
        scope.spawn(|| folder.get(b, user, "out"));
        folder.get(c, user, "out");
    });
    for node in [a, b, c] {
        let sent = cluster.source.bytes_to(node);
        assert!(sent <= folder.bytes(), "{sent}");
        assert_eq!(from_source(node), sent);
    }
}

#[test]
fn a_nearly_full_disk_costs_no_second_copy() {
    let cluster = Cluster::start(&["keep-free = '900G'"; 3]);
    for node in cluster.each::<3>() {
        node.limit_disk(Some(100 << 20));
    }
    get_without_room(&cluster, &[]);
    let [a, ..] = cluster.each::<3>();
    let reason = "dfnode_download_bypasses_total{reason=\"no-space\"}";
    assert!(metric(a, "dfnode_streamed_downloads") + metric(a, reason) > 0);
}

#[test]
fn a_small_cache_costs_no_second_copy() {
    for (size, readers) in [("1M", &[][..]), ("200K", &["ann"])] {
        let setting = format!("cache-size = '{size}'");
        let cluster = Cluster::start(&[setting.as_str(); 3]);
        get_without_room(&cluster, readers);
        for node in cluster.each::<3>() {
            // Files that came one by one would be a download each.
            let downloads = metric(node, "dfnode_downloads_total");
            assert!((1..10).contains(&downloads), "{size}: {downloads}");
        }
    }
}

#[test]
fn a_failed_packs_bytes_count_and_its_download_has_not_failed() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    // The source sends this file to a pack's reader, which cannot use it.
    let last = name(FILES - 1);
    let other = vec![0; folder.content(FILES - 1).len()];
    folder.store.list_as(&format!("data/set/{last}"), &other);
    folder.get(a, None, "out");
    assert_eq!(from_source(a), folder.bytes());
    assert_eq!(metric(a, "dfnode_download_failures"), 0);
}

#[test]
fn a_refused_object_costs_no_second_copy_of_its_pack() {
    let cluster = Cluster::start(&[""; 3]);
    let (nodes, mut folder) = (
        cluster.each::<3>().each_ref(),
        Folder::new(&cluster, &["ann"]),
    );
    let refused = name(FILES - 5);
    folder.put(&refused, &["nobody"]);
    let get = |node| {
        let done = get_as(node, Some("ann"), &[URL, "-o", "out"]);
        assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
        assert_eq!(folder.missing(node, "out"), [refused.as_str()]);
    };
    thread::scope(|scope| {
        scope.spawn(|| get(nodes[0]));
        get(nodes[1]);
    });
    get(nodes[2]);
    let sent: u64 = nodes.map(|it| cluster.source.bytes_to(it)).iter().sum();
    assert!(sent <= folder.bytes() * 21 / 20, "{sent}");
    // The files that were kept stay private.
    let neighbour = url_of(FILES - 6);
    for user in [None, Some("eve")] {
        let done = get_as(nodes[0], user, &[&neighbour, "-o", "stolen"]);
        assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
    }
}

#[test]
fn a_blocked_digest_leaves_every_pack() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for node in [a, b] {
        folder.get(node, None, "out");
        assert!(folder.is_on_disk(node, 5));
    }
    a.ok(&["block", &format!("sha256:{}", sha256(folder.content(5)))]);
    for node in [a, b] {
        wait_until("the removal", || !folder.is_on_disk(node, 5));
        assert!(!node.has(&url_of(5)) && node.has(&url_of(6)));
    }
    folder.store.switch_off();
    let done = get_as(
        b,
        None,
        &[&url_of(5), "-o", "one", "--no-source", "--timeout", "5s"],
    );
    assert_ne!(done.code, Some(0), "{done:#?}");
}

#[test]
fn a_restart_uncovers_a_withdrawn_file() {
    for flags in [WITHOUT_PACKS, &[]] {
        let cluster = Cluster::start(&["", ""]);
        let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, &[]));
        let get = |node, output| get_as(node, None, &[&[URL, "-o", output], flags].concat());
        get(a, "out").expect_success("get");
        a.stop();
        b.stop();
        folder
            .store
            .set_readers(&format!("data/set/{}", name(5)), &["ann"]);
        // The file is thus in a new pack, whose reader finds it in the old one.
        folder.put(&name(6), &[]);
        a.start();
        b.start();
        for node in [a, b] {
            node.wait_for_hosts(2);
        }
        for node in [b, a] {
            assert_eq!(get(node, "again").code, SOURCE_REFUSED, "{flags:?}");
            assert_eq!(folder.missing(node, "again"), [name(5)]);
        }
    }
}

#[test]
fn a_release_chooses_a_version_that_it_can_get() {
    let Some(released) = Released::find(FIFTH) else {
        return;
    };
    let cluster = mixed::start(&released, "drain-timeout = '0s'");
    let [new, old] = cluster.each();
    cluster.source.store.put("data/set/first", b"first");
    old.ok(&["get", URL, "-o", "out"]);
    let folder = Folder::new(&cluster, &[]);
    folder.get(new, None, "out");
    // The release learns of the second version, but gets none of its new files.
    old.ok(&["get", URL, "-o", "few", "--include", "first"]);
    folder.store.switch_off();
    let done = old.run(&["get", URL, "-o", "again"]);
    done.expect_success("get");
    assert_eq!(std::fs::read(old.path("again/first")).unwrap(), b"first");
}

#[test]
fn ls_counts_every_packed_file() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    a.get(&url_of(0));
    let listed = a.json(&["ls"]);
    let [row] = &listed["content"].as_array().unwrap()[..] else {
        panic!("{listed}");
    };
    assert!(
        row["files"] == FILES && row["bytes"] == folder.bytes(),
        "{row}"
    );
    assert_eq!(row["holders"]["count"], 1);
}

#[test]
fn a_placeholder_tag_hides_no_change() {
    for tag in ["", "00000000000000000000000000000000-1"] {
        let cluster = Cluster::start(&["", ""]);
        let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, &[]));
        folder.store.set_placeholder_tag(tag);
        folder.get(a, None, "out");
        folder.put(&name(3), &[]);
        for (node, output) in [(a, "out"), (a, "new"), (b, "out")] {
            node.ok(&["get", URL, "-o", output, "--max-age", "0"]);
            assert_eq!(folder.missing(node, output), [""; 0], "{tag}");
        }
    }
}
