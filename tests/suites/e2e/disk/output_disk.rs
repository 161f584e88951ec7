//! Outputs on disks that are full, or shared with the cache.

use std::fs;
use std::path::Path;

use dfnode_tests::checks::expect_copies;
use dfnode_tests::cluster::{Node, Options};
use dfnode_tests::disks::{Disk, bind_mount_file, run_mount};
use dfnode_tests::files::{noise, sha256, sha256_of};
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::servers::origin::Origin;
use dfnode_tests::sizes::skips_long_form;

/// The exit code for a full disk.
const NO_SPACE: i32 = 6;

#[test]
fn a_full_output_disk_is_reported() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(37, 20_000_000));
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.start_and_wait();
    let place = node.host().dir().join("small");
    let _disk = Disk::small(&place, 8);
    let done = node.get(&origin.url("file"), &place.join("got")).run();
    assert_eq!(done.code, Some(NO_SPACE), "{done:#?}");
    assert!(
        done.stderr.contains("small/got") && done.stderr.contains("space"),
        "{done:#?}"
    );
    assert_eq!(
        fs::read_dir(&place).unwrap().count(),
        0,
        "something is left"
    );
}

#[test]
fn an_irreplaceable_output_is_overwritten_in_place() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(42, 6_000_000);
    origin.publish("file", &content);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.start_and_wait();
    let place = node.host().dir().join("place");
    let _disk = Disk::small(&place, 8);
    let given = [place.join("given"), place.join("read-only")];
    let files = ["one", "two"].map(|name| node.host().dir().join(name));
    let _given = [0, 1].map(|number| bind_mount_file(&files[number], &given[number]));
    let large = place.join("large");
    fs::write(&large, noise(43, 5_000_000)).unwrap();
    let expect = |output: &Path, file: &Path| {
        let done = node.get(&origin.url("file"), output).run();
        done.expect_success(&output.display().to_string());
        assert_eq!(sha256_of(file), Some(sha256(&content)));
    };
    // The old and the new file do not both fit.
    expect(&large, &large);
    fs::remove_file(&large).unwrap();
    expect(&given[0], &files[0]);
    run_mount(&["-o", "remount,ro"], &place);
    expect(&given[1], &files[1]);
}

#[test]
fn an_old_output_survives_a_full_disk() {
    let Some(_turn) = share_turn(&["nginx", "mount", "umount"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    origin.publish("file", &noise(44, 6_000_000));
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    node.start_and_wait();
    let small = node.host().dir().join("small");
    let _disk = Disk::small(&small, 4);
    let (file, given) = (small.join("file"), node.host().dir().join("given"));
    let _given = bind_mount_file(&file, &given);
    let done = node.get(&origin.url("file"), &given).run();
    assert_eq!(done.code, Some(NO_SPACE), "{done:#?}");
    assert_eq!(fs::read(&file).unwrap(), b"old");
}

/// Runs only at full size, because it needs xfsprogs and a kernel with XFS and loop devices.
#[test]
fn reflinked_outputs_share_space_but_stay_independent() {
    if skips_long_form() {
        return;
    }
    let Some(_turn) = share_turn(&["nginx", "mount", "umount", "mkfs.xfs", "xfs_spaceman"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let origin = Origin::start(lab.source());
    let content = noise(38, 100_000_000);
    let digest = sha256(&content);
    origin.publish("file", &content);
    let mut node = Node::new(&lab.hosts()[0], Options::default());
    let data = node.data().to_owned();
    let disk = Disk::sharing("xfs", &data, &node.host().dir().join("disk"));
    node.start_and_wait();
    let (before, url) = (disk.used_bytes(), origin.url("file"));
    let places = [data.join("first"), data.join("second")];
    let done = node.get(&url, &places[0]).run();
    done.expect_success("the first get");
    assert_eq!(sha256_of(&places[0]).as_ref(), Some(&digest));
    let grown = disk.used_bytes() - before;
    assert!(
        grown < content.len() as u64 * 12 / 10,
        "{grown} bytes for a file of {}",
        content.len()
    );
    // Changing one output affects neither the cache nor other outputs.
    fs::write(&places[0], b"mine").unwrap();
    let done = node.get(&url, &places[1]).run();
    done.expect_success("the second get");
    assert_eq!(sha256_of(&places[1]).as_ref(), Some(&digest));
    assert_eq!(fs::read(&places[0]).unwrap(), b"mine");
    expect_copies(origin.copies("file"), content.len(), 1.0);
}
