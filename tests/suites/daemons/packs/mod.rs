//! Folders of small files, which travel in packs, and listings that come in rounds.

mod answers;
mod clients;
mod compat;
mod digests;
mod faults;
mod folder;
mod histories;
mod jobs;
mod liars;
mod public;
mod room;
mod users;
mod views;

use std::fs;

use dfnode_tests::wait::wait_until;

use self::folder::{FILES, Folder, URL, get_as, name, url_of};
use crate::fixture::{Cluster, REFUSED};

const SAME_READERS: &str = "same-readers = ['s3://data/set/?endpoint=http://store.test']";
/// The exit code of a request that the source has refused.
const SOURCE_REFUSED: Option<i32> = Some(3);

#[test]
fn a_neighbour_gets_few_tasks_and_asks_for_none() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    assert_eq!(folder.store.take_counts().files, FILES);
    let reports = folder.get(b, None, "out");
    let counts = folder.store.take_counts();
    assert_eq!((counts.files, counts.checks), (0, 0));
    assert_eq!(reports.sum("from_peers"), folder.bytes());
    assert!((1..10).contains(&b.tasks()), "{}", b.tasks());
    assert!(b.has(URL) && b.has(&url_of(7)) && !b.has(&url_of(FILES)));
    // No request for an object leads to the task of a pack.
    let pack = format!("{URL}2-files.dfnode-pack?pack=00");
    assert_eq!(b.run(&["get", &pack, "-o", "pack"]).code, Some(2));
    let listed = b.ok(&["ls"]);
    assert!(listed.contains(URL) && !listed.contains("pack"), "{listed}");
    let files = b.json(&["ls", "--within", URL]).to_string();
    assert!((0..FILES).all(|it| files.contains(&url_of(it))), "{files}");
}

#[test]
fn the_source_sends_only_what_has_changed() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    folder.put(&name(100), &[]);
    folder.put("new", &[]);
    folder.store.take_counts();
    let reports = folder.get(b, None, "out");
    assert_eq!(folder.store.take_counts().files, 2);
    assert_eq!(
        reports.sum("from_source"),
        folder.bytes_of(&[&name(100), "new"])
    );
    assert_eq!(folder.get(a, None, "out").written(), 2);
    assert!(a.has(URL));
}

#[test]
fn a_pack_answers_for_one_of_its_files() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    a.stop();
    a.start();
    b.wait_for_hosts(2);
    folder.store.take_counts();
    assert_eq!(a.get(&url_of(0)), folder.content(0));
    assert_eq!(folder.store.take_counts().files, 0);
    // A download waits only briefly for the hints.
    let numbers = std::cell::Cell::new(1);
    wait_until("a file from the neighbour's pack", || {
        let number = numbers.replace(numbers.get() + 1);
        assert_eq!(b.get(&url_of(number)), folder.content(number));
        folder.store.take_counts().files == 0
    });
}

#[test]
fn a_holder_is_found_after_the_latest_ones_have_left() {
    let cluster = Cluster::start(&["", "", "", ""]);
    let ([a, b, c, d], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for node in [a, b, c] {
        folder.get(node, None, "out");
    }
    b.stop();
    c.stop();
    d.wait_for_hosts(2);
    folder.store.take_counts();
    let numbers = std::cell::Cell::new(0);
    wait_until("a file from the first host's pack", || {
        let number = numbers.replace(numbers.get() + 1);
        assert_eq!(d.get(&url_of(number)), folder.content(number));
        folder.store.take_counts().files == 0
    });
}

#[test]
fn packs_stand_in_while_the_store_is_down() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    // Only a host that has got the listing knows the folder.
    b.ok(&["get", URL, "-o", "few", "--include", &name(0)]);
    folder.store.switch_off();
    assert_eq!(b.get(&url_of(3)), folder.content(3));
    for node in [b, a] {
        folder.get(node, None, "again");
    }
    wait_until("the end of the unpacked packs", || {
        a.tasks() == FILES as u64
    });
}

#[test]
fn a_pinned_file_makes_way_for_its_packed_successor() {
    let cluster = Cluster::start(&[""]);
    let ([a], mut folder) = (cluster.each(), Folder::new(&cluster, &[]));
    let (pinned, old) = (name(3), folder.content(3).to_vec());
    a.ok(&["pin", URL, "--include", &pinned, "--hosts=1", "--wait"]);
    folder.put(&pinned, &[]);
    folder.get(a, None, "out");
    folder.store.fail_with(503);
    assert_eq!(a.get(&url_of(3)), folder.content(3));
    a.run(&["rm", "--all"]);
    folder.files.insert(pinned, old);
    assert!(folder.is_on_disk(a, 3));
}

#[test]
fn a_caller_never_gets_the_one_refused_file() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, &["ann", "bob"]));
    folder.put(&name(150), &["ann"]);
    folder.get(a, Some("ann"), "out");
    folder.store.take_counts();
    folder.get(b, Some("ann"), "out");
    let counts = folder.store.take_counts();
    assert!(counts.files == 0 && counts.checks >= FILES, "{counts:?}");
    for node in [a, b] {
        let done = get_as(node, Some("bob"), &[URL, "-o", "bobs"]);
        assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
        assert_eq!(folder.missing(node, "bobs"), [name(150)]);
        for user in [Some("bob"), None] {
            let done = get_as(node, user, &[&url_of(150), "-o", "one"]);
            assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
        }
    }
    get_as(b, None, &[URL, "-o", "anybodys"]);
    assert_eq!(folder.missing(b, "anybodys").len(), FILES);
}

