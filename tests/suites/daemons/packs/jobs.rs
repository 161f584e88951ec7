//! Pins and preheats of a folder of small files.

use dfnode_tests::wait::wait_until;

use super::folder::{FILES, Folder, URL, get_as};
use crate::fixture::Cluster;

#[test]
fn a_preheat_keeps_packs_and_spares_the_source() {
    for has_packs_before in [false, true] {
        let cluster = Cluster::start(&["", ""]);
        let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        if has_packs_before {
            folder.get(a, None, "before");
        }
        a.ok(&["preheat", URL, "--hosts", a.name(), "--wait"]);
        assert_eq!(folder.store.take_counts().files, FILES);
        wait_until("no file is stored twice", || a.needs_packs());
        assert_eq!(a.figure("files"), FILES as u64);
        for node in [b, a] {
            folder.get(node, None, "out");
        }
        let counts = folder.store.take_counts();
        assert_eq!((counts.files, counts.checks), (0, 0));
    }
}

#[test]
fn a_job_and_its_readers_ask_for_each_file_once() {
    for command in ["preheat", "pin"] {
        let cluster = Cluster::start(&["", ""]);
        let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
        a.ok(&[command, URL, "--hosts=all", "--wait"]);
        let counts = folder.store.take_counts();
        assert!(counts.files == FILES && counts.checks < 5, "{counts:?}");
        // A task's coordinator never saw the responses that made the packs, so each file may cost one check.
        for most_checks in [FILES, 0] {
            for node in [b, a] {
                folder.get(node, None, "out");
            }
            let counts = folder.store.take_counts();
            assert!(
                counts.files == 0 && counts.checks <= most_checks,
                "{command}: {counts:?}"
            );
        }
    }
}

#[test]
fn a_download_during_a_preheat_shares_its_reads() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    a.ok(&["preheat", URL]);
    folder.get(b, None, "out");
    a.wait_for_line(&["jobs"], &["ready"]);
    // The job reads its first file alone, and a last pack may be too short for it.
    let files = folder.store.take_counts().files;
    assert!(files <= FILES + FILES / 10, "{files}");
}

#[test]
fn a_host_has_a_folder_in_packs_that_is_pinned_elsewhere() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    a.ok(&["pin", URL, "--hosts", a.name(), "--wait"]);
    b.wait_for_line(&["jobs"], &["ready"]);
    assert!(!b.has(URL));
    folder.get(b, None, "out");
    assert!(b.needs_packs() && b.has(URL));
}

#[test]
fn a_caller_with_a_key_gets_a_public_pin_in_an_outage() {
    let cluster = Cluster::start(&["", ""]);
    let ([a, b], folder) = (cluster.each(), Folder::new(&cluster, &[]));
    a.ok(&["pin", URL, "--hosts=all", "--wait"]);
    folder.store.fail_with(503);
    let done = get_as(b, Some("ann"), &[URL, "-o", "out"]);
    assert!(!done.stderr.contains("starting over"), "{done:#?}");
    assert_eq!(folder.missing(b, "out"), [""; 0]);
}
