//! Power cuts while a large file is unsynced, with the cache and the output on one disk.

use std::time::Duration;
use std::{fs, thread};

use dfnode_tests::disks::one_disk::{OneDisk, PROGRAMS};
use dfnode_tests::lab::{Lab, Process, Shape, share_turn};
use dfnode_tests::sizes::rounds;
use dfnode_tests::wait::wait_until;
use dfnode_tracker::Rng;

use super::{Left, SEED};

/// A cut loses nothing if another program has just synced all disks.
const SPARE_CUTS: u64 = 12;

#[test]
fn large_outputs_end_whole_or_visibly_short() {
    let Some(_turn) = share_turn(PROGRAMS) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let mut scene = OneDisk::start(&lab);
    let (out, mut rng, mut left) = (scene.path("out"), Rng::new(SEED), Vec::new());
    let cuts = rounds(3, 40);
    for cut in 0..cuts + SPARE_CUTS {
        if cut >= cuts && left.contains(&Left::TooShort) {
            break;
        }
        if cut % 3 == 0 {
            write_back_during_download(&scene);
        } else {
            scene.reset();
            scene.get("out");
            // The index may or may not list the blocks yet.
            thread::sleep(Duration::from_millis(rng.below(2000)));
        }
        if cut % 3 == 1 {
            scene.disk.write_back();
        }
        let node = &mut scene.node;
        scene.disk.lose_power(|| node.kill());
        node.start_and_wait();
        left.push(Left::at(&out, &scene.content));
        let found = fs::read(&out).unwrap_or_default();
        assert!(scene.content.starts_with(&found), "cut {cut} left holes");
        scene.get("second");
    }
    eprintln!("{left:?}");
    assert!(left.contains(&Left::Whole) && left.contains(&Left::TooShort));
}

/// Part of the file reaches the disk early. Its start is cached, so the output gets that last.
fn write_back_during_download(scene: &OneDisk<'_>) {
    scene.reset();
    let (node, out) = (&scene.node, scene.path("out"));
    let start = node.get_with(&scene.url, &scene.path("start"), &["--range=0-999999"]);
    start.run().expect_success("the start");
    let mut get = node.get_command(&scene.url, &out);
    let log = node.host().dir().join("get.log");
    let mut get = Process::start(get.args(["--local-limit", "40M"]), &log);
    let done = || node.json("tasks").unwrap()[0]["done"].as_u64();
    wait_until("further blocks", || done() > Some(10_000_000));
    scene.disk.write_back();
    assert!(get.wait().success(), "{}", get.log());
}