#[test]
fn a_withdrawn_file_leaves_its_public_pack() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    let key = format!("data/set/{}", name(5));
    folder.store.set_readers(&key, &["ann"]);
    let done = get_as(a, None, &[&url_of(5), "-o", "one", "--max-age", "0"]);
    assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
    wait_until("the removal", || !folder.is_on_disk(a, 5));
    get_as(a, None, &[URL, "-o", "again"]);
    assert_eq!(folder.missing(a, "again"), [name(5)]);
}

#[test]
fn same_readers_need_one_private_object() {
    let cluster = Cluster::start(&["", SAME_READERS]);
    let ([a, b], mut folder) = (cluster.each(), Folder::new(&cluster, &["ann"]));
    folder.put(&name(0), &[]);
    folder.get(a, Some("ann"), "out");
    folder.store.take_counts();
    folder.get(b, Some("ann"), "out");
    let counts = folder.store.take_counts();
    assert!(counts.files == 0 && counts.checks < 20, "{counts:?}");
    // Anybody may list the folder, and read its first file.
    get_as(b, Some("bob"), &[URL, "-o", "bobs"]);
    assert_eq!(folder.missing(b, "bobs").len(), FILES - 1);
}

#[test]
fn a_file_that_differs_from_the_listing_comes_alone() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    let other = vec![0; folder.content(9).len()];
    folder
        .store
        .list_as(&format!("data/set/{}", name(9)), &other);
    folder.get(a, None, "out");
    assert_eq!(a.get(&url_of(9)), folder.content(9));
}

#[test]
fn a_ban_takes_one_file_out_of_a_pack() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for node in [a, b] {
        folder.get(node, None, "out");
    }
    folder.store.take_counts();
    a.ok(&["block", &url_of(5)]);
    for node in [a, b] {
        wait_until("the removal", || !folder.is_on_disk(node, 5));
        assert!(!node.has(&url_of(5)) && node.has(&url_of(6)) && folder.is_on_disk(node, 6));
        assert_eq!(get_as(node, None, &[URL, "-o", "again"]).code, REFUSED);
        assert_eq!(folder.missing(node, "again"), [name(5)]);
    }
    assert_eq!(folder.store.take_counts().files, 0);
}

#[test]
fn rm_removes_one_file_or_all() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for node in [a, b] {
        folder.get(node, None, "out");
    }
    let said = b.ok(&["rm", URL]);
    assert!(said.contains(&format!("{FILES} files")), "{said}");
    assert!(b.tasks() == 0 && !b.has(&url_of(6)));
    folder.get(b, None, "again");
    a.ok(&["rm", &url_of(5)]);
    assert!(!a.has(&url_of(5)) && !a.has(URL) && b.has(URL));
    a.ok(&["rm", "--cluster", &url_of(4)]);
    for node in [a, b] {
        wait_until("the removal", || !folder.is_on_disk(node, 4));
        assert!(!node.has(&url_of(4)) && node.has(&url_of(6)));
    }
}

#[test]
fn rm_leaves_no_file_of_a_pack() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    for (target, output) in [("--all", "out"), (URL, "again")] {
        folder.get(a, None, output);
        for number in (0..FILES).step_by(10) {
            assert_eq!(a.get(&url_of(number)), folder.content(number));
        }
        a.ok(&["rm", target]);
        assert_eq!(a.tasks(), 0, "{target}");
    }
}

#[test]
fn a_pack_without_its_table_is_dropped() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    a.stop();
    fs::remove_dir_all(a.data().join("packs")).unwrap();
    a.start();
    wait_until("the removal", || !folder.is_on_disk(a, 5));
}

#[test]
fn files_come_before_the_listing_has_ended() {
    let cluster = Cluster::start(&[""]);
    let ([a], store) = (cluster.each(), &cluster.source.store);
    // Empty files are in no pack, so every page is a round.
    for number in 0..30 {
        store.put(&format!("data/set/{}", name(number)), b"");
    }
    store.set_pages(10, Some(20));
    let done = get_as(a, None, &[URL, "-o", "out"]);
    assert_eq!(done.code, SOURCE_REFUSED, "{done:#?}");
    assert!(done.stderr.contains("cannot list"), "{done:#?}");
    assert!(fs::exists(a.path(&format!("out/{}", name(0)))).unwrap());
    store.set_pages(10, None);
    fs::write(a.path("out/mine"), "").unwrap();
    let patterns = ["--include", "*", "--include", "*/029"];
    let done = get_as(a, None, &[&[URL, "-o", "out"], &patterns[..]].concat());
    done.expect_success("get");
    assert!(!done.stderr.contains("029"), "{done:#?}");
    assert!(
        done.stderr.contains("30 files") && done.stderr.contains("place: out/mine\n"),
        "{done:#?}"
    );
}

#[test]
fn packs_do_not_depend_on_pages() {
    let cluster = Cluster::start(&[""]);
    let ([a], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    folder.get(a, None, "out");
    let tasks = a.tasks();
    assert!(tasks > 1);
    folder.store.set_pages(30, None);
    folder.get(a, None, "again");
    assert_eq!(a.tasks(), tasks);
}
