//! Outputs that ef1c14e hard-linked to its cache.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dfnode_tests::disks::one_disk::{NAME, OneDisk, PROGRAMS};
use dfnode_tests::lab::{Lab, Shape, share_turn};

fn links(path: &Path) -> u64 {
    fs::metadata(path).unwrap().nlink()
}

#[test]
fn outputs_have_one_link_after_an_upgrade() {
    let Some(_turn) = share_turn(PROGRAMS) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut scene = OneDisk::start(&lab);
    scene.node.restart_with(&["--no-hard-links"]);
    assert_eq!(links(&scene.get("first")), 1);
    scene.node.process().signal(rustix::process::Signal::TERM);
    scene.node.process().wait();

    // Lend the cache file as ef1c14e does.
    let cache = fs::read_dir(scene.node.data().join("cache")).unwrap();
    let mut files = cache.map(|file| file.unwrap().path());
    let own = files.find(|file| file.file_name().unwrap().len() > 64);
    let (own, out) = (own.unwrap(), scene.path("out"));
    let lent = format!("lent.{}", own.extension().unwrap().display());
    fs::hard_link(&own, &out).unwrap();
    fs::rename(&own, own.with_extension(lent)).unwrap();

    scene.node.start_and_wait();
    assert_eq!(links(&out), 1);
    fs::write(&out, "edited").unwrap();
    scene.origin.forget();
    scene.get("second");
    assert!(scene.origin.copies(NAME).body_bytes < 100);
}
