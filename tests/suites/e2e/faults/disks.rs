//! Cache disks that are full, and cached data that is altered or lost.

use std::fs;
use std::path::PathBuf;

use dfnode_tests::checks::output;
use dfnode_tests::disks::Disk;
use dfnode_tests::files::sha256_of;
use dfnode_tests::wait::wait_until;

use super::scene::{LENGTH, Scene};
use super::{EXTRA_COPY, Fault};

/// The largest file under a folder: the cached content.
fn largest(folder: PathBuf) -> PathBuf {
    let mut folders = vec![folder];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let entry = entry.unwrap();
            // The record of the output may just have been deleted.
            let Ok(about) = entry.metadata() else {
                continue;
            };
            if about.is_dir() {
                folders.push(entry.path());
            } else {
                files.push((about.len(), entry.path()));
            }
        }
    }
    files.into_iter().max().unwrap().1
}

/// Deletes the output of the host with index `place`, and returns the file in which the cache then has the content.
fn cache_file(scene: &Scene<'_>, place: usize) -> PathBuf {
    let node = &scene.cluster.nodes()[place];
    fs::remove_file(output(node)).unwrap();
    let file = || largest(node.data().to_owned());
    wait_until("the copy in the cache", || {
        sha256_of(&file()).map(|hex| format!("sha256:{hex}")) == Some(scene.digest())
    });
    file()
}

/// Downloads the file again on the host with index `place`, and checks it.
fn get_again(scene: &mut Scene<'_>, place: usize) {
    let node = &scene.cluster.nodes()[place];
    // It may be gone already.
    let _ = fs::remove_file(output(node));
    let done = node.get(scene.url(), &output(node)).run();
    assert_eq!(done.code, Some(0), "{done:#?}\n{}", node.log());
    let got = sha256_of(&output(node)).map(|hex| format!("sha256:{hex}"));
    assert_eq!(got, Some(scene.digest()));
}

pub(super) fn faults() -> Vec<Fault> {
    vec![
        Fault::new(
            "disk-small",
            "a host's cache has room for a fifth of the file",
        )
        .prepared(|scene| {
            Some(Disk::small(
                scene.cluster.nodes()[4].data(),
                LENGTH / (4 << 20),
            ))
        })
        .copies(EXTRA_COPY)
        .late(8),
        Fault::new(
            "disk-fills",
            "somebody fills the disk of a host's cache in the middle",
        )
        .prepared(|scene| Some(Disk::small(scene.cluster.nodes()[4].data(), 64)))
        .strikes(|scene| {
            // The write is expected to fail once the disk is full.
            let _ = fs::write(
                scene.cluster.nodes()[4].data().join("junk"),
                vec![1; 80 << 20],
            );
        })
        .copies(EXTRA_COPY)
        .late(8),
        Fault::new(
            "cache-altered",
            "a cached file is altered on disk and asked for again",
        )
        .then(|scene| {
            let file = cache_file(scene, 4);
            let mut bytes = fs::read(&file).unwrap();
            bytes[LENGTH / 2] ^= 1;
            fs::write(&file, bytes).unwrap();
            get_again(scene, 4);
        }),
        Fault::new(
            "cache-deleted",
            "a cached file is deleted and asked for again",
        )
        .then(|scene| {
            fs::remove_file(cache_file(scene, 4)).unwrap();
            get_again(scene, 4);
        }),
        Fault::new(
            "cache-lost",
            "a host loses its whole cache, is restarted, and asks again with the source gone",
        )
        .then(|scene| {
            scene.origin().stop();
            let node = scene.cluster.node_mut(4);
            node.kill();
            fs::remove_dir_all(node.data()).unwrap();
            node.start_and_wait();
            get_again(scene, 4);
        }),
    ]
}
